/* Joins the last batches of a partition. The Python twin is `OffsetIndex.read_tail` in `store/records/offset_index.py`. */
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
