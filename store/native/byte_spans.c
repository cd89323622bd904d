/* Concatenates or lists byte ranges of a buffer. The Python twin is in `store/model/byte_spans.py`. */
#include "kernel.h"

/* Return the total size of all rows, copying them to `to` unless it is NULL. If a row is out of bounds, return a
 * negative number with an exception set. */
static Py_ssize_t join_pieces(const Spans *pieces, Py_ssize_t rows, uint8_t *to) {
    Py_ssize_t bytes = 0;
    Cursor piece;
    for (Py_ssize_t row = 0; row < rows; row++) {
        if (!find_piece(pieces, row, &piece)) return -1;
        Py_ssize_t length = piece.end - piece.at;
        if (length > PY_SSIZE_T_MAX - bytes) {
            PyErr_NoMemory();
            return -1;
        }
        if (to && length) memcpy(to + bytes, piece.at, (size_t)length);
        bytes += length;
    }
    return bytes;
}

PyObject *kernel_join(PyObject *module, PyObject *args) {
    PyObject *parts[3], *joined = NULL;
    Spans pieces = {0};
    (void)module;
    if (!PyArg_ParseTuple(args, "OOO:join", &parts[0], &parts[1], &parts[2])) return NULL;
    Py_ssize_t rows = PyObject_Size(parts[1]), bytes = -1;
    if (rows >= 0 && get_spans(parts, rows, &pieces)) bytes = join_pieces(&pieces, rows, NULL);
    if (bytes >= 0) joined = PyBytes_FromStringAndSize(NULL, bytes);
    if (joined) join_pieces(&pieces, rows, (uint8_t *)PyBytes_AsString(joined));
    release_spans(&pieces);
    return joined;
}

PyObject *kernel_split(PyObject *module, PyObject *args) {
    PyObject *parts[3];
    Spans pieces = {0};
    (void)module;
    if (!PyArg_ParseTuple(args, "OOO:split", &parts[0], &parts[1], &parts[2])) return NULL;
    Py_ssize_t rows = PyObject_Size(parts[1]);
    PyObject *list = rows >= 0 && get_spans(parts, rows, &pieces) ? PyList_New(rows) : NULL;
    for (Py_ssize_t row = 0; list && row < rows; row++) {
        Cursor piece;
        PyObject *item = NULL;
        if (((const int64_t *)pieces.starts.buf)[row] < 0)
            item = Py_NewRef(Py_None);
        else if (find_piece(&pieces, row, &piece))
            item = PyBytes_FromStringAndSize((const char *)piece.at, piece.end - piece.at);
        if (!item || PyList_SetItem(list, row, item)) Py_CLEAR(list);
    }
    release_spans(&pieces);
    return list;
}
