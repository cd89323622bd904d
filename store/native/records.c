/* Validates, encodes and retimes the records of a Kafka batch. The Python twins are `store/records/batches.py`,
 * `store/records/batch_lists.py` and `store/records/retiming.py`. */
#include "kernel.h"

/* The fields of a record, as in `RecordPositions`. Ranges are [start, end) in the payload, or -1 and -1 for null. */
enum { OFFSET_DELTA, TIMESTAMP_DELTA, KEY_START, KEY_END, VALUE_START, VALUE_END, HEADERS_START, RECORD_END, FIELDS };

/* Read length-prefixed bytes. A length of -1 means null. */
static inline bool read_span(Cursor *from, const uint8_t *payload, int64_t span[2]) {
    int64_t length;
    if (!read_varint(from, 32, &length) || length < -1 || length > from->end - from->at) return false;
    span[0] = span[1] = -1;
    if (length >= 0) {
        span[0] = from->at - payload;
        from->at += length;
        span[1] = from->at - payload;
    }
    return true;
}

/* Skip a header count and that many non-null names with their values. They must end the record. */
static bool skip_headers(Cursor *from, const uint8_t *payload) {
    int64_t count, name[2], value[2];
    if (!read_varint(from, 32, &count) || count < 0) return false;
    while (count--)
        if (!read_span(from, payload, name) || name[0] < 0 || !read_span(from, payload, value)) return false;
    return from->at == from->end;
}

static bool read_record(Cursor *from, const uint8_t *payload, int64_t row[FIELDS]) {
    int64_t length;
    if (!read_varint(from, 32, &length) || length < 0 || length > from->end - from->at) return false;
    Cursor record = {from->at, from->at + length};
    from->at = record.end;
    if (take(&record) == END) return false; /* attributes: unused */
    if (!read_varint(&record, 64, &row[TIMESTAMP_DELTA]) || !read_varint(&record, 32, &row[OFFSET_DELTA])) return false;
    if (!read_span(&record, payload, &row[KEY_START]) || !read_span(&record, payload, &row[VALUE_START])) return false;
    row[HEADERS_START] = record.at - payload;
    row[RECORD_END] = record.end - payload;
    if (record.end - record.at == 1 && !*record.at) return true; /* no headers, the common case */
    return skip_headers(&record, payload);
}

/* Validate all records. Unless `rows` is NULL, fill it with a column of `count` numbers for each field. */
static bool read_records(Cursor from, int64_t count, int64_t last_delta, bool needs_keys, int64_t *rows, int64_t *least,
                         int64_t *greatest) {
    const uint8_t *payload = from.at;
    int64_t row[FIELDS], previous = -1, first = INT64_MAX, last = INT64_MIN;
    for (int64_t i = 0; i < count; i++) {
        if (!read_record(&from, payload, row) || (needs_keys && row[KEY_START] < 0)) return false;
        if (row[OFFSET_DELTA] <= previous || row[OFFSET_DELTA] > last_delta) return false;
        previous = row[OFFSET_DELTA];
        if (row[TIMESTAMP_DELTA] < first) first = row[TIMESTAMP_DELTA];
        if (row[TIMESTAMP_DELTA] > last) last = row[TIMESTAMP_DELTA];
        if (rows)
            for (int field = 0; field < FIELDS; field++) rows[field * count + i] = row[field];
    }
    *least = first, *greatest = last;
    return from.at == from.end;
}

/* A growable output buffer. */
typedef struct {
    uint8_t *start;
    size_t bytes, room;
} Output;

/* Make room for `needed` bytes in total. Return false if memory runs out. */
static inline bool reserve_output(Output *to, size_t needed) {
    if (needed <= to->room) return true;
    uint8_t *larger = PyMem_Realloc(to->start, 2 * needed);
    if (!larger) return false;
    to->start = larger, to->room = 2 * needed;
    return true;
}

static inline uint8_t *write_varint(uint8_t *to, int64_t value) {
    uint64_t zigzag = (uint64_t)value << 1 ^ (value < 0 ? UINT64_MAX : 0);
    for (; zigzag > 0x7F; zigzag >>= 7) *to++ = (uint8_t)(zigzag | 0x80);
    *to++ = (uint8_t)zigzag;
    return to;
}

static inline int64_t varint_bytes(int64_t value) {
    uint8_t written[10];
    return write_varint(written, value) - written;
}

/* Write length-prefixed bytes. A length of -1 means null. */
static inline uint8_t *write_piece(uint8_t *to, const char *piece, Py_ssize_t bytes) {
    to = write_varint(to, bytes);
    if (bytes <= 0) return to;
    memcpy(to, piece, (size_t)bytes);
    return to + bytes;
}

static inline int64_t piece_bytes(Py_ssize_t bytes) { return varint_bytes(bytes) + (bytes > 0 ? bytes : 0); }

/* The contents of a Python bytes object, or NULL and -1 for None. */
typedef struct {
    char *start;
    Py_ssize_t bytes;
} Piece;

/* Encode one record. `headers` is already encoded and includes the header count. */
static bool write_record(Output *to, int64_t offset_delta, int64_t timestamp_delta, Piece key, Piece value,
                         Piece headers) {
    /* Attributes: one byte, which is 0. */
    int64_t length = 1 + varint_bytes(timestamp_delta) + varint_bytes(offset_delta) + piece_bytes(key.bytes) +
                     piece_bytes(value.bytes) + headers.bytes;
    if (!reserve_output(to, to->bytes + (size_t)(varint_bytes(length) + length))) return false;
    uint8_t *at = write_varint(to->start + to->bytes, length);
    *at++ = 0;
    at = write_varint(write_varint(at, timestamp_delta), offset_delta);
    at = write_piece(write_piece(at, key.start, key.bytes), value.start, value.bytes);
    memcpy(at, headers.start, (size_t)headers.bytes);
    to->bytes = (size_t)(at - to->start) + (size_t)headers.bytes;
    return true;
}

PyObject *kernel_scan(PyObject *module, PyObject *args) {
    Py_buffer payload = {0}, rows = {0};
    PyObject *rows_or_none, *found = NULL;
    int count, last_delta;
    int64_t least, greatest;
    (void)module;
    if (!PyArg_ParseTuple(args, "y*iiO:scan", &payload, &count, &last_delta, &rows_or_none)) return NULL;
    if (count < 1)
        PyErr_Format(PyExc_ValueError, "%d records, at least 1", count);
    else if (rows_or_none == Py_None ||
             get_array(rows_or_none, &rows, PyBUF_WRITABLE, (Py_ssize_t)count * FIELDS, sizeof(int64_t))) {
        const uint8_t *start = payload.buf;
        PyThreadState *paused = payload.len > TURN_BYTES ? PyEval_SaveThread() : NULL;
        bool is_sound =
            read_records((Cursor){start, start + payload.len}, count, last_delta, false, rows.buf, &least, &greatest);
        if (paused) PyEval_RestoreThread(paused);
        if (is_sound)
            found = Py_BuildValue("LL", (long long)least, (long long)greatest);
        else
            found = Py_NewRef(Py_None);
    }
    PyBuffer_Release(&rows);
    PyBuffer_Release(&payload);
    return found;
}

/* Write the number of headers up to each section to `edges`, and return the total, or -1 if a section is invalid. The
 * first `room` headers are written to `spans`, which has a column for each end of their names and values. */
static int64_t read_sections(const Spans *sections, Py_ssize_t rows, int64_t *edges, int64_t *spans, int64_t room) {
    int64_t total = edges[0] = 0, count, found[4];
    for (Py_ssize_t row = 0; row < rows; edges[++row] = total) {
        Cursor from;
        if (!find_piece(sections, row, &from) || !read_varint(&from, 32, &count) || count < 0) return -1;
        for (; count; count--, total++) {
            if (!read_span(&from, sections->data.buf, found) || found[0] < 0) return -1;
            if (!read_span(&from, sections->data.buf, found + 2)) return -1;
            for (int i = 0; total < room && i < 4; i++) spans[i * room + total] = found[i];
        }
        if (from.at != from.end) return -1;
    }
    return total;
}

PyObject *kernel_scan_headers(PyObject *module, PyObject *args) {
    PyObject *parts[3], *edges_array, *spans = NULL;
    Spans sections = {0};
    Py_buffer edges = {0};
    (void)module;
    if (!PyArg_ParseTuple(args, "OOOO:scan_headers", &parts[0], &parts[1], &parts[2], &edges_array)) return NULL;
    Py_ssize_t rows = PyObject_Size(parts[1]);
    if (rows >= 0 && get_spans(parts, rows, &sections) && get_array(edges_array, &edges, PyBUF_WRITABLE, rows + 1, 8)) {
        int64_t total = read_sections(&sections, rows, edges.buf, NULL, 0);
        if (total >= 0) spans = PyByteArray_FromStringAndSize(NULL, (Py_ssize_t)total * 4 * 8);
        if (spans && total) read_sections(&sections, rows, edges.buf, (int64_t *)PyByteArray_AsString(spans), total);
    }
    PyBuffer_Release(&edges);
    release_spans(&sections);
    if (PyErr_Occurred()) Py_CLEAR(spans);
    return spans || PyErr_Occurred() ? spans : Py_NewRef(Py_None);
}

/* The fields of a batch header, as in `BatchHeader`. */
enum {
    BASE_OFFSET, LENGTH, LEADER_EPOCH, MAGIC, CRC, ATTRIBUTES, LAST_OFFSET_DELTA, BASE_TIMESTAMP, MAX_TIMESTAMP,
    PRODUCER_ID, PRODUCER_EPOCH, BASE_SEQUENCE, RECORD_COUNT, HEADER_FIELDS
};
enum { PREFIX_BYTES = 12, CRC_FROM = 21, RECORD_BYTES_MIN = 7, LOG_APPEND_TIME = 0x08, TRANSACTIONAL = 0x10 };
/* For a larger batch, the parallel CRC of the Python twin saves more than the interpreter costs. */
enum { SMALL_BATCH_BYTES_MAX = 16384 };

static bool read_header(Cursor *from, int64_t header[HEADER_FIELDS]) {
    static const int SIZES[HEADER_FIELDS] = {8, 4, 4, 1, 4, 2, 4, 8, 8, 8, 2, 4, 4};
    for (int field = 0; field < HEADER_FIELDS; field++)
        if (!read_fixed(from, SIZES[field], &header[field])) return false;
    header[LENGTH] += PREFIX_BYTES;
    header[CRC] &= UINT32_MAX;
    return true;
}

/* Read the header of exactly one small batch. It must have uncompressed data records with their own timestamps. */
static bool read_small_header(Cursor *from, int64_t header[HEADER_FIELDS]) {
    int64_t bytes = from->end - from->at;
    if (!read_header(from, header)) return false;
    return bytes <= SMALL_BATCH_BYTES_MAX && header[LENGTH] == bytes && header[MAGIC] == 2 &&
           !(header[ATTRIBUTES] & ~TRANSACTIONAL) && header[RECORD_COUNT] >= 1 &&
           header[RECORD_COUNT] * RECORD_BYTES_MIN <= from->end - from->at;
}

static PyObject *make_numbers(const int64_t *numbers, int count) {
    PyObject *tuple = PyTuple_New(count);
    for (int i = 0; tuple && i < count; i++) {
        PyObject *number = PyLong_FromLongLong(numbers[i]);
        if (!number || PyTuple_SetItem(tuple, i, number)) Py_CLEAR(tuple);
    }
    return tuple;
}

static bool read_valid_header(Cursor *from, int64_t header[HEADER_FIELDS]) {
    const uint8_t *start = from->at;
    return read_small_header(from, header) && header[LAST_OFFSET_DELTA] == header[RECORD_COUNT] - 1 &&
           (header[PRODUCER_ID] < 0 ? !(header[ATTRIBUTES] & TRANSACTIONAL)
                                    : header[PRODUCER_EPOCH] >= 0 && header[BASE_SEQUENCE] >= 0) &&
           header[CRC] == compute_crc32c(start + CRC_FROM, from->end);
}

static bool read_bounds(Cursor from, const int64_t header[HEADER_FIELDS], bool needs_keys, int64_t bounds[2]) {
    return read_records(from, header[RECORD_COUNT], header[LAST_OFFSET_DELTA], needs_keys, NULL, bounds, bounds + 1) &&
           !__builtin_add_overflow(bounds[0], header[BASE_TIMESTAMP], &bounds[0]) &&
           !__builtin_add_overflow(bounds[1], header[BASE_TIMESTAMP], &bounds[1]);
}

PyObject *kernel_check_header(PyObject *module, PyObject *batch) {
    Py_buffer view;
    int64_t header[HEADER_FIELDS];
    (void)module;
    if (PyObject_GetBuffer(batch, &view, PyBUF_SIMPLE)) return NULL;
    bool is_valid = read_valid_header(&(Cursor){view.buf, (const uint8_t *)view.buf + view.len}, header);
    PyBuffer_Release(&view);
    return is_valid ? make_numbers(header, HEADER_FIELDS) : Py_NewRef(Py_None);
}

PyObject *kernel_bound_times(PyObject *module, PyObject *batch) {
    Py_buffer view;
    int64_t header[HEADER_FIELDS], bounds[2];
    (void)module;
    if (PyObject_GetBuffer(batch, &view, PyBUF_SIMPLE)) return NULL;
    Cursor from = {view.buf, (const uint8_t *)view.buf + view.len};
    bool is_valid = read_small_header(&from, header) && read_bounds(from, header, false, bounds);
    PyBuffer_Release(&view);
    return is_valid ? make_numbers(bounds, 2) : Py_NewRef(Py_None);
}

PyObject *kernel_check_batch(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    Py_buffer view;
    int64_t header[HEADER_FIELDS], bounds[2];
    (void)module;
    if (count != 2) return PyErr_Format(PyExc_TypeError, "check_batch takes 2 arguments");
    if (PyObject_GetBuffer(args[0], &view, PyBUF_SIMPLE)) return NULL;
    Cursor from = {view.buf, (const uint8_t *)view.buf + view.len};
    bool is_valid = read_valid_header(&from, header) && read_bounds(from, header, args[1] == Py_True, bounds);
    PyBuffer_Release(&view);
    if (!is_valid) return Py_NewRef(Py_None);
    return Py_BuildValue("NLL", make_numbers(header, HEADER_FIELDS), (long long)bounds[0], (long long)bounds[1]);
}

/* Validate a batch's records, and write them to columns of `room` rows, with absolute offsets and timestamps. */
static bool read_batch(Cursor from, const uint8_t *payload, const int64_t *header, int64_t *rows, int64_t room) {
    int64_t row[FIELDS], previous = -1;
    for (int64_t i = 0; i < header[RECORD_COUNT]; i++) {
        if (!read_record(&from, payload, row)) return false;
        if (row[OFFSET_DELTA] <= previous || row[OFFSET_DELTA] > header[LAST_OFFSET_DELTA]) return false;
        previous = row[OFFSET_DELTA];
        row[OFFSET_DELTA] = (int64_t)((uint64_t)previous + (uint64_t)header[BASE_OFFSET]);
        if (header[ATTRIBUTES] & LOG_APPEND_TIME)
            row[TIMESTAMP_DELTA] = header[MAX_TIMESTAMP];
        else if (__builtin_add_overflow(row[TIMESTAMP_DELTA], header[BASE_TIMESTAMP], &row[TIMESTAMP_DELTA]))
            return false;
        for (int field = 0; field < FIELDS; field++) rows[field * room + i] = row[field];
    }
    return from.at == from.end;
}

/* Each header's LENGTH is the size of its records in `payload`. Return false if they or their rows are out of bounds. */
static bool read_batches(Cursor payload, int64_t *header, Py_ssize_t count, int64_t *rows, int64_t room) {
    const uint8_t *at = payload.at;
    for (int64_t written = 0; count--; header += HEADER_FIELDS) {
        if (header[LENGTH] < 0 || header[LENGTH] > payload.end - at) return false;
        if (header[RECORD_COUNT] < 0 || header[RECORD_COUNT] > room - written) return false;
        if (!read_batch((Cursor){at, at + header[LENGTH]}, payload.at, header, rows + written, room))
            header[RECORD_COUNT] = 0;
        at += header[LENGTH], written += header[RECORD_COUNT];
    }
    return true;
}

PyObject *kernel_scan_batches(PyObject *module, PyObject *args) {
    Py_buffer payload = {0}, headers = {0}, rows = {0};
    PyObject *arrays[2], *answer = NULL;
    int count, room;
    (void)module;
    if (!PyArg_ParseTuple(args, "y*OiOi:scan_batches", &payload, &arrays[0], &count, &arrays[1], &room)) return NULL;
    if (get_array(arrays[0], &headers, PyBUF_WRITABLE, (Py_ssize_t)count * HEADER_FIELDS, 8) &&
        get_array(arrays[1], &rows, PyBUF_WRITABLE, (Py_ssize_t)room * FIELDS, 8)) {
        const uint8_t *start = payload.buf;
        PyThreadState *paused = payload.len > TURN_BYTES ? PyEval_SaveThread() : NULL;
        bool is_inside = read_batches((Cursor){start, start + payload.len}, headers.buf, count, rows.buf, room);
        if (paused) PyEval_RestoreThread(paused);
        answer = is_inside ? Py_NewRef(Py_None) : PyErr_Format(PyExc_ValueError, "a batch lies outside of the buffers");
    }
    PyBuffer_Release(&rows);
    PyBuffer_Release(&headers);
    PyBuffer_Release(&payload);
    return answer;
}

/* Return the number of records in complete, uncompressed data batches without gaps, or -1. Fill `rows` unless NULL. */
static int64_t read_plain_batches(Cursor from, int64_t *rows, int64_t room) {
    int64_t header[HEADER_FIELDS], total = 0;
    for (const uint8_t *payload = from.at, *start; (start = from.at) < from.end; total += header[RECORD_COUNT]) {
        if (!read_header(&from, header) || header[MAGIC] != 2 || header[ATTRIBUTES] & ~LOG_APPEND_TIME) return -1;
        int64_t count = header[RECORD_COUNT], bytes = header[LENGTH] - (from.at - start);
        if (count < 1 || count != header[LAST_OFFSET_DELTA] + 1 || count > room - total) return -1;
        if (bytes < count * RECORD_BYTES_MIN || bytes > from.end - from.at) return -1;
        if (rows && !read_batch((Cursor){from.at, from.at + bytes}, payload, header, rows + total, room)) return -1;
        from.at += bytes;
    }
    return total;
}

PyObject *kernel_scan_plain(PyObject *module, PyObject *batches) {
    Py_buffer view;
    (void)module;
    if (PyObject_GetBuffer(batches, &view, PyBUF_SIMPLE)) return NULL;
    Cursor all = {view.buf, (const uint8_t *)view.buf + view.len};
    int64_t count = read_plain_batches(all, NULL, INT64_MAX);
    PyObject *rows = count > 0 ? PyByteArray_FromStringAndSize(NULL, (Py_ssize_t)count * FIELDS * 8) : NULL;
    if (rows && read_plain_batches(all, (int64_t *)PyByteArray_AsString(rows), count) != count) Py_CLEAR(rows);
    PyBuffer_Release(&view);
    return rows || PyErr_Occurred() ? rows : Py_NewRef(Py_None);
}

/* A row of `list_batches` is a header, followed by the batch's position in the buffer and the number of its span. */
enum { LISTED_POSITION = HEADER_FIELDS, LISTED_SPAN, LISTED_FIELDS };
enum { HEADER_BYTES = 61 };

/* Read the header of a complete batch, and move to the batch's end. */
static bool skip_batch(Cursor *from, int64_t header[HEADER_FIELDS]) {
    const uint8_t *start = from->at;
    if (!read_header(from, header) || header[MAGIC] != 2) return false;
    if (header[LENGTH] < HEADER_BYTES || header[LENGTH] > from->end - start) return false;
    from->at = start + header[LENGTH];
    return true;
}

/* Append a row for each batch of a span, up to the first damaged one. Return false if memory runs out. */
static bool list_span(Output *to, Cursor from, const uint8_t *data, Py_ssize_t span) {
    int64_t row[LISTED_FIELDS];
    for (const uint8_t *start = from.at; skip_batch(&from, row); start = from.at) {
        if (row[CRC] != compute_crc32c(start + CRC_FROM, from.at)) break;
        row[LISTED_POSITION] = start - data;
        row[LISTED_SPAN] = span;
        if (!reserve_output(to, to->bytes + sizeof row)) return false;
        memcpy(to->start + to->bytes, row, sizeof row);
        to->bytes += sizeof row;
    }
    return true;
}

PyObject *kernel_list_batches(PyObject *module, PyObject *args) {
    PyObject *parts[3], *rows = NULL;
    Spans spans = {0};
    Output listed = {0};
    (void)module;
    if (!PyArg_ParseTuple(args, "OOO:list_batches", &parts[0], &parts[1], &parts[2])) return NULL;
    Py_ssize_t count = PyObject_Size(parts[1]);
    if (count >= 0 && get_spans(parts, count, &spans)) {
        Cursor piece;
        for (Py_ssize_t span = 0; span < count && find_piece(&spans, span, &piece); span++) {
            if (!list_span(&listed, piece, spans.data.buf, span)) {
                PyErr_NoMemory();
                break;
            }
        }
    }
    if (!PyErr_Occurred()) rows = PyByteArray_FromStringAndSize((const char *)listed.start, (Py_ssize_t)listed.bytes);
    PyMem_Free(listed.start);
    release_spans(&spans);
    return rows;
}

/* Get an item of a list. These functions return false with an exception set on failure. */
static bool get_number(PyObject *list, Py_ssize_t row, int64_t *number) {
    PyObject *item = PyList_GetItem(list, row);
    if (!item) return false;
    if (!PyLong_Check(item)) {
        /* Converting other types could run Python code that changes the lists. */
        PyErr_SetString(PyExc_TypeError, "offsets and timestamps are whole numbers");
        return false;
    }
    *number = PyLong_AsLongLong(item);
    return *number != -1 || !PyErr_Occurred();
}

static bool get_piece(PyObject *list, Py_ssize_t row, Piece *piece) {
    PyObject *item = PyList_GetItem(list, row);
    *piece = (Piece){NULL, -1};
    return item && (item == Py_None || !PyBytes_AsStringAndSize(item, &piece->start, &piece->bytes));
}

/* Encode one row. The last column, the headers, is optional. */
static bool encode_row(Output *to, const int64_t base[2], PyObject *const columns[5], Py_ssize_t row) {
    int64_t offset, timestamp;
    Piece key, value, headers = {"", 1}; /* a header count of 0 */
    if (!get_number(columns[0], row, &offset) || !get_number(columns[1], row, &timestamp)) return false;
    if (!get_piece(columns[2], row, &key) || !get_piece(columns[3], row, &value)) return false;
    if (columns[4] && !get_piece(columns[4], row, &headers)) return false;
    if (!headers.start) {
        PyErr_SetString(PyExc_TypeError, "headers are bytes");
        return false;
    }
    int64_t offset_delta = (int64_t)((uint64_t)offset - (uint64_t)base[0]);
    int64_t timestamp_delta = (int64_t)((uint64_t)timestamp - (uint64_t)base[1]);
    if (write_record(to, offset_delta, timestamp_delta, key, value, headers)) return true;
    PyErr_NoMemory();
    return false;
}

PyObject *kernel_encode(PyObject *module, PyObject *args) {
    PyObject *columns[5] = {NULL}, *encoded = NULL;
    long long offset, timestamp;
    (void)module;
    if (!PyArg_ParseTuple(args, "LLO!O!O!O!|O!:encode", &offset, &timestamp, &PyList_Type, &columns[0], &PyList_Type,
                          &columns[1], &PyList_Type, &columns[2], &PyList_Type, &columns[3], &PyList_Type, &columns[4]))
        return NULL;
    Output to = {0};
    Py_ssize_t rows = PyList_Size(columns[0]), row = 0;
    while (row < rows && encode_row(&to, (int64_t[]){offset, timestamp}, columns, row)) row++;
    if (row == rows) encoded = PyBytes_FromStringAndSize((char *)to.start, (Py_ssize_t)to.bytes);
    PyMem_Free(to.start);
    return encoded;
}

/* Append a range of the payload to a bytearray, and write where it is there. Return false with an exception set. */
static bool append_range(PyObject *data, const uint8_t *payload, const int64_t span[2], int64_t *start, int64_t *end) {
    *start = *end = -1;
    if (span[0] < 0) return true;
    Py_ssize_t size = PyByteArray_Size(data), bytes = (Py_ssize_t)(span[1] - span[0]);
    if (PyByteArray_Resize(data, size + bytes)) return false;
    memcpy(PyByteArray_AsString(data) + size, payload + span[0], (size_t)bytes);
    *start = size, *end = size + bytes;
    return true;
}

/* Of a record that is not wanted, only the length and the offset are read. */
PyObject *kernel_pick_records(PyObject *module, PyObject *args) {
    Py_buffer payload = {0}, offsets = {0}, ranges = {0};
    PyObject *arrays[2], *data;
    long long base_offset;
    Py_ssize_t at;
    int parts;
    (void)module;
    if (!PyArg_ParseTuple(args, "y*LOniO!O:pick_records", &payload, &base_offset, &arrays[0], &at, &parts,
                          &PyByteArray_Type, &data, &arrays[1]))
        return NULL;
    Py_ssize_t count = PyObject_Size(arrays[0]);
    bool is_sound = count >= 0 && get_array(arrays[0], &offsets, PyBUF_SIMPLE, count, 8) &&
                    get_array(arrays[1], &ranges, PyBUF_WRITABLE, 6 * count, 8);
    const uint8_t *start = payload.buf;
    for (Cursor from = {start, start + payload.len}; is_sound && 0 <= at && at < count;) {
        int64_t wanted = (int64_t)((uint64_t)((const int64_t *)offsets.buf)[at] - (uint64_t)base_offset);
        int64_t length, row[FIELDS], *found = (int64_t *)ranges.buf + at;
        Cursor head = from;
        if (!read_varint(&head, 32, &length) || length < 0 || length > head.end - head.at) break;
        head.end = head.at + length;
        if (take(&head) == END || !read_varint(&head, 64, &length) || !read_varint(&head, 32, &row[OFFSET_DELTA])) break;
        if (row[OFFSET_DELTA] < wanted) {
            from.at = head.end;
            /* Each length is a cache miss that depends on the one before, but records tend to have similar sizes. */
            if (from.end - from.at > 2 * (head.end - head.at)) __builtin_prefetch(from.at + (head.end - head.at));
            continue;
        }
        Cursor record = from; /* The next offset may be the same. */
        if (row[OFFSET_DELTA] > wanted || !read_record(&record, start, row)) break;
        for (int part = 0; is_sound && part < 3; part++, found += 2 * count)
            if (parts >> part & 1) is_sound = append_range(data, start, row + KEY_START + 2 * part, found, found + count);
        at++;
    }
    PyBuffer_Release(&ranges);
    PyBuffer_Release(&offsets);
    PyBuffer_Release(&payload);
    return is_sound ? PyLong_FromSsize_t(at) : NULL;
}

/* The arguments of `retime`. `name` is empty if no header is added. */
typedef struct {
    Cursor payload;
    int64_t old_base_ms;
    const int64_t *timestamps;
    Py_ssize_t count;
    Piece name;
} Retiming;

/* Return whether validated headers, which follow their count, include one with this name. */
static bool has_header(Cursor from, Piece name) {
    const uint8_t *start = from.at;
    int64_t found[2], value[2];
    while (read_span(&from, start, found) && read_span(&from, start, value))
        if (found[1] - found[0] == name.bytes && !memcmp(start + found[0], name.start, (size_t)name.bytes)) return true;
    return false;
}

enum { DECIMAL_BYTES_MAX = 20 };

/* Write a number in decimal at the end of `digits`. */
static Piece format_decimal(int64_t number, char digits[DECIMAL_BYTES_MAX]) {
    char *end = digits + DECIMAL_BYTES_MAX, *at = end;
    uint64_t rest = number < 0 ? 0 - (uint64_t)number : (uint64_t)number;
    do *--at = (char)('0' + rest % 10);
    while (rest /= 10);
    if (number < 0) *--at = '-';
    return (Piece){at, end - at};
}

static inline uint8_t *write_bytes(uint8_t *to, const uint8_t *start, const uint8_t *end) {
    memcpy(to, start, (size_t)(end - start));
    return to + (end - start);
}

/* Write the retimed records to `to`, or only measure them if it is NULL. Return their size, or -1 if the records are
 * invalid or need more than `room` bytes. */
static int64_t retime_records(const Retiming *job, uint8_t *to, int64_t room) {
    Cursor from = job->payload;
    const uint8_t *payload = from.at;
    int64_t size = 0, row[FIELDS], ignored;
    for (Py_ssize_t i = 0; i < job->count; i++) {
        Cursor record = from;
        if (!read_record(&from, payload, row)) return -1;
        /* The unchanged fields follow the length, the attributes and the timestamp delta. */
        record.end = payload + row[HEADERS_START];
        int attributes = read_varint(&record, 32, &ignored) ? take(&record) : END;
        if (attributes == END || !read_varint(&record, 64, &ignored)) return -1;

        int64_t old_ms = (int64_t)((uint64_t)job->old_base_ms + (uint64_t)row[TIMESTAMP_DELTA]);
        int64_t delta = (int64_t)((uint64_t)job->timestamps[i] - (uint64_t)job->timestamps[0]);
        Cursor headers = {record.end, from.at};
        int64_t header_count = 0;
        bool is_adding = job->name.bytes && old_ms != job->timestamps[i] && read_varint(&headers, 32, &header_count) &&
                         !has_header(headers, job->name);
        char digits[DECIMAL_BYTES_MAX];
        Piece old = {NULL, 0};
        int64_t length = 1 + varint_bytes(delta);
        if (is_adding) {
            old = format_decimal(old_ms, digits);
            length += varint_bytes(header_count + 1) + (headers.end - headers.at) + piece_bytes(job->name.bytes) +
                      piece_bytes(old.bytes);
        } else {
            record.end = from.at;
        }
        length += record.end - record.at;
        if ((size += varint_bytes(length) + length) > room) return -1;
        if (!to) continue;
        to = write_varint(to, length);
        *to++ = (uint8_t)attributes;
        to = write_bytes(write_varint(to, delta), record.at, record.end);
        if (is_adding) {
            to = write_bytes(write_varint(to, header_count + 1), headers.at, headers.end);
            to = write_piece(write_piece(to, job->name.start, job->name.bytes), old.start, old.bytes);
        }
    }
    return from.at == from.end ? size : -1;
}

static int64_t retime_in_turn(const Retiming *job, uint8_t *to, int64_t room) {
    PyThreadState *paused = job->payload.end - job->payload.at > TURN_BYTES ? PyEval_SaveThread() : NULL;
    int64_t size = retime_records(job, to, room);
    if (paused) PyEval_RestoreThread(paused);
    return size;
}

PyObject *kernel_retime(PyObject *module, PyObject *args) {
    Py_buffer payload = {0}, timestamps = {0};
    PyObject *times, *retimed = NULL;
    long long old_base_ms, bytes_max;
    Piece name;
    (void)module;
    if (!PyArg_ParseTuple(args, "y*LOy#L:retime", &payload, &old_base_ms, &times, &name.start, &name.bytes, &bytes_max))
        return NULL;
    Py_ssize_t count = PyObject_Length(times);
    if (count >= 0 && get_array(times, &timestamps, PyBUF_SIMPLE, count, sizeof(int64_t))) {
        const uint8_t *start = payload.buf;
        Retiming job = {{start, start + payload.len}, old_base_ms, timestamps.buf, count, name};
        int64_t size = retime_in_turn(&job, NULL, bytes_max);
        retimed = size < 0 ? Py_NewRef(Py_None) : PyBytes_FromStringAndSize(NULL, (Py_ssize_t)size);
        /* The second pass checks its room too, because another thread could have changed the payload. */
        if (size > 0 && retimed && retime_in_turn(&job, (uint8_t *)PyBytes_AsString(retimed), size) != size) {
            Py_DECREF(retimed);
            retimed = Py_NewRef(Py_None);
        }
    }
    PyBuffer_Release(&timestamps);
    PyBuffer_Release(&payload);
    return retimed;
}
