/* Locates Parquet pages and decodes delta-encoded integers and dictionary-encoded columns. The Python twin of `pages` is
 * in `store/runs/parquet_pages.py`. Without the extension, Arrow decodes the values. */
#include "kernel.h"

/* Read `width` bits at bit position `place`. Eight bytes past the last of them must be readable. */
static inline uint64_t bits_at(const uint8_t *data, size_t place, unsigned width) {
    if (!width) return 0;
    uint64_t word;
    unsigned shift = place % 8;
    memcpy(&word, data + place / 8, 8);
    if (__BYTE_ORDER__ == __ORDER_BIG_ENDIAN__) word = __builtin_bswap64(word);
    word >>= shift;
    if (shift + width > 64) word |= (uint64_t)data[place / 8 + 8] << (64 - shift);
    return word & UINT64_MAX >> (64 - width);
}

/* Read an unsigned varint. */
static bool read_unsigned(Cursor *from, int64_t *value) {
    int64_t zigzag;
    if (!read_varint(from, 64, &zigzag)) return false;
    *value = (int64_t)((uint64_t)zigzag << 1 ^ (uint64_t)(zigzag >> 63));
    return *value >= 0;
}

/* The fields of a Parquet page header, or -1 where they are absent. */
typedef struct {
    int64_t kind, plain_bytes, packed_bytes, count, encoding;
    Cursor greatest;
} PageHead;

/* A field's path: its number, appended to the numbers of the enclosing structs. */
#define WITHIN(place, number) ((place) * 16 + (number))
enum { KIND = 1, PLAIN_BYTES, PACKED_BYTES, DATA = 5, STATISTICS = WITHIN(DATA, 5) };

/* Read a struct in Thrift's compact protocol. Its fields must be in ascending order. */
static bool read_head(Cursor *from, int64_t place, PageHead *head) {
    int64_t number = 0, value;
    for (int byte; (byte = take(from));) {
        if (byte == END || byte < 0x10 || (number += byte >> 4) > 15) return false;
        int64_t here = WITHIN(place, number);
        switch (byte & 15) {
        case 1: case 2: break; /* a boolean, which has no bytes */
        case 4: case 5: case 6:
            if (!read_varint(from, 64, &value)) return false;
            if (here == KIND) head->kind = value;
            if (here == PLAIN_BYTES) head->plain_bytes = value;
            if (here == PACKED_BYTES) head->packed_bytes = value;
            if (here == WITHIN(DATA, 1)) head->count = value;
            if (here == WITHIN(DATA, 2)) head->encoding = value;
            break;
        case 8:
            if (!read_unsigned(from, &value) || value > from->end - from->at) return false;
            if (here == WITHIN(STATISTICS, 5)) head->greatest = (Cursor){from->at, from->at + value};
            from->at += value;
            break;
        case 12:
            if (here > STATISTICS || !read_head(from, here, head)) return false;
            break;
        default: return false;
        }
    }
    return true;
}

/* Read the header of a numeric data page, or return false for anything unsupported. */
static bool read_page(Cursor *from, PageHead *head) {
    const int64_t most = 1 << 26;
    *head = (PageHead){-1, -1, -1, -1, -1, {NULL, NULL}};
    if (!read_head(from, 0, head) || head->kind != 0 || (head->encoding != 0 && head->encoding != 5)) return false;
    if (head->count < 0 || head->count > most || head->plain_bytes < 0 || head->plain_bytes > most) return false;
    if (head->packed_bytes < 0 || head->packed_bytes > from->end - from->at) return false;
    return !head->greatest.at || head->greatest.end - head->greatest.at == 8;
}

/* The limit on values per miniblock of deltas. Parquet's own writers use 32. */
enum { PACKED_MAX = 1024 };

/* Decode Parquet's DELTA_BINARY_PACKED. Each block has a minimum delta, and the excess over it is bit-packed in
 * miniblocks, each as wide as its largest value. Arithmetic wraps at 64 bits. */
static bool read_deltas(Cursor from, Py_ssize_t count, int64_t *to) {
    int64_t head[3], value;
    for (int i = 0; i < 3; i++)
        if (!read_unsigned(&from, &head[i])) return false;
    int64_t part_count = head[1], part = part_count > 0 ? head[0] / part_count : 0;
    if (part < 1 || part > PACKED_MAX || head[2] != count || !read_varint(&from, 64, &value)) return false;
    if (count) *to++ = value, count--;
    while (count) {
        int64_t least;
        if (!read_varint(&from, 64, &least) || from.end - from.at < part_count) return false;
        const uint8_t *widths = from.at;
        from.at += part_count;
        for (int64_t i = 0; i < part_count && count; i++) {
            uint8_t last[PACKED_MAX * 8 + 8];
            unsigned width = widths[i];
            size_t bytes = (size_t)part * width / 8;
            if (width > 64 || (size_t)(from.end - from.at) < bytes) return false;
            const uint8_t *packed = from.at;
            if ((size_t)(from.end - from.at) < bytes + 8) packed = memcpy(last, from.at, bytes);
            int64_t here = count < part ? count : part;
            for (int64_t j = 0; j < here; j++)
                to[j] = value = (int64_t)((uint64_t)value + (uint64_t)least + bits_at(packed, (size_t)j * width, width));
            to += here;
            from.at += bytes, count -= here;
        }
    }
    return true;
}

/* Convert eight little-endian bytes to an int, or return None if they are absent. */
static PyObject *read_optional_int64(Cursor from) {
    if (!from.at) return Py_NewRef(Py_None);
    uint64_t value = 0;
    for (int i = 0; i < 8; i++) value |= (uint64_t)from.at[i] << 8 * i;
    return PyLong_FromLongLong((long long)value);
}

PyObject *kernel_pages(PyObject *module, PyObject *args) {
    Py_buffer chunk = {0};
    long long at, rows = 0;
    (void)module;
    if (!PyArg_ParseTuple(args, "y*L:pages", &chunk, &at)) return NULL;
    const uint8_t *start = chunk.buf;
    Cursor from = {start, start + chunk.len};
    PyObject *found = PyList_New(0);
    while (found && from.at < from.end) {
        PageHead head;
        if (!read_page(&from, &head)) {
            Py_DECREF(found);
            found = Py_NewRef(Py_None);
            break;
        }
        long long place = at + (from.at - start), packed_bytes = head.packed_bytes, plain_bytes = head.plain_bytes;
        PyObject *page = Py_BuildValue("LLNLLLN", rows, rows + head.count, PyBool_FromLong(head.encoding), place,
                                       packed_bytes, plain_bytes, read_optional_int64(head.greatest));
        if (!page || PyList_Append(found, page)) Py_CLEAR(found);
        Py_XDECREF(page);
        rows += head.count;
        from.at += head.packed_bytes;
    }
    PyBuffer_Release(&chunk);
    return found;
}

PyObject *kernel_deltas(PyObject *module, PyObject *args) {
    Py_buffer packed = {0}, values = {0};
    PyObject *array, *found = NULL;
    (void)module;
    if (!PyArg_ParseTuple(args, "y*O:deltas", &packed, &array)) return NULL;
    Py_ssize_t count = PyObject_Size(array);
    if (count >= 0 && get_array(array, &values, PyBUF_WRITABLE, count, sizeof(int64_t))) {
        const uint8_t *start = packed.buf;
        found = PyBool_FromLong(read_deltas((Cursor){start, start + packed.len}, count, values.buf));
    }
    PyBuffer_Release(&values);
    PyBuffer_Release(&packed);
    return found;
}

/* Decode RLE_DICTIONARY: a bit width, then runs that repeat one code or hold groups of eight bit-packed codes. Each code
 * is replaced by its entry in `table`. */
static bool read_codes(Cursor from, const int32_t *table, size_t table_count, int32_t *to, size_t count) {
    enum { GROUP = 8, WIDTH_MAX = 32 };
    int byte = take(&from);
    if (count && (byte == END || byte > WIDTH_MAX)) return false;
    size_t width = (size_t)byte;
    while (count) {
        int64_t head;
        if (!read_unsigned(&from, &head) || head < 2) return false;
        uint64_t length = (uint64_t)head >> 1;
        if (head & 1) {
            for (; length && count; length--) {
                size_t left = (size_t)(from.end - from.at), here = count < GROUP ? count : GROUP;
                const uint8_t *packed = from.at;
                uint8_t last[WIDTH_MAX + 8];
                if (left < width) return false;
                if (left < width + 8) packed = memcpy(memset(last, 0, sizeof last), from.at, width);
                for (size_t i = 0; i < here; i++) {
                    uint64_t code = bits_at(packed, i * width, (unsigned)width);
                    if (code >= table_count) return false;
                    to[i] = table[code];
                }
                from.at += width, to += here, count -= here;
            }
        } else {
            size_t bytes = (width + 7) / 8, here = length < count ? (size_t)length : count;
            uint64_t code = 0;
            if ((size_t)(from.end - from.at) < bytes) return false;
            for (size_t i = 0; i < bytes; i++) code |= (uint64_t)*from.at++ << 8 * i;
            if (code >= table_count) return false;
            int32_t value = table[code];
            for (size_t i = 0; i < here; i++) to[i] = value;
            to += here, count -= here;
        }
    }
    return true;
}

PyObject *kernel_dictionary_codes(PyObject *module, PyObject *args) {
    Py_buffer packed = {0}, table = {0}, values = {0};
    PyObject *arrays[2], *found = NULL;
    (void)module;
    if (!PyArg_ParseTuple(args, "y*OO:dictionary_codes", &packed, &arrays[0], &arrays[1])) return NULL;
    Py_ssize_t table_count = PyObject_Size(arrays[0]), count = table_count < 0 ? -1 : PyObject_Size(arrays[1]);
    if (count >= 0 && get_array(arrays[0], &table, PyBUF_SIMPLE, table_count, sizeof(int32_t)) &&
        get_array(arrays[1], &values, PyBUF_WRITABLE, count, sizeof(int32_t))) {
        const uint8_t *start = packed.buf;
        Cursor from = {start, start + packed.len};
        found = PyBool_FromLong(read_codes(from, table.buf, (size_t)table_count, values.buf, (size_t)count));
    }
    PyBuffer_Release(&values);
    PyBuffer_Release(&table);
    PyBuffer_Release(&packed);
    return found;
}

/* Locate PLAIN byte arrays, each a 32-bit little-endian length followed by its bytes. */
PyObject *kernel_plain_spans(PyObject *module, PyObject *args) {
    Py_buffer plain = {0}, starts = {0}, ends = {0};
    PyObject *arrays[2], *found = NULL;
    (void)module;
    if (!PyArg_ParseTuple(args, "y*OO:plain_spans", &plain, &arrays[0], &arrays[1])) return NULL;
    Py_ssize_t count = PyObject_Size(arrays[0]), row = 0;
    if (count >= 0 && get_array(arrays[0], &starts, PyBUF_WRITABLE, count, sizeof(int64_t)) &&
        get_array(arrays[1], &ends, PyBUF_WRITABLE, count, sizeof(int64_t))) {
        int64_t end = 0;
        for (; row < count && plain.len - end >= 4; row++) {
            const uint8_t *at = (const uint8_t *)plain.buf + end;
            ((int64_t *)starts.buf)[row] = end += 4;
            ((int64_t *)ends.buf)[row] = end += at[0] | at[1] << 8 | at[2] << 16 | (int64_t)at[3] << 24;
        }
        found = PyBool_FromLong(row == count && end == plain.len);
    }
    PyBuffer_Release(&ends);
    PyBuffer_Release(&starts);
    PyBuffer_Release(&plain);
    return found;
}
