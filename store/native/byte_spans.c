/* Concatenates, searches or lists byte ranges of a buffer. The Python twin is in `store/model/byte_spans.py`. */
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

/* Compare the first and the last byte of a non-empty text at 16 places at once. For short strings, that is several times
 * faster than `memmem`, which builds a table in every call. */
static bool contains(Cursor piece, const uint8_t *text, Py_ssize_t bytes) {
    typedef uint8_t Lanes __attribute__((vector_size(16)));
    Py_ssize_t places = piece.end - piece.at - bytes + 1;
    for (Py_ssize_t next = 0; next < places; next += 16) {
        Py_ssize_t at = next, end = places;
        if (places >= 16) {
            Lanes firsts, lasts;
            uint64_t hits[2];
            at = next < places - 16 ? next : places - 16, end = at + 16;
            memcpy(&firsts, piece.at + at, 16), memcpy(&lasts, piece.at + at + bytes - 1, 16);
            firsts = (Lanes)((firsts == text[0]) & (lasts == text[bytes - 1]));
            memcpy(hits, &firsts, 16);
            if (!(hits[0] | hits[1])) continue;
        }
        for (; at < end; at++)
            if (piece.at[at] == text[0] && !memcmp(piece.at + at, text, (size_t)bytes)) return true;
    }
    return false;
}

PyObject *kernel_find_text(PyObject *module, PyObject *args) {
    PyObject *parts[3];
    Spans pieces = {0};
    const char *text;
    Py_ssize_t bytes;
    (void)module;
    if (!PyArg_ParseTuple(args, "OOOy#:find_text", &parts[0], &parts[1], &parts[2], &text, &bytes)) return NULL;
    Py_ssize_t rows = PyObject_Size(parts[1]);
    PyObject *flags = rows >= 0 && get_spans(parts, rows, &pieces) ? PyBytes_FromStringAndSize(NULL, rows) : NULL;
    char *to = flags ? PyBytes_AsString(flags) : NULL;
    for (Py_ssize_t row = 0; flags && row < rows; row++) {
        Cursor piece;
        if (find_piece(&pieces, row, &piece))
            to[row] = bytes && contains(piece, (const uint8_t *)text, bytes);
        else
            Py_CLEAR(flags);
    }
    release_spans(&pieces);
    return flags;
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
