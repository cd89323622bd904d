/* Computes the CRC-32 of each row's key, value and headers, whose Python twins are in `store/runs/format.py`, and the
 * CRC-32C of batches. */
#include "kernel.h"

#if defined(__x86_64__) && defined(__GNUC__)
#include <immintrin.h>
#define HAS_CARRYLESS 1 /* if the processor has it, too */
#endif

/* table[n][b] is the CRC of byte b followed by n zeros, so one step handles eight bytes ("slicing by 8"). */
typedef uint32_t CrcTable[8][256];
static CrcTable CRC32_TABLE, CRC32C_TABLE;

static void fill_crc_table(CrcTable table, uint32_t polynomial) {
    for (uint32_t byte = 0; byte < 256; byte++) {
        uint32_t crc = byte;
        for (int bit = 0; bit < 8; bit++) crc = crc >> 1 ^ (crc & 1 ? polynomial : 0);
        table[0][byte] = crc;
    }
    for (int zeros = 1; zeros < 8; zeros++)
        for (int byte = 0; byte < 256; byte++) {
            uint32_t before = table[zeros - 1][byte];
            table[zeros][byte] = before >> 8 ^ table[0][before & 0xFF];
        }
}

/* The CRC state is inverted here, as it is inside zlib's `crc32`. */
static uint32_t extend_by_table(CrcTable table, uint32_t crc, Cursor from) {
    for (; from.end - from.at >= 8; from.at += 8) {
        uint32_t next = 0;
        for (int i = 0; i < 4; i++) next ^= table[7 - i][(crc >> 8 * i & 0xFF) ^ from.at[i]];
        for (int i = 4; i < 8; i++) next ^= table[7 - i][from.at[i]];
        crc = next;
    }
    while (from.at < from.end) crc = crc >> 8 ^ table[0][(crc ^ *from.at++) & 0xFF];
    return crc;
}

#if HAS_CARRYLESS
#define CAN_FOLD (__builtin_cpu_supports("pclmul") && __builtin_cpu_supports("sse4.2"))
#define CARRYLESS __attribute__((target("pclmul,sse4.1")))

/* Fold a 128-bit remainder forward by the distance that the constants encode, and XOR it with the data there. */
CARRYLESS static inline __m128i fold(__m128i rest, __m128i by, __m128i onto) {
    __m128i low = _mm_clmulepi64_si128(rest, by, 0x00), high = _mm_clmulepi64_si128(rest, by, 0x11);
    return _mm_xor_si128(_mm_xor_si128(low, high), onto);
}

static inline __m128i load(const uint8_t *at) { return _mm_loadu_si128((const __m128i *)at); }

/* Reduce a 128-bit remainder to 64 and to 32 bits by folding, and then to the CRC by Barrett's method. */
CARRYLESS static inline uint32_t reduce(__m128i rest, __m128i by_128) {
    const __m128i by_64 = _mm_set_epi64x(0, 0x163CD6124), barrett = _mm_set_epi64x(0x1F7011641, 0x1DB710641);
    const __m128i low_32 = _mm_set_epi32(0, 0, 0, -1);
    rest = _mm_xor_si128(_mm_srli_si128(rest, 8), _mm_clmulepi64_si128(rest, by_128, 0x10));
    rest = _mm_xor_si128(_mm_srli_si128(rest, 4), _mm_clmulepi64_si128(_mm_and_si128(rest, low_32), by_64, 0x00));
    __m128i quotient = _mm_and_si128(_mm_clmulepi64_si128(_mm_and_si128(rest, low_32), barrett, 0x10), low_32);
    return (uint32_t)_mm_extract_epi32(_mm_xor_si128(rest, _mm_clmulepi64_si128(quotient, barrett, 0x00)), 1);
}

/* Append the last `count` bytes before `end`, fewer than 16, to a remainder. The 16 bytes before `end` are input. */
CARRYLESS static inline __m128i fold_tail(__m128i rest, __m128i by_128, const uint8_t *end, int count) {
    /* A shuffle index with its top bit set yields zero, so `up` and `down` shift by whole bytes. */
    const __m128i places = _mm_setr_epi8(0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15);
    __m128i up = _mm_add_epi8(places, _mm_set1_epi8((char)(count - 16))), down = _mm_xor_si128(up, _mm_set1_epi8(-128));
    __m128i last = _mm_blendv_epi8(load(end - 16), _mm_shuffle_epi8(rest, down), up);
    return fold(_mm_shuffle_epi8(rest, up), by_128, last);
}

/* Process at least 16 bytes by carry-less multiplication, with four remainders in parallel if there are 64. Source:
 * Gopal and others, "Fast CRC Computation for Generic Polynomials Using PCLMULQDQ Instruction", Intel 2009. The
 * constants are x^n modulo the polynomial, reflected. */
CARRYLESS static uint32_t extend_by_folding(uint32_t crc, Cursor from) {
    const __m128i by_512 = _mm_set_epi64x(0x1C6E41596, 0x154442BD4), by_128 = _mm_set_epi64x(0x0CCAA009E, 0x1751997D0);
    __m128i rest = _mm_xor_si128(load(from.at), _mm_cvtsi32_si128((int)crc));
    if (from.end - from.at >= 64) {
        __m128i lanes[4] = {rest, load(from.at + 16), load(from.at + 32), load(from.at + 48)};
        for (from.at += 64; from.end - from.at >= 64; from.at += 64)
            for (int i = 0; i < 4; i++) lanes[i] = fold(lanes[i], by_512, load(from.at + 16 * i));
        rest = lanes[0];
        for (int i = 1; i < 4; i++) rest = fold(rest, by_128, lanes[i]);
    } else {
        from.at += 16;
    }
    for (; from.end - from.at >= 16; from.at += 16) rest = fold(rest, by_128, load(from.at));
    return reduce(fold_tail(rest, by_128, from.end, (int)(from.end - from.at)), by_128);
}

/* Consume all whole blocks of 64 bytes, at least one, as `extend_by_folding` does but with the constants of CRC-32C.
 * Each CRC instruction waits for the one before it, so this is about three times as fast for long input. */
__attribute__((target("pclmul,sse4.2"))) static uint32_t fold_crc32c_blocks(uint32_t crc, Cursor *from) {
    const __m128i by_512 = _mm_set_epi64x(0x09E4ADDF8, 0x0740EEF02), by_128 = _mm_set_epi64x(0x14CD00BD6, 0x0F20C0DFE);
    const uint8_t *at = from->at;
    __m128i first = _mm_xor_si128(load(at), _mm_cvtsi32_si128((int)crc));
    __m128i lanes[4] = {first, load(at + 16), load(at + 32), load(at + 48)};
    for (at += 64; from->end - at >= 64; at += 64)
        for (int i = 0; i < 4; i++) lanes[i] = fold(lanes[i], by_512, load(at + 16 * i));
    from->at = at;
    __m128i rest = lanes[0];
    for (int i = 1; i < 4; i++) rest = fold(rest, by_128, lanes[i]);
    uint64_t low = _mm_crc32_u64(0, (uint64_t)_mm_extract_epi64(rest, 0));
    return (uint32_t)_mm_crc32_u64(low, (uint64_t)_mm_extract_epi64(rest, 1));
}

enum { FOLDED_CRC32C_BYTES_MIN = 256 };

__attribute__((target("sse4.2"))) static uint32_t extend_crc32c_in_hardware(uint32_t crc, Cursor from) {
    if (from.end - from.at >= FOLDED_CRC32C_BYTES_MIN) crc = fold_crc32c_blocks(crc, &from);
    for (uint64_t word; from.end - from.at >= 8; from.at += 8) {
        memcpy(&word, from.at, 8);
        crc = (uint32_t)_mm_crc32_u64(crc, word);
    }
    return extend_by_table(CRC32C_TABLE, crc, from);
}
#else
#define CAN_FOLD false
static uint32_t extend_crc32c_in_hardware(uint32_t crc, Cursor from) { return (void)from, crc; }
static uint32_t extend_by_folding(uint32_t crc, Cursor from) { return (void)from, crc; }
#endif

enum { FOLDED_BYTES_MIN = 16 };
static bool is_folding;

/* Extend a CRC as zlib does: `crc` covers the preceding bytes, and is 0 at the start. */
static uint32_t extend_crc(uint32_t crc, Cursor from) {
    bool is_long = from.end - from.at >= FOLDED_BYTES_MIN;
    return ~(is_folding && is_long ? extend_by_folding(~crc, from) : extend_by_table(CRC32_TABLE, ~crc, from));
}

uint32_t compute_crc32c(const uint8_t *start, const uint8_t *end) {
    Cursor all = {start, end};
    return ~(is_folding ? extend_crc32c_in_hardware(UINT32_MAX, all) : extend_by_table(CRC32C_TABLE, UINT32_MAX, all));
}

void prepare_crc(void) {
    fill_crc_table(CRC32_TABLE, 0xEDB88320u);
    fill_crc_table(CRC32C_TABLE, 0x82F63B78u);
    is_folding = CAN_FOLD;
}

PyObject *kernel_row_crcs(PyObject *module, PyObject *args) {
    PyObject *parts[6], *crcs_array, *answer = NULL;
    Spans keys = {0}, values = {0};
    Py_buffer crcs = {0};
    Cursor key, value;
    (void)module;
    if (!PyArg_ParseTuple(args, "OOOOOOO:row_crcs", &parts[0], &parts[1], &parts[2], &parts[3], &parts[4], &parts[5],
                          &crcs_array))
        return NULL;
    Py_ssize_t rows = PyObject_Size(crcs_array), row = 0;
    if (rows >= 0 && get_spans(parts, rows, &keys) && get_spans(parts + 3, rows, &values) &&
        get_array(crcs_array, &crcs, PyBUF_WRITABLE, rows, sizeof(uint32_t))) {
        for (; row < rows && find_piece(&keys, row, &key) && find_piece(&values, row, &value); row++)
            ((uint32_t *)crcs.buf)[row] = extend_crc(extend_crc(0, key), value);
        if (row == rows) answer = Py_NewRef(Py_None);
    }
    PyBuffer_Release(&crcs);
    release_spans(&values);
    release_spans(&keys);
    return answer;
}

/* MessagePack's tags of a type: the one that includes a size below `fixed_end`, and those that a size of 1, 2 or 4 bytes
 * follows. Arrays have no size of 1 byte. */
typedef struct {
    uint8_t fixed, fixed_end, sized[3];
} Tags;

static const Tags ARRAY = {0x90, 16, {0, 0xDC, 0xDD}}, STRING = {0xA0, 32, {0xD9, 0xDA, 0xDB}},
                  BINARY = {0, 0, {0xC4, 0xC5, 0xC6}};

static inline uint32_t extend_by_byte(uint32_t crc, int64_t byte) {
    return ~(~crc >> 8 ^ CRC32_TABLE[0][(~crc ^ (uint32_t)byte) & 0xFF]);
}

static inline uint32_t extend_by_size(uint32_t crc, const Tags *tags, int64_t size) {
    if (size < tags->fixed_end) return extend_by_byte(crc, tags->fixed | size);
    int width = size > 0xFFFF ? 2 : size > 0xFF || !tags->sized[0];
    crc = extend_by_byte(crc, tags->sized[width]);
    for (int shift = (8 << width) - 8; shift >= 0; shift -= 8) crc = extend_by_byte(crc, size >> shift);
    return crc;
}

/* Compute the CRC of the headers [first, end) as the MessagePack value `[[[name, value], ...]]`, or 0 if there is none. */
static bool compute_header_crc(const Spans *names, const Spans *values, int64_t first, int64_t end, int64_t *result) {
    uint32_t crc = first == end ? 0 : extend_by_size(extend_by_size(0, &ARRAY, 1), &ARRAY, end - first);
    for (Cursor name, value; first < end; first++) {
        if (!find_piece(names, first, &name) || !find_piece(values, first, &value)) return false;
        crc = extend_crc(extend_by_size(extend_by_size(crc, &ARRAY, 2), &STRING, name.end - name.at), name);
        if (((const int64_t *)values->starts.buf)[first] < 0)
            crc = extend_by_byte(crc, 0xC0);
        else
            crc = extend_crc(extend_by_size(crc, &BINARY, value.end - value.at), value);
    }
    *result = crc;
    return true;
}

PyObject *kernel_header_crcs(PyObject *module, PyObject *args) {
    PyObject *parts[6], *edges_array, *crcs_array, *answer = NULL;
    Spans names = {0}, values = {0};
    Py_buffer edges = {0}, crcs = {0};
    (void)module;
    if (!PyArg_ParseTuple(args, "OOOOOOOO:header_crcs", &edges_array, &parts[0], &parts[1], &parts[2], &parts[3],
                          &parts[4], &parts[5], &crcs_array))
        return NULL;
    Py_ssize_t rows = PyObject_Size(crcs_array), count = rows < 0 ? -1 : PyObject_Size(parts[1]), row = 0;
    if (count >= 0 && get_spans(parts, count, &names) && get_spans(parts + 3, count, &values) &&
        get_array(edges_array, &edges, PyBUF_SIMPLE, rows + 1, 8) &&
        get_array(crcs_array, &crcs, PyBUF_WRITABLE, rows, 8)) {
        for (const int64_t *edge = edges.buf; row < rows; row++) {
            if (edge[row] < 0 || edge[row] > edge[row + 1] || edge[row + 1] > count) {
                PyErr_Format(PyExc_ValueError, "row %zd lies outside of %zd headers", row, count);
                break;
            }
            if (!compute_header_crc(&names, &values, edge[row], edge[row + 1], (int64_t *)crcs.buf + row)) break;
        }
        if (row == rows) answer = Py_NewRef(Py_None);
    }
    PyBuffer_Release(&crcs);
    PyBuffer_Release(&edges);
    release_spans(&values);
    release_spans(&names);
    return answer;
}
