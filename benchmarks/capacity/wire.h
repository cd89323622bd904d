/* The primitive types of Kafka's protocol in its flexible versions, and CRC-32C. Every error ends the program. */
#include <endian.h>
#include <err.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#define REQUIRE(condition, ...) ((condition) ? (void)0 : errx(1, __VA_ARGS__))

typedef struct { uint8_t *data; size_t size, capacity; } Buffer;
typedef struct { const uint8_t *at, *end; } Reader;

static uint8_t *reserve(Buffer *to, size_t size) {
    if (to->size + size > to->capacity) to->data = realloc(to->data, to->capacity = 2 * to->size + size + 600);
    REQUIRE(to->data, "There is no memory for %zu bytes.", to->capacity);
    return to->data + to->size;
}

static void discard(Buffer *from, size_t size) { if (size) memmove(from->data, from->data + size, from->size -= size); }
static void put(Buffer *to, const void *data, size_t size) { memcpy(reserve(to, size), data, size), to->size += size; }
static void set_int32(uint8_t *at, uint32_t value) { memcpy(at, &(uint32_t){htobe32(value)}, 4); }
static void put_int(Buffer *to, int size, uint64_t value) { put(to, &(uint64_t){htobe64(value << (64 - 8 * size))}, size); }

static void put_uvarint(Buffer *to, uint64_t value) {
    for (; value >= 128; value >>= 7) put_int(to, 1, value | 128);
    put_int(to, 1, value);
}

/* Varints in records have the zigzag encoding. These clients write no negative ones. */
static void put_varint(Buffer *to, uint64_t value) { put_uvarint(to, 2 * value); }
static void put_length(Buffer *to, int length) { put_uvarint(to, length + 1); }
static void put_string(Buffer *to, const char *text) { put_length(to, strlen(text)), put(to, text, strlen(text)); }
static void put_tags(Buffer *to) { put_uvarint(to, 0); }

static size_t count_bytes(Reader from) { return from.end - from.at; }

static Reader take(Reader *from, size_t size) {
    REQUIRE(size <= count_bytes(*from), "A response ends within a field of %zu bytes.", size);
    from->at += size;
    return (Reader){from->at - size, from->at};
}

static int64_t take_int(Reader *from, int size) {
    uint64_t value = 0;
    memcpy(&value, take(from, size).at, size);
    return (int64_t)be64toh(value) >> (64 - 8 * size);
}

static uint64_t take_uvarint(Reader *from) {
    uint64_t value = 0, byte = 128;
    for (int shift = 0; byte >= 128 && shift < 64; shift += 7) value |= ((byte = *take(from, 1).at) & 127) << shift;
    return value;
}

/* Read the length of an array or a string. Null counts as empty. */
static int take_length(Reader *from) {
    int encoded = take_uvarint(from);
    return encoded ? encoded - 1 : 0;
}

static int64_t take_varint(Reader *from) { return take_uvarint(from) / 2; }
static Reader take_bytes(Reader *from) { return take(from, take_length(from)); }

static void skip_tags(Reader *from) {
    for (int left = take_uvarint(from); left > 0; left--) take_uvarint(from), take(from, take_uvarint(from));
}

/* Loop over an array of structs, and skip the tagged fields at the end of each. */
#define FOR_EACH_STRUCT(from) for (int left = take_length(from); left > 0; left--, skip_tags(from))

#if defined(__x86_64__)
#include <nmmintrin.h>
#define __crc32cd _mm_crc32_u64
#define __crc32cb _mm_crc32_u8
__attribute__((target("sse4.2")))
#else
#include <arm_acle.h>
__attribute__((target("+crc")))
#endif
static uint32_t compute_crc32c(Reader from) {
    uint64_t crc = UINT32_MAX, word;
    for (; count_bytes(from) >= 8; from.at += 8) memcpy(&word, from.at, 8), crc = __crc32cd(crc, word);
    while (from.at < from.end) crc = __crc32cb(crc, *from.at++);
    return ~crc;
}
