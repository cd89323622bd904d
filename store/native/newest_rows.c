/* Finds the rows of a block that may be the newest of their key. The Python twin is in `store/model/newest_rows.py`. */
#include "kernel.h"

/* An entry of a hash table with linear probing. `stamp` is the last call that met the key, or 0 in an empty slot. */
typedef struct {
    int64_t key, newest_ms, stamp;
} Slot;

typedef struct {
    const int64_t *times;
    const void *keys;
    const uint8_t *is_null, *mask;
    Slot *slots; /* 2^bits slots, and one more for the null key */
    int64_t *rows;
    int bits;
    uint64_t seed;
    int64_t stamp;
    Py_ssize_t start, end, room, keys_max;
} Search;

enum { BITS_MAX = 40, NO_ROOM = -1 };

static inline int64_t get_key(const void *keys, bool is_wide, Py_ssize_t row) {
    return is_wide ? ((const int64_t *)keys)[row] : ((const int32_t *)keys)[row];
}

/* Fibonacci hashing spreads consecutive dictionary codes almost without collisions. */
static inline uint64_t hash_key(const Search *search, int64_t key) {
    return (((uint64_t)key ^ search->seed) * 0x9E3779B97F4A7C15u) >> (64 - search->bits);
}

/* Go back from `row` while keys are in their first slot with a time after `last_ms`, as nearly all are in a long scan.
 * Return the row at which that ends. */
static inline Py_ssize_t skip_rows(const Search *search, bool is_wide, Py_ssize_t row, int64_t last_ms) {
    for (; row >= search->start; row--) {
        int64_t key = get_key(search->keys, is_wide, row);
        const Slot *slot = &search->slots[hash_key(search, key)];
        if (slot->key != key || slot->newest_ms <= last_ms || !slot->stamp) break;
    }
    return row;
}

/* Write the rows in descending order and return their number. */
static Py_ssize_t search_rows(Search *search, bool is_wide) {
    const uint64_t last = ((uint64_t)1 << search->bits) - 1;
    const int64_t last_ms = search->start < search->end ? search->times[search->end - 1] : 0;
    const uint8_t *mask = search->mask, *is_null = search->is_null;
    Py_ssize_t count = 0;
    for (Py_ssize_t row = search->end - 1; row >= search->start && count < search->keys_max; row--) {
        if (!is_null) row = is_wide ? skip_rows(search, true, row, last_ms) : skip_rows(search, false, row, last_ms);
        if (row < search->start || (mask && !mask[row])) continue;
        int64_t key = get_key(search->keys, is_wide, row);
        Slot *slot = &search->slots[last + 1];
        if (!is_null || !is_null[row]) {
            uint64_t first = hash_key(search, key), at = first;
            while (slot = &search->slots[at], slot->key != key && slot->stamp)
                if ((at = (at + 1) & last) == first) return NO_ROOM;
        }
        if (!slot->stamp) {
            if (search->room-- <= 0) return NO_ROOM;
        } else if (slot->stamp == search->stamp || search->times[row] < slot->newest_ms)
            continue;
        *slot = (Slot){key, search->times[row], search->stamp};
        search->rows[count++] = row;
    }
    return count;
}

static bool get_flags(PyObject *object, Py_buffer *view, Py_ssize_t count) {
    return object == Py_None || get_array(object, view, PyBUF_SIMPLE, count, 1);
}

PyObject *kernel_newest_rows(PyObject *module, PyObject *args) {
    enum { TIMES, KEYS, IS_NULL, MASK, SLOTS, ROWS, ARRAYS };
    PyObject *arrays[ARRAYS], *result = NULL;
    Py_buffer views[ARRAYS] = {{0}};
    Search search = {.keys_max = PY_SSIZE_T_MAX};
    int is_wide;
    long long stamp;
    unsigned long long seed;
    (void)module;
    if (!PyArg_ParseTuple(args, "OOpOOnnOiKLnO|n:newest_rows", &arrays[TIMES], &arrays[KEYS], &is_wide,
                          &arrays[IS_NULL], &arrays[MASK], &search.start, &search.end, &arrays[SLOTS], &search.bits,
                          &seed, &stamp, &search.room, &arrays[ROWS], &search.keys_max))
        return NULL;
    Py_ssize_t count = PyObject_Size(arrays[TIMES]);
    if (count < 0) return NULL;
    if (search.start < 0 || search.start > search.end || search.end > count || search.bits < 1 ||
        search.bits > BITS_MAX || stamp < 1 || search.room < 0)
        return PyErr_Format(PyExc_ValueError, "invalid search: rows %zd to %zd of %zd, %d bits, stamp %lld, room %zd",
                            search.start, search.end, count, search.bits, stamp, search.room);
    Py_ssize_t words = (((Py_ssize_t)1 << search.bits) + 1) * (Py_ssize_t)(sizeof(Slot) / 8);
    if (get_array(arrays[TIMES], &views[TIMES], PyBUF_SIMPLE, count, 8) &&
        get_array(arrays[KEYS], &views[KEYS], PyBUF_SIMPLE, count, is_wide ? 8 : 4) &&
        get_flags(arrays[IS_NULL], &views[IS_NULL], count) && get_flags(arrays[MASK], &views[MASK], count) &&
        get_array(arrays[SLOTS], &views[SLOTS], PyBUF_WRITABLE, words, 8) &&
        get_array(arrays[ROWS], &views[ROWS], PyBUF_WRITABLE, search.end - search.start, 8)) {
        search.times = views[TIMES].buf, search.keys = views[KEYS].buf;
        search.is_null = views[IS_NULL].buf, search.mask = views[MASK].buf;
        search.slots = views[SLOTS].buf, search.rows = views[ROWS].buf;
        search.seed = seed, search.stamp = stamp;
        PyThreadState *thread = views[ROWS].len > TURN_BYTES ? PyEval_SaveThread() : NULL;
        Py_ssize_t found = search_rows(&search, is_wide);
        if (thread) PyEval_RestoreThread(thread);
        result = Py_BuildValue("nn", found, search.room);
    }
    for (int i = 0; i < ARRAYS; i++) PyBuffer_Release(&views[i]);
    return result;
}

/* A row of `LatestEvents.table`. */
typedef struct {
    int64_t time_ms, partition, offset, block, row;
} Event;

enum { EVENT_WORDS = sizeof(Event) / 8 };

/* Get an array of `count` indexes, each of which must be below `end`. */
static bool get_indexes(PyObject *object, Py_buffer *view, Py_ssize_t count, Py_ssize_t end) {
    if (!get_strided(object, view, count, 8)) return false;
    for (Py_ssize_t i = 0; i < count; i++)
        if ((uint64_t)read_integer(view, i) >= (uint64_t)end)
            return PyErr_Format(PyExc_ValueError, "index %zd is not in the range from 0 to %zd", i, end), false;
    return true;
}

/* Get the table of events and some of its groups. Return the number of those, or -1 with an exception set. */
static Py_ssize_t get_groups(PyObject *table, Py_buffer *table_view, PyObject *groups, Py_buffer *groups_view) {
    Py_ssize_t size = PyObject_Size(table), count = size < 0 ? -1 : PyObject_Size(groups);
    bool is_valid = count >= 0 && get_array(table, table_view, PyBUF_WRITABLE, size * EVENT_WORDS, 8) &&
                    get_indexes(groups, groups_view, count, size);
    return is_valid ? count : -1;
}

static inline bool is_later(const Event *event, const Event *known) {
    if (event->time_ms != known->time_ms) return event->time_ms > known->time_ms;
    return event->partition != known->partition ? event->partition > known->partition : event->offset > known->offset;
}

PyObject *kernel_keep_latest(PyObject *module, PyObject *args) {
    enum { TABLE, GROUPS, ROWS, TIMES, PARTITIONS, OFFSETS, ARRAYS };
    PyObject *arrays[ARRAYS], *result = NULL;
    Py_buffer views[ARRAYS] = {{0}};
    Py_ssize_t block, length, kept = 0, added = 0;
    (void)module;
    if (!PyArg_ParseTuple(args, "OOOOOOn:keep_latest", &arrays[TABLE], &arrays[GROUPS], &arrays[ROWS], &arrays[TIMES],
                          &arrays[PARTITIONS], &arrays[OFFSETS], &block))
        return NULL;
    Py_ssize_t count = get_groups(arrays[TABLE], &views[TABLE], arrays[GROUPS], &views[GROUPS]);
    if (count >= 0 && (length = PyObject_Size(arrays[TIMES])) >= 0 &&
        get_indexes(arrays[ROWS], &views[ROWS], count, length) &&
        get_strided(arrays[TIMES], &views[TIMES], length, 8) &&
        get_strided(arrays[PARTITIONS], &views[PARTITIONS], length, 4) &&
        get_strided(arrays[OFFSETS], &views[OFFSETS], length, 8)) {
        for (Py_ssize_t i = 0; i < count; i++) {
            int64_t row = read_integer(&views[ROWS], i);
            Event *known = (Event *)views[TABLE].buf + read_integer(&views[GROUPS], i);
            Event event = {read_integer(&views[TIMES], row), read_integer(&views[PARTITIONS], row),
                           read_integer(&views[OFFSETS], row), block, row};
            if (!is_later(&event, known)) continue;
            kept++, added += known->block < 0;
            *known = event;
        }
        result = Py_BuildValue("nn", kept, added);
    }
    for (int i = 0; i < ARRAYS; i++) PyBuffer_Release(&views[i]);
    return result;
}

PyObject *kernel_find_oldest(PyObject *module, PyObject *args) {
    PyObject *table, *groups;
    Py_buffer events = {0}, numbers = {0};
    long long oldest_ms;
    (void)module;
    if (!PyArg_ParseTuple(args, "OOL:find_oldest", &table, &groups, &oldest_ms)) return NULL;
    Py_ssize_t count = get_groups(table, &events, groups, &numbers);
    for (Py_ssize_t i = 0; i < count; i++) {
        int64_t time_ms = ((const Event *)events.buf)[read_integer(&numbers, i)].time_ms;
        if (time_ms < oldest_ms) oldest_ms = time_ms;
    }
    PyBuffer_Release(&numbers);
    PyBuffer_Release(&events);
    return count < 0 ? NULL : PyLong_FromLongLong(oldest_ms);
}
