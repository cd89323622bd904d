/* Declarations and helpers shared by the extension's files. The helpers are inline, because hot loops call them. */
#pragma once
#define Py_LIMITED_API 0x030E0000
#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <float.h>
#include <math.h>
#include <stdbool.h>
#include <stdint.h>
#include <string.h>

#pragma GCC visibility push(hidden)
PyObject *kernel_scan(PyObject *module, PyObject *args);
PyObject *kernel_scan_batches(PyObject *module, PyObject *args);
PyObject *kernel_list_batches(PyObject *module, PyObject *args);
PyObject *kernel_scan_headers(PyObject *module, PyObject *args);
PyObject *kernel_check_header(PyObject *module, PyObject *batch);
PyObject *kernel_check_batch(PyObject *module, PyObject *const *args, Py_ssize_t count);
PyObject *kernel_read_tail(PyObject *module, PyObject *const *args, Py_ssize_t count);
PyObject *kernel_scan_plain(PyObject *module, PyObject *batches);
PyObject *kernel_slice_topics(PyObject *module, PyObject *args);
PyObject *kernel_bound_times(PyObject *module, PyObject *batch);
PyObject *kernel_decode_produce(PyObject *module, PyObject *args);
PyObject *kernel_encode_produce(PyObject *module, PyObject *args);
PyObject *kernel_pick_records(PyObject *module, PyObject *args);
PyObject *kernel_encode(PyObject *module, PyObject *args);
PyObject *kernel_retime(PyObject *module, PyObject *args);
PyObject *kernel_plan_fields(PyObject *module, PyObject *args);
PyObject *kernel_extract(PyObject *module, PyObject *args);
PyObject *kernel_plan_binary(PyObject *module, PyObject *args);
PyObject *kernel_read_documents(PyObject *module, PyObject *args);
PyObject *kernel_row_crcs(PyObject *module, PyObject *args);
PyObject *kernel_header_crcs(PyObject *module, PyObject *args);
PyObject *kernel_fill_masks(PyObject *module, PyObject *args);
PyObject *kernel_mix(PyObject *module, PyObject *args);
PyObject *kernel_classify(PyObject *module, PyObject *args);
PyObject *kernel_sum_tree(PyObject *module, PyObject *array);
PyObject *kernel_join(PyObject *module, PyObject *args);
PyObject *kernel_find_text(PyObject *module, PyObject *args);
PyObject *kernel_split(PyObject *module, PyObject *args);
PyObject *kernel_format_rows(PyObject *module, PyObject *args);
PyObject *kernel_encode_data_rows(PyObject *module, PyObject *args);
PyObject *kernel_find_points(PyObject *module, PyObject *args);
PyObject *kernel_convert_points(PyObject *module, PyObject *args);
PyObject *kernel_append_times(PyObject *module, PyObject *args);
PyObject *kernel_sort_series(PyObject *module, PyObject *series);
PyObject *kernel_expand_strings(PyObject *module, PyObject *args);
PyObject *kernel_measure_texts(PyObject *module, PyObject *args);
PyObject *kernel_hash_strings(PyObject *module, PyObject *args);
PyObject *kernel_newest_rows(PyObject *module, PyObject *args);
PyObject *kernel_keep_latest(PyObject *module, PyObject *args);
PyObject *kernel_find_oldest(PyObject *module, PyObject *args);
PyObject *kernel_merge_rows(PyObject *module, PyObject *args);
PyObject *kernel_pages(PyObject *module, PyObject *args);
PyObject *kernel_decode_pages(PyObject *module, PyObject *args);
PyObject *kernel_plain_spans(PyObject *module, PyObject *args);
PyObject *kernel_sum_up(PyObject *module, PyObject *args);
PyObject *kernel_sum_column(PyObject *module, PyObject *args);
PyObject *kernel_sum_leaves(PyObject *module, PyObject *args);
PyObject *kernel_fold_groups(PyObject *module, PyObject *args);
PyObject *kernel_number_groups(PyObject *module, PyObject *args);
PyObject *kernel_digest_records(PyObject *module, PyObject *const *args, Py_ssize_t count);
PyObject *kernel_make_search(PyObject *module, PyObject *lookups);
PyObject *kernel_add_digests(PyObject *module, PyObject *const *args, Py_ssize_t count);
void prepare_crc(void);
bool prepare_produce_messages(void);
uint32_t compute_crc32c(const uint8_t *start, const uint8_t *end);
double sum_pairwise(const double *at, Py_ssize_t count);
#pragma GCC visibility pop

typedef struct {
    const uint8_t *at, *end;
} Cursor;

#pragma GCC visibility push(hidden)
int add_table_type(PyObject *module);
bool is_string_table(PyObject *object);
/* Return a text's code in a StringTable, adding it if it is new, or -1 with an exception set. This needs the GIL. */
int32_t add_string(PyObject *table, Cursor text);

/* Memory that is reused from one point to the next. Its functions need the GIL. */
typedef struct PointReader PointReader;
PointReader *open_point_reader(void);
void close_point_reader(PointReader *reader);
/* Get the identity of a record's point, which is valid until the next call. Return false if the value is not exactly
 * one point, or with an exception set. */
bool identify_point(PointReader *reader, Cursor key, Cursor value, Cursor *identity, bool *is_series_key);
#pragma GCC visibility pop

enum { END = -1 };

static inline int take(Cursor *from) { return from->at < from->end ? *from->at++ : END; }

static inline bool take_if(Cursor *from, int wanted) {
    bool is_there = from->at < from->end && *from->at == wanted;
    from->at += is_there;
    return is_there;
}

static inline bool is_digit(int byte) { return byte >= '0' && byte <= '9'; }

/* Compare a few bytes, for which a call of `memcmp` costs more than the comparison. */
static inline bool has_same_bytes(const void *left, const void *right, Py_ssize_t size) {
    const uint8_t *a = left, *b = right;
    if (size > 16) return memcmp(a, b, (size_t)size) == 0;
    if (size >= 8) return memcmp(a, b, 8) == 0 && memcmp(a + size - 8, b + size - 8, 8) == 0;
    if (size >= 4) return memcmp(a, b, 4) == 0 && memcmp(a + size - 4, b + size - 4, 4) == 0;
    return size == 0 || (a[0] == b[0] && a[size / 2] == b[size / 2] && a[size - 1] == b[size - 1]);
}

/* Skip the rest of a UTF-8 character, rejecting overlong forms, surrogates and U+110000 and above (RFC 3629). */
static inline bool skip_character(Cursor *from, int first) {
    int count = first < 0xE0 ? 1 : first < 0xF0 ? 2 : 3;
    int low = first == 0xE0 ? 0xA0 : first == 0xF0 ? 0x90 : 0x80;
    int high = first == 0xED ? 0x9F : first == 0xF4 ? 0x8F : 0xBF;
    if (first < 0xC2 || first > 0xF4) return false;
    for (; count; count--, low = 0x80, high = 0xBF) {
        int byte = take(from);
        if (byte < low || byte > high) return false;
    }
    return true;
}

/* Read a signed big-endian number of up to 8 bytes. */
static inline bool read_fixed(Cursor *from, int bytes, int64_t *value) {
    if (from->end - from->at < bytes) return false;
    *value = (int8_t)*from->at++;
    while (--bytes) *value = *value * 256 + *from->at++;
    return true;
}

/* Read a zigzag varint of 32 or 64 `bits`. Excess bits in the last byte are ignored. */
static inline bool read_varint(Cursor *from, unsigned bits, int64_t *value) {
    uint64_t zigzag = 0;
    for (unsigned shift = 0; shift < bits; shift += 7) {
        int byte = take(from);
        if (byte == END) return false;
        zigzag |= (uint64_t)(byte & 0x7F) << shift;
        if (byte < 0x80) {
            if (bits == 32) zigzag &= UINT32_MAX;
            *value = (int64_t)(zigzag >> 1) ^ -(int64_t)(zigzag & 1);
            return true;
        }
    }
    return false;
}

/* Get a buffer of exactly `count` items, which may be read as an array of them. The caller releases it in any case. */
static inline bool get_array(PyObject *object, Py_buffer *view, int flags, Py_ssize_t count, Py_ssize_t item_bytes) {
    if (PyObject_GetBuffer(object, view, flags)) return false;
    bool is_aligned = (uintptr_t)view->buf % (size_t)item_bytes == 0;
    if (is_aligned && view->len % item_bytes == 0 && view->len / item_bytes == count) return true;
    PyErr_Format(PyExc_ValueError, "%zd bytes, not %zd aligned items of %zd", view->len, count, item_bytes);
    return false;
}

/* Get a buffer like `get_array`, but with any stride and alignment. Read it with `read_integer`. */
static inline bool get_strided(PyObject *object, Py_buffer *view, Py_ssize_t count, Py_ssize_t item_bytes) {
    if (PyObject_GetBuffer(object, view, PyBUF_STRIDES)) return false;
    if (view->ndim == 1 && view->strides && view->shape[0] == count && view->itemsize == item_bytes) return true;
    PyErr_Format(PyExc_ValueError, "%zd bytes, not %zd items of %zd", view->len, count, item_bytes);
    return false;
}

/* Read an item of 8, 4 or 1 bytes from a buffer of `get_strided`. */
static inline int64_t read_integer(const Py_buffer *view, int64_t row) {
    const int8_t *at = (const int8_t *)view->buf + row * view->strides[0];
    int64_t wide;
    int32_t narrow;
    if (view->itemsize == 8) return memcpy(&wide, at, 8), wide;
    if (view->itemsize == 4) return memcpy(&narrow, at, 4), narrow;
    return *at;
}

/* `store.model.byte_spans.Spans`: one byte range of a buffer per row. */
typedef struct {
    Py_buffer data, starts, ends;
} Spans;

static inline bool get_spans(PyObject *const parts[3], Py_ssize_t rows, Spans *spans) {
    return PyObject_GetBuffer(parts[0], &spans->data, PyBUF_SIMPLE) == 0 &&
           get_array(parts[1], &spans->starts, PyBUF_SIMPLE, rows, sizeof(int64_t)) &&
           get_array(parts[2], &spans->ends, PyBUF_SIMPLE, rows, sizeof(int64_t));
}

static inline void release_spans(Spans *spans) {
    PyBuffer_Release(&spans->ends);
    PyBuffer_Release(&spans->starts);
    PyBuffer_Release(&spans->data);
}

/* Get a row's bytes, which are empty for null. Return false with an exception set if they are out of bounds. */
static inline bool find_piece(const Spans *spans, Py_ssize_t row, Cursor *piece) {
    static const uint8_t EMPTY[1];
    const uint8_t *data = spans->data.buf;
    int64_t start = ((const int64_t *)spans->starts.buf)[row], end = ((const int64_t *)spans->ends.buf)[row];
    if (start >= 0 && (start > end || end > spans->data.len)) {
        PyErr_Format(PyExc_ValueError, "row %zd lies outside of %zd bytes", row, spans->data.len);
        return false;
    }
    *piece = start < 0 || start == end ? (Cursor){EMPTY, EMPTY} : (Cursor){data + start, data + end};
    return true;
}

/* Allocate zeroed memory, or return NULL with an exception set. */
static inline void *allocate(Py_ssize_t count, size_t item_bytes) {
    void *memory = PyMem_Calloc((size_t)count, item_bytes);
    return memory ? memory : PyErr_NoMemory();
}

/* At most a few milliseconds of work, even for unusual data. Nearly all batches are smaller. */
enum { TURN_BYTES = 1 << 20 };
