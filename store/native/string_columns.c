/* Expands dictionary codes to Arrow's string layout. The Python twin is in `store/query/column_arrays.py`. */
#include "kernel.h"

/* Write each row's end offset and the address of its UTF-8 text. Return false with an exception set on failure. */
static bool measure_strings(PyObject *strings, const int32_t *codes, const uint8_t *is_null, Py_ssize_t count,
                            const char **texts, int32_t *offsets) {
    Py_ssize_t total = 0;
    offsets[0] = 0;
    for (Py_ssize_t row = 0; row < count; row++) {
        if (!is_null || !is_null[row]) {
            Py_ssize_t length;
            PyObject *string = PyList_GetItem(strings, codes[row]);
            if (!string || !(texts[row] = PyUnicode_AsUTF8AndSize(string, &length))) return false;
            if (length > INT32_MAX - total) {
                PyErr_SetString(PyExc_OverflowError, "the strings of one column have more than 2 GiB");
                return false;
            }
            total += length;
        }
        offsets[row + 1] = (int32_t)total;
    }
    return true;
}

/* No Python code runs between measuring and copying, so the list keeps its strings, and they keep their texts. */
PyObject *kernel_expand_strings(PyObject *module, PyObject *args) {
    PyObject *strings, *arrays[3], *data = NULL;
    Py_buffer codes = {0}, is_null = {0}, offsets = {0};
    const char **texts = NULL;
    (void)module;
    if (!PyArg_ParseTuple(args, "O!OOO:expand_strings", &PyList_Type, &strings, &arrays[0], &arrays[1], &arrays[2]))
        return NULL;
    Py_ssize_t count = PyObject_Size(arrays[0]);
    if (count >= 0 && get_array(arrays[0], &codes, PyBUF_SIMPLE, count, 4) &&
        (arrays[1] == Py_None || get_array(arrays[1], &is_null, PyBUF_SIMPLE, count, 1)) &&
        get_array(arrays[2], &offsets, PyBUF_WRITABLE, count + 1, 4) && (texts = allocate(count, sizeof *texts)) &&
        measure_strings(strings, codes.buf, is_null.buf, count, texts, offsets.buf)) {
        const int32_t *at = offsets.buf;
        if ((data = PyBytes_FromStringAndSize(NULL, at[count]))) {
            char *to = PyBytes_AsString(data);
            for (Py_ssize_t row = 0; row < count; row++)
                if (texts[row]) memcpy(to + at[row], texts[row], (size_t)(at[row + 1] - at[row]));
        }
    }
    PyMem_Free(texts);
    PyBuffer_Release(&offsets);
    PyBuffer_Release(&is_null);
    PyBuffer_Release(&codes);
    return data;
}
