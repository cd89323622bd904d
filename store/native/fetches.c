/* The loops of a Fetch. The Python twins are `OffsetIndex.read_tail` in `store/records/offset_index.py`, and
 * `FetchCodec._slice` in `gateway/wire/sliced_fetch.py`. */
#include "kernel.h"

enum { LAST_OFFSETS, SEGMENTS, POSITIONS, LENGTHS, COLUMNS };

/* Copy rows [first, end) out of the one read that covers them all. */
static PyObject *join_rows(const Py_buffer *columns, Py_ssize_t first, Py_ssize_t end, int64_t size, PyObject *read) {
    const long long *segments = columns[SEGMENTS].buf, *positions = columns[POSITIONS].buf;
    const long long *lengths = columns[LENGTHS].buf, start = positions[first];
    PyObject *covering =
        PyObject_CallFunction(read, "LLL", segments[first], start, positions[end - 1] + lengths[end - 1] - start);
    if (!covering || first == end - 1) return covering;
    Py_buffer source = {0};
    PyObject *joined = PyObject_GetBuffer(covering, &source, PyBUF_SIMPLE) ? NULL : PyBytes_FromStringAndSize(NULL, size);
    for (int64_t row = first, written = 0; joined && row < end; written += lengths[row++]) {
        int64_t at = positions[row] - start, length = lengths[row];
        if (at >= 0 && length >= 0 && at <= source.len - length && length <= size - written) {
            memcpy(PyBytes_AsString(joined) + written, (const char *)source.buf + at, (size_t)length);
        } else {
            PyErr_SetString(PyExc_ValueError, "a batch lies outside of the bytes that were read");
            Py_CLEAR(joined);
        }
    }
    PyObject *view = joined ? PyMemoryView_FromObject(joined) : NULL;
    Py_XDECREF(joined);
    PyBuffer_Release(&source);
    Py_DECREF(covering);
    return view;
}

static PyObject *read_tail(const Py_buffer *columns, Py_ssize_t end, int64_t offset, int64_t bytes_max, PyObject *read) {
    const int64_t *last_offsets = columns[LAST_OFFSETS].buf, *segments = columns[SEGMENTS].buf;
    const int64_t *lengths = columns[LENGTHS].buf;
    Py_ssize_t first = end;
    int64_t size = 0;
    while (first && size <= bytes_max && last_offsets[first - 1] >= offset) size += lengths[--first];
    if (first == end || size > bytes_max || segments[first] != segments[end - 1]) return Py_NewRef(Py_None);
    return join_rows(columns, first, end, size, read);
}

PyObject *kernel_read_tail(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    Py_buffer columns[COLUMNS] = {0};
    (void)module;
    if (count != COLUMNS + 3) return PyErr_Format(PyExc_TypeError, "read_tail takes 7 arguments");
    int64_t offset = PyLong_AsLongLong(args[COLUMNS]), bytes_max = PyLong_AsLongLong(args[COLUMNS + 1]);
    Py_ssize_t rows = PyErr_Occurred() ? -1 : PyObject_Size(args[0]);
    if (!rows) return Py_NewRef(Py_None);
    bool is_valid = rows > 0;
    for (int i = 0; is_valid && i < COLUMNS; i++) is_valid = get_array(args[i], &columns[i], PyBUF_SIMPLE, rows, 8);
    PyObject *tail = is_valid ? read_tail(columns, rows, offset, bytes_max, args[COLUMNS + 2]) : NULL;
    for (int i = 0; i < COLUMNS; i++) PyBuffer_Release(&columns[i]);
    return tail;
}

enum { UUID_BYTES = 16, ELEMENTS_MAX = 8192 };

/* Add one topic with an id, a one-byte count and no tagged fields. Return its number of elements, or 0. */
static int add_topic(Cursor *from, int stride, PyObject *topics) {
    if (from->end - from->at <= UUID_BYTES) return 0;
    const char *id = (const char *)from->at, *specs = id + UUID_BYTES + 1;
    int count = from->at[UUID_BYTES] - 1, bytes = count * stride;
    if (count < 0 || count >= 127 || from->end - from->at < UUID_BYTES + bytes + 2 || specs[bytes]) return 0;
    for (int i = 1; i <= count; i++)
        if (specs[i * stride - 1]) return 0;
    from->at += UUID_BYTES + bytes + 2;
    PyObject *key = PyBytes_FromStringAndSize(id, UUID_BYTES), *value = PyBytes_FromStringAndSize(specs, bytes);
    bool is_added = key && value && !PyDict_SetItem(topics, key, value);
    Py_XDECREF(value);
    Py_XDECREF(key);
    return is_added ? count + 1 : 0;
}

PyObject *kernel_slice_topics(PyObject *module, PyObject *args) {
    const uint8_t *data;
    Py_ssize_t size, position, count;
    unsigned char stride;
    PyObject *topics;
    (void)module;
    if (!PyArg_ParseTuple(args, "y#nnbO!:slice_topics", &data, &size, &position, &count, &stride, &PyDict_Type, &topics))
        return NULL;
    Cursor from = {data + (position >= 0 && position < size ? position : size), data + size};
    for (int i = 0, total = 0, added = 1; added && i < count && total < ELEMENTS_MAX; i++)
        total += added = add_topic(&from, stride, topics);
    if (PyErr_Occurred()) return NULL;
    if (PyDict_Size(topics) == count) return PyLong_FromSsize_t(from.at - data);
    PyDict_Clear(topics);
    return Py_NewRef(Py_None);
}
