/* The per-event arithmetic of sealing: content digests, the assignment of events to ticks, and the sums of leaves. */
#include "kernel.h"

/* SplitMix64's finalizer. */
static inline uint64_t mix(uint64_t state, int64_t number) {
    state ^= (uint64_t)number;
    state = (state ^ state >> 30) * 0xBF58476D1CE4E5B9u;
    state = (state ^ state >> 27) * 0x94D049BB133111EBu;
    return state ^ state >> 31;
}

/* The Python twin is `mix_numbers` in `store/runs/format.py`. */
PyObject *kernel_mix(PyObject *module, PyObject *args) {
    PyObject *arrays[2], *answer = NULL;
    Py_buffer states = {0}, numbers = {0};
    Py_ssize_t width;
    (void)module;
    if (!PyArg_ParseTuple(args, "OOn:mix", &arrays[0], &arrays[1], &width)) return NULL;
    if (width != 2 && width != 4 && width != 8) return PyErr_Format(PyExc_ValueError, "numbers of %zd bytes", width);
    Py_ssize_t rows = PyObject_Size(arrays[0]);
    if (rows >= 0 && get_array(arrays[0], &states, PyBUF_WRITABLE, rows, 8) &&
        get_array(arrays[1], &numbers, PyBUF_SIMPLE, rows, width)) {
        uint64_t *state = states.buf;
        const void *from = numbers.buf;
        if (width == 2)
            for (Py_ssize_t i = 0; i < rows; i++) state[i] = mix(state[i], ((const int16_t *)from)[i]);
        else if (width == 4)
            for (Py_ssize_t i = 0; i < rows; i++) state[i] = mix(state[i], ((const int32_t *)from)[i]);
        else
            for (Py_ssize_t i = 0; i < rows; i++) state[i] = mix(state[i], ((const int64_t *)from)[i]);
        answer = Py_NewRef(Py_None);
    }
    PyBuffer_Release(&numbers);
    PyBuffer_Release(&states);
    return answer;
}

/* Count the leading items of a sorted array that are below `value`, or with `or_equal` at most `value`. Neighbouring
 * events mostly have the same result, so `guess`, which is in [0, count], is tried first. */
static inline Py_ssize_t count_below(const int64_t *items, Py_ssize_t stride, Py_ssize_t count, int64_t value,
                                     bool or_equal, Py_ssize_t guess) {
#define IS_BELOW(at) (or_equal ? items[(at) * stride] <= value : items[(at) * stride] < value)
    if ((guess == 0 || IS_BELOW(guess - 1)) && (guess == count || !IS_BELOW(guess))) return guess;
    Py_ssize_t low = 0, high = count;
    while (low < high) {
        Py_ssize_t middle = low + (high - low) / 2;
        if (IS_BELOW(middle))
            low = middle + 1;
        else
            high = middle;
    }
    return low;
#undef IS_BELOW
}

enum { WATERMARKS, CUTS, TIMESTAMPS, PARTITIONS, OFFSETS, TICKS, IS_LATE, ARRAY_COUNT };

/* Row 0 of the watermarks and cuts is the tick before the table. Return false with an exception set on failure. */
static bool classify_rows(const Py_buffer *arrays, Py_ssize_t tick_count, Py_ssize_t width, Py_ssize_t rows) {
    const int64_t *watermarks = arrays[WATERMARKS].buf, *cuts = arrays[CUTS].buf;
    const int64_t *timestamps = arrays[TIMESTAMPS].buf, *offsets = arrays[OFFSETS].buf;
    const int32_t *partitions = arrays[PARTITIONS].buf;
    int64_t *ticks = arrays[TICKS].buf;
    uint8_t *is_late = arrays[IS_LATE].buf;
    Py_ssize_t by_time = 0, by_offset = 0;
    for (Py_ssize_t row = 0; row < rows; row++) {
        int64_t timestamp = timestamps[row], offset = offsets[row];
        Py_ssize_t partition = partitions[row];
        if (partition < 0 || partition >= width) {
            PyErr_Format(PyExc_ValueError, "row %zd has partition %zd of %zd", row, partition, width);
            return false;
        }
        by_time = count_below(watermarks + 1, 1, tick_count, timestamp, false, by_time);
        if (tick_count) by_offset = count_below(cuts + width + partition, width, tick_count, offset, true, by_offset);
        bool was_below = timestamp <= watermarks[0];
        is_late[row] = by_time < by_offset || was_below;
        ticks[row] = was_below && offset < cuts[partition] ? -1 : by_time > by_offset ? by_time : by_offset;
    }
    return true;
}

/* The Python twin is `TickTable.classify` in `store/index/tick_emission.py`. */
PyObject *kernel_classify(PyObject *module, PyObject *args) {
    PyObject *objects[ARRAY_COUNT], *answer = NULL;
    Py_buffer arrays[ARRAY_COUNT] = {0};
    Py_ssize_t width;
    (void)module;
    if (!PyArg_ParseTuple(args, "OOnOOOOO:classify", &objects[WATERMARKS], &objects[CUTS], &width, &objects[TIMESTAMPS],
                          &objects[PARTITIONS], &objects[OFFSETS], &objects[TICKS], &objects[IS_LATE]))
        return NULL;
    Py_ssize_t height = PyObject_Size(objects[WATERMARKS]), rows = height < 0 ? -1 : PyObject_Size(objects[TIMESTAMPS]);
    if (rows < 0) return NULL;
    if (height < 1 || width < 0 || width > PY_SSIZE_T_MAX / height)
        return PyErr_Format(PyExc_ValueError, "a table of %zd ticks and %zd partitions", height, width);
    bool is_valid = true;
    for (int i = 0; is_valid && i < ARRAY_COUNT; i++) {
        Py_ssize_t count = i == WATERMARKS ? height : i == CUTS ? height * width : rows;
        Py_ssize_t item_bytes = i == PARTITIONS ? 4 : i == IS_LATE ? 1 : 8;
        is_valid = get_array(objects[i], &arrays[i], i >= TICKS ? PyBUF_WRITABLE : PyBUF_SIMPLE, count, item_bytes);
    }
    if (is_valid && classify_rows(arrays, height - 1, width, rows)) answer = Py_NewRef(Py_None);
    for (int i = 0; i < ARRAY_COUNT; i++) PyBuffer_Release(&arrays[i]);
    return answer;
}

/* Sum doubles in exactly the order of numpy's `sum`: pairwise, down to blocks that have eight accumulators. */
double sum_pairwise(const double *at, Py_ssize_t count) {
    if (count > 128) {
        Py_ssize_t half = count / 2 - count / 2 % 8;
        return sum_pairwise(at, half) + sum_pairwise(at + half, count - half);
    }
    double sum = 0, r[8];
    Py_ssize_t i = 0;
    if (count >= 8) {
        memcpy(r, at, sizeof r);
        for (i = 8; i < count - count % 8; i += 8)
            for (int j = 0; j < 8; j++) r[j] += at[i + j];
        sum = ((r[0] + r[1]) + (r[2] + r[3])) + ((r[4] + r[5]) + (r[6] + r[7]));
    }
    for (; i < count; i++) sum += at[i];
    return sum;
}

/* Run files store the result, so it must equal that of the Python twin, `_sum_tree` in `store/model/summaries.py`, bit
 * for bit. Each level of the tree overwrites the previous one in `totals`. */
PyObject *kernel_sum_tree(PyObject *module, PyObject *array) {
    PyObject *answer = NULL;
    Py_buffer values = {0};
    double *totals = NULL, error = 0;
    (void)module;
    Py_ssize_t count = PyObject_Size(array);
    if (count >= 0 && get_array(array, &values, PyBUF_SIMPLE, count, 8) && (totals = allocate(count + 1, 8))) {
        const double *from = values.buf;
        double *errors = totals + count / 2 + 1;
        for (; count > 1; from = totals) {
            Py_ssize_t half = count / 2;
            for (Py_ssize_t i = 0; i < half; i++) {
                double left = from[i], right = from[half + i], total = left + right, part = total - left;
                errors[i] = (left - (total - part)) + (right - part);
                totals[i] = total;
            }
            error += sum_pairwise(errors, half);
            if (count % 2) totals[half] = from[count - 1];
            count -= half;
        }
        answer = Py_BuildValue("dd", count ? *from : 0.0, error);
    }
    PyMem_Free(totals);
    PyBuffer_Release(&values);
    return answer;
}
