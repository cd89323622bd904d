/* Merges selected rows of sorted blocks into new columns. The Python twin is in `store/model/merged_rows.py`. */
#include "kernel.h"

enum { TIME, PARTITION, OFFSET, KEYS };

/* The selected rows of a block: [start, end), or the entries of `rows` at these indexes. */
typedef struct {
    PyObject *columns;
    Py_buffer rows, keys[KEYS];
    Py_ssize_t start, end, taken;
    int64_t next_key[KEYS]; /* complemented in a descending merge, so that the least key is always next */
} Part;

typedef struct {
    Part *parts, **heap;
    Py_ssize_t part_count, count;
    Py_ssize_t *targets; /* for each part in turn, the output row of each of its selected rows that is taken */
    Py_ssize_t *firsts;  /* the index in `targets` at which each part begins */
    int descending;
} Merge;

/* Return the block's row that is number `rank` of a part in the order of the merge. */
static inline int64_t get_row(const Part *part, Py_ssize_t rank, bool descending) {
    Py_ssize_t at = descending ? part->end - 1 - rank : part->start + rank;
    return part->rows.obj ? ((const int64_t *)part->rows.buf)[at] : at;
}

static void load_key(Part *part, bool descending) {
    int64_t row = get_row(part, part->taken, descending);
    for (int i = 0; i < KEYS; i++) part->next_key[i] = read_integer(&part->keys[i], row) ^ -(int64_t)descending;
}

static inline bool precedes(const Part *left, const Part *right) {
    int i = 0;
    while (i < OFFSET && left->next_key[i] == right->next_key[i]) i++;
    return left->next_key[i] < right->next_key[i];
}

static void sift_down(Part **heap, Py_ssize_t size, Py_ssize_t at) {
    Part *moved = heap[at];
    for (Py_ssize_t child; (child = 2 * at + 1) < size; at = child) {
        child += child + 1 < size && precedes(heap[child + 1], heap[child]);
        if (!precedes(heap[child], moved)) break;
        heap[at] = heap[child];
    }
    heap[at] = moved;
}

static void find_targets(Merge *merge) {
    Py_ssize_t size = merge->part_count;
    for (Py_ssize_t i = 0; i < size; i++) load_key(merge->heap[i] = &merge->parts[i], merge->descending);
    for (Py_ssize_t i = size / 2; i-- > 0;) sift_down(merge->heap, size, i);
    for (Py_ssize_t target = 0; target < merge->count; target++) {
        Part *part = merge->heap[0];
        merge->targets[merge->firsts[part - merge->parts] + part->taken++] = target;
        if (part->taken < part->end - part->start)
            load_key(part, merge->descending);
        else
            merge->heap[0] = merge->heap[--size];
        sift_down(merge->heap, size, 0);
    }
}

/* Read and validate a part. Return false with an exception set if it is invalid. */
static bool get_part(PyObject *item, Py_ssize_t column_count, Part *part) {
    PyObject *rows;
    if (!PyTuple_Check(item)) return PyErr_SetString(PyExc_TypeError, "a part must be a tuple"), false;
    if (!PyArg_ParseTuple(item, "OnnO!", &rows, &part->start, &part->end, &PyTuple_Type, &part->columns)) return false;
    if (PyTuple_Size(part->columns) != column_count || part->start < 0 || part->start >= part->end)
        return PyErr_SetString(PyExc_ValueError, "a part has no rows, or the wrong number of columns"), false;
    Py_ssize_t length = PyObject_Size(PyTuple_GetItem(part->columns, TIME));
    if (length < 0 || (rows != Py_None && !get_array(rows, &part->rows, PyBUF_SIMPLE, part->end, 8))) return false;
    for (int i = 0; i < KEYS; i++)
        if (!get_strided(PyTuple_GetItem(part->columns, i), &part->keys[i], length, i == PARTITION ? 4 : 8))
            return false;
    for (Py_ssize_t rank = 0; rank < part->end - part->start; rank++)
        if ((uint64_t)get_row(part, rank, false) >= (uint64_t)length)
            return PyErr_Format(PyExc_ValueError, "a selected row is not among %zd rows", length), false;
    return true;
}

/* Copy the taken rows of one column of a part. An integer stands for a column with that value in every row. */
static bool copy_rows(const Merge *merge, Py_ssize_t number, Py_ssize_t column, const Py_buffer *output) {
    const Part *part = &merge->parts[number];
    PyObject *values = PyTuple_GetItem(part->columns, column);
    const Py_ssize_t size = output->itemsize, *targets = merge->targets + merge->firsts[number];
    Py_buffer view = {0};
    bool is_constant = PyLong_Check(values);
    int64_t value = is_constant ? PyLong_AsLongLong(values) : 0;
    bool is_valid = is_constant ? !PyErr_Occurred() : get_strided(values, &view, part->keys[TIME].shape[0], size);
    for (Py_ssize_t rank = 0; is_valid && rank < part->taken; rank++) {
        if (!is_constant) value = read_integer(&view, get_row(part, rank, merge->descending));
        if (size == 8)
            ((int64_t *)output->buf)[targets[rank]] = value;
        else if (size == 4)
            ((int32_t *)output->buf)[targets[rank]] = (int32_t)value;
        else
            ((int8_t *)output->buf)[targets[rank]] = (int8_t)value;
    }
    PyBuffer_Release(&view);
    return is_valid;
}

static bool fill_output(const Merge *merge, Py_ssize_t column, PyObject *array) {
    Py_buffer view;
    if (PyObject_GetBuffer(array, &view, PyBUF_WRITABLE | PyBUF_ND)) return false;
    Py_ssize_t size = view.itemsize;
    bool is_valid = (size == 1 || size == 4 || size == 8) && view.len == merge->count * size &&
                    (uintptr_t)view.buf % (size_t)size == 0;
    if (!is_valid) PyErr_Format(PyExc_ValueError, "output %zd is not an array of %zd items", column, merge->count);
    for (Py_ssize_t i = 0; is_valid && i < merge->part_count; i++) is_valid = copy_rows(merge, i, column, &view);
    PyBuffer_Release(&view);
    return is_valid;
}

static bool merge_parts(Merge *merge, PyObject *parts, PyObject *outputs) {
    Py_ssize_t total = 0, column_count = PyTuple_Size(outputs);
    for (Py_ssize_t i = 0; i < merge->part_count; i++) {
        if (!get_part(PyTuple_GetItem(parts, i), column_count, &merge->parts[i])) return false;
        merge->firsts[i] = total;
        total += merge->parts[i].end - merge->parts[i].start;
    }
    if (merge->count > total)
        return PyErr_Format(PyExc_ValueError, "%zd rows are wanted, but %zd selected", merge->count, total), false;
    if (!(merge->targets = allocate(total, sizeof *merge->targets))) return false;
    PyThreadState *thread = merge->count > TURN_BYTES / 8 ? PyEval_SaveThread() : NULL;
    find_targets(merge);
    if (thread) PyEval_RestoreThread(thread);
    for (Py_ssize_t column = 0, copied = 0; column < column_count; column++) {
        if (!fill_output(merge, column, PyTuple_GetItem(outputs, column))) return false;
        /* Let other threads run between the columns of a large result. */
        if ((copied += merge->count) > TURN_BYTES) copied = 0, PyEval_RestoreThread(PyEval_SaveThread());
    }
    return true;
}

PyObject *kernel_merge_rows(PyObject *module, PyObject *args) {
    PyObject *parts, *outputs, *result = NULL;
    Merge merge = {0};
    (void)module;
    if (!PyArg_ParseTuple(args, "O!pO!:merge_rows", &PyTuple_Type, &parts, &merge.descending, &PyTuple_Type, &outputs))
        return NULL;
    if (PyTuple_Size(outputs) < KEYS) return PyErr_Format(PyExc_ValueError, "the %d key columns are required", KEYS);
    if ((merge.count = PyObject_Size(PyTuple_GetItem(outputs, TIME))) < 0) return NULL;
    Py_ssize_t count = merge.part_count = PyTuple_Size(parts);
    if ((merge.parts = allocate(count, sizeof(Part))) && (merge.heap = allocate(count, sizeof(Part *))) &&
        (merge.firsts = allocate(count, sizeof(Py_ssize_t))) && merge_parts(&merge, parts, outputs))
        result = Py_NewRef(Py_None);
    for (Py_ssize_t i = 0; merge.parts && i < count; i++) {
        PyBuffer_Release(&merge.parts[i].rows);
        for (int key = 0; key < KEYS; key++) PyBuffer_Release(&merge.parts[i].keys[key]);
    }
    PyMem_Free(merge.targets);
    PyMem_Free(merge.firsts);
    PyMem_Free(merge.heap);
    PyMem_Free(merge.parts);
    return result;
}
