/* Aggregates the segments of a column. The Python twin is `store/model/segment_sums.py`. */
#include "kernel.h"

/* The aggregates of a segment: sum, rounding error, sum of squares, minimum and maximum. */
typedef struct {
    double sum, rest, squares, least, greatest;
} DoubleSums;

typedef struct {
    int64_t high, low;
    double squares;
    int64_t least, greatest;
} LongSums;

/* Return `a + b` rounded, with the rounding error going to `rest` (Knuth's two-sum). */
static inline double add_exactly(double a, double b, double *rest) {
    double sum = a + b, part = sum - a;
    *rest += (a - (sum - part)) + (b - part);
    return sum;
}

static DoubleSums sum_doubles(const double *at, const double *end) {
    DoubleSums found = {0, 0, 0, *at, *at};
    for (; at < end; at++) {
        found.sum = add_exactly(found.sum, *at, &found.rest);
        found.squares += *at * *at;
        found.least = *at < found.least ? *at : found.least;
        found.greatest = *at > found.greatest ? *at : found.greatest;
    }
    double rest = 0;
    if (isfinite(found.sum) && isfinite(found.rest)) found.sum = add_exactly(found.sum, found.rest, &rest);
    found.rest = rest;
    return found;
}

/* The sum is high * 2^32 + low: neither half overflows below 2^31 values. */
static LongSums sum_longs(const int64_t *at, const int64_t *end) {
    LongSums found = {0, 0, 0, *at, *at};
    for (; at < end; at++) {
        found.high += *at >> 32, found.low += *at & UINT32_MAX;
        found.squares += (double)*at * (double)*at;
        found.least = *at < found.least ? *at : found.least;
        found.greatest = *at > found.greatest ? *at : found.greatest;
    }
    return found;
}

/* Aggregate each segment. Return false with an exception set if one is empty or out of bounds. */
static bool sum_segments(const Py_buffer *values, bool is_double, const Py_buffer *starts, void *sums) {
    const int64_t *first = starts->buf;
    Py_ssize_t count = values->len / 8, segments = starts->len / 8;
    for (Py_ssize_t i = 0; i < segments; i++) {
        int64_t end = i + 1 < segments ? first[i + 1] : count;
        if (first[i] < 0 || first[i] >= end || end > count) {
            PyErr_Format(PyExc_ValueError, "segment %zd is empty, or not within %zd values", i, count);
            return false;
        }
        if (is_double)
            ((DoubleSums *)sums)[i] = sum_doubles((double *)values->buf + first[i], (double *)values->buf + end);
        else
            ((LongSums *)sums)[i] = sum_longs((int64_t *)values->buf + first[i], (int64_t *)values->buf + end);
    }
    return true;
}

PyObject *kernel_sum_up(PyObject *module, PyObject *args) {
    Py_buffer values = {0}, starts = {0}, sums = {0};
    PyObject *arrays[3], *answer = NULL;
    int is_double;
    (void)module;
    if (!PyArg_ParseTuple(args, "OpOO:sum_up", &arrays[0], &is_double, &arrays[1], &arrays[2])) return NULL;
    Py_ssize_t count = PyObject_Size(arrays[0]), segments = PyObject_Size(arrays[1]);
    if (count >= 0 && segments >= 0 && get_array(arrays[0], &values, PyBUF_SIMPLE, count, 8) &&
        get_array(arrays[1], &starts, PyBUF_SIMPLE, segments, 8) &&
        get_array(arrays[2], &sums, PyBUF_WRITABLE, segments * (Py_ssize_t)(sizeof(DoubleSums) / 8), 8) &&
        sum_segments(&values, is_double, &starts, sums.buf))
        answer = Py_NewRef(Py_None);
    PyBuffer_Release(&sums);
    PyBuffer_Release(&starts);
    PyBuffer_Release(&values);
    return answer;
}

static PyObject *build_doubles(DoubleSums sums) {
    return Py_BuildValue("ddddd", sums.sum, sums.rest, sums.squares, sums.least, sums.greatest);
}

static PyObject *build_longs(LongSums sums) {
    return Py_BuildValue("LLdLL", (long long)sums.high, (long long)sums.low, sums.squares, (long long)sums.least,
                         (long long)sums.greatest);
}

PyObject *kernel_sum_column(PyObject *module, PyObject *args) {
    PyObject *array, *result = NULL;
    Py_buffer values = {0};
    int is_double;
    (void)module;
    if (!PyArg_ParseTuple(args, "Op:sum_column", &array, &is_double)) return NULL;
    Py_ssize_t count = PyObject_Size(array);
    if (!count) return PyErr_Format(PyExc_ValueError, "the column is empty");
    if (count > 0 && get_array(array, &values, PyBUF_SIMPLE, count, 8))
        result = is_double ? build_doubles(sum_doubles(values.buf, (double *)values.buf + count))
                           : build_longs(sum_longs(values.buf, (int64_t *)values.buf + count));
    PyBuffer_Release(&values);
    return result;
}

/* A row of `store.index.leaves.row_dtype`. */
typedef struct {
    int64_t count;
    union {
        DoubleSums doubles;
        LongSums longs;
    };
    int64_t edges[6];
} Leaf;

/* Merge the leaves that have values, in the twin's order of additions. `scratch` has room for three doubles a leaf. */
static PyObject *merge_leaves(const Leaf *leaves, Py_ssize_t size, bool is_double, double *scratch) {
    double *sums = scratch, *rests = sums + size, *squares = rests + size;
    Py_ssize_t used = 0, first = 0, last = 0;
    uint64_t count = 0, high = 0, low = 0;
    Leaf merged = {0};
    for (Py_ssize_t i = 0; i < size; i++) {
        const Leaf *leaf = &leaves[i];
        if (!leaf->count) continue;
        if (!used) first = i, merged = *leaf;
        last = i, count += (uint64_t)leaf->count;
        if (is_double) {
            DoubleSums own = leaf->doubles;
            sums[used] = own.sum, rests[used] = own.rest;
            if (own.least < merged.doubles.least || isnan(own.least)) merged.doubles.least = own.least;
            if (own.greatest > merged.doubles.greatest || isnan(own.greatest)) merged.doubles.greatest = own.greatest;
        } else {
            LongSums own = leaf->longs;
            high += (uint64_t)own.high, low += (uint64_t)own.low;
            if (own.least < merged.longs.least) merged.longs.least = own.least;
            if (own.greatest > merged.longs.greatest) merged.longs.greatest = own.greatest;
        }
        squares[used++] = is_double ? leaf->doubles.squares : leaf->longs.squares;
    }
    if (!used) return Py_NewRef(Py_None);
    if (is_double) {
        DoubleSums total = sum_doubles(sums, sums + used);
        merged.doubles.sum = total.sum, merged.doubles.squares = sum_pairwise(squares, used);
        merged.doubles.rest = isfinite(total.sum) ? total.rest + sum_pairwise(rests, used) : total.rest;
    } else {
        merged.longs.high = (int64_t)high, merged.longs.low = (int64_t)low;
        merged.longs.squares = sum_pairwise(squares, used);
    }
    PyObject *totals = is_double ? build_doubles(merged.doubles) : build_longs(merged.longs);
    return totals ? Py_BuildValue("LnnN", (long long)count, first, last, totals) : NULL;
}

PyObject *kernel_sum_leaves(PyObject *module, PyObject *args) {
    PyObject *array, *result = NULL;
    Py_buffer leaves = {0};
    double *scratch = NULL;
    int is_double;
    (void)module;
    if (!PyArg_ParseTuple(args, "Op:sum_leaves", &array, &is_double)) return NULL;
    Py_ssize_t size = PyObject_Size(array);
    if (size >= 0 && get_array(array, &leaves, PyBUF_SIMPLE, size * (Py_ssize_t)(sizeof(Leaf) / 8), 8) &&
        (scratch = allocate(size, 3 * sizeof *scratch)))
        result = merge_leaves(leaves.buf, size, is_double, scratch);
    PyMem_Free(scratch);
    PyBuffer_Release(&leaves);
    return result;
}
