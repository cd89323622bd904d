/* Folds blocks of events into filtered, grouped window aggregates. The Python twin is `store/aggregation/fold.py`.
 *
 * Binary search clips each block to the time range and cuts it at window edges. The rows of a window are processed in
 * chunks that fit the L1 cache: select the rows of the mask, find the group of each, and run one loop per accumulator.
 *
 * The caller owns all state, as arrays with one row per group. When they are full, the call returns its position, and
 * the caller enlarges them and continues from there.
 */
#include "accumulators.h"

#include <stdlib.h>

/* A chunk has at most CHUNK_ROWS selected rows, out of at most CHUNK_EXTENT consecutive ones. */
enum { CHUNK_EXTENT = 1 << 15, DENSE_CELLS_MAX = 1 << 18, TIES_MAX = 1 << 16, PREFETCHED_ROWS_MAX = 32 };
/* A call with fewer values than this takes about a millisecond at most, and keeps the GIL. */
enum { TURN_VALUES = 1 << 19 };
enum { NULLS, SUM, MINIMUM, MAXIMUM, FIRST, LAST, VARIANCE, ACCUMULATORS };
static const Py_ssize_t STATE_WORDS[ACCUMULATORS] = {1, 2, 1, 1, 3, 3, 4};

typedef enum { DONE, PAUSED, BAD_CODE, BAD_INDEX, NO_MEMORY } Status;

/* `store.aggregation.group_index.GroupIndex`: a hash table with linear probing. A slot holds a group number plus 1. */
typedef struct {
    int64_t *keys;
    int32_t *slots;
    Py_ssize_t width, capacity, count, slot_count;
    uint64_t seed;
} Index;

/* One column of one block. For a group column, `codes` translates dictionary codes, and `value_count` values from
 * `least` on have a place in the dense array. */
typedef struct {
    const void *values;
    const uint8_t *is_null;
    const int32_t *codes;
    Py_ssize_t item_bytes, code_count;
    int64_t least, value_count;
} Column;

typedef struct {
    const int64_t *timestamps;
    const uint8_t *mask;
    int32_t *numbers;
    Column *columns; /* The group columns, followed by the measured attributes. */
    Py_ssize_t rows;
    int64_t serial;
} Block;

typedef struct {
    void *states[ACCUMULATORS];
    int is_double;
} Attribute;

/* The first or last value of a group. `reference` is the block's serial number * 2^32 + the row, or 0 if empty. */
typedef struct {
    int64_t timestamp, reference, value;
} Edge;

/* An edge that was replaced by one from another block with the same timestamp. The caller decides between them. */
typedef struct {
    int64_t attribute, accumulator, group;
    Edge edge;
} Tie;

/* Rows of one block and window, counted from `start`. Without `rows` they are consecutive, and without `groups` they
 * all belong to `group`. */
typedef struct {
    Py_ssize_t start;
    const uint16_t *rows;
    const int32_t *groups;
    int32_t group;
    int count;
} Chunk;

/* A cell of the dense array in front of the hash table. It is valid while its stamp is the current one. */
typedef struct {
    uint32_t stamp;
    int32_t group;
} Cell;

typedef struct {
    Index index;
    int64_t *counts, *key;
    int64_t first_ms, last_ms, every_ms, origin_ms;
    const int64_t *starts;
    Py_ssize_t start_count, by_count, attribute_count, block_count, block, row;
    Attribute *attributes;
    Block *blocks;
    bool needs_rows, is_dense;
    Cell *cells;
    Py_ssize_t cell_count;
    uint32_t stamp;
    Tie *ties;
    Py_ssize_t tie_count, tie_capacity;
    Status status;
} Fold;

/* Groups */

/* Return the slot that holds a key, or the empty slot where it belongs, or NULL if the table is damaged. */
static inline int32_t *find_slot(const Index *index, const int64_t *key, int32_t *entry) {
    uint64_t hash = index->seed;
    for (Py_ssize_t i = 0; i < index->width; i++) {
        hash = (hash ^ (uint64_t)key[i]) * UINT64_C(0x9E3779B97F4A7C15);
        hash ^= hash >> 32;
    }
    hash = hash * UINT64_C(0xD6E8FEB86659FD93) >> 32;
    for (Py_ssize_t probes = 0; probes < index->slot_count; probes++, hash++) {
        int32_t *slot = &index->slots[hash & (uint64_t)(index->slot_count - 1)];
        if (!(*entry = *slot)) return slot;
        if (*entry < 0 || *entry > index->count) return NULL;
        const int64_t *other = index->keys + (*entry - 1) * index->width;
        Py_ssize_t same = 0;
        while (same < index->width && other[same] == key[same]) same++;
        if (same == index->width) return slot;
    }
    return NULL;
}

/* Return the number of a key's group, adding it if it is new, or -1 with `status` set. */
static inline int32_t find_group(Index *index, const int64_t *key, Status *status) {
    int32_t entry, *slot = find_slot(index, key, &entry);
    if (slot && entry) return entry - 1;
    if (!slot || index->count == index->capacity) return *status = slot ? PAUSED : BAD_INDEX, -1;
    memmove(index->keys + index->count * index->width, key, (size_t)index->width * sizeof *key);
    *slot = (int32_t)++index->count;
    return (int32_t)index->count - 1;
}

static inline int64_t read_value(const Column *column, Py_ssize_t row) {
    return column->item_bytes == 8   ? ((const int64_t *)column->values)[row]
           : column->item_bytes == 4 ? ((const int32_t *)column->values)[row]
                                     : ((const uint8_t *)column->values)[row] != 0;
}

static inline Py_ssize_t row_at(const Chunk *chunk, int i) { return chunk->start + (chunk->rows ? chunk->rows[i] : i); }

/* Return the group of a row in the current window, or -1 with the status set. */
static int32_t hash_row(Fold *fold, const Block *block, Py_ssize_t row) {
    for (Py_ssize_t i = 0; i < fold->by_count; i++) {
        const Column *column = &block->columns[i];
        bool is_present = !column->is_null || !column->is_null[row];
        int64_t value = is_present ? read_value(column, row) : 0;
        if (is_present && column->codes) {
            if (value < 0 || value >= column->code_count) return fold->status = BAD_CODE, -1;
            value = column->codes[value];
        }
        fold->key[1 + 2 * i] = is_present, fold->key[2 + 2 * i] = value;
    }
    return find_group(&fold->index, fold->key, &fold->status);
}

/* Set the range of values that a group column has in the dense array. It includes the previous block's range if it can,
 * so that the cells stay valid. Return false if the range is too large. */
static bool measure_column(Column *column, const Column *previous, Py_ssize_t start, Py_ssize_t end) {
    int64_t least = INT64_MAX, greatest = INT64_MIN;
    column->least = 0, column->value_count = column->codes ? column->code_count : 2;
    if (column->codes) return column->item_bytes == 4 && column->code_count < DENSE_CELLS_MAX;
    if (column->item_bytes == 1) return true;
    if (column->item_bytes == 8) find_range((const int64_t *)column->values + start, end - start, &least, &greatest);
    for (Py_ssize_t row = start; column->item_bytes == 4 && row < end; row++)
        least = lesser(least, read_value(column, row)), greatest = greater(greatest, read_value(column, row));
    if ((uint64_t)greatest - (uint64_t)least >= DENSE_CELLS_MAX) return false;
    if (previous && previous->value_count) {
        int64_t low = lesser(least, previous->least);
        int64_t high = greater(greatest, previous->least + (previous->value_count - 1));
        if ((uint64_t)high - (uint64_t)low < 2 * (uint64_t)(greatest - least) + 64) least = low, greatest = high;
    }
    column->least = least, column->value_count = greatest - least + 1;
    return true;
}

static void forget_cells(Fold *fold) {
    if (++fold->stamp) return;
    if (fold->cells) memset(fold->cells, 0, (size_t)fold->cell_count * sizeof(Cell));
    fold->stamp = 1;
}

/* Decide whether a block's groups are looked up in the dense array, which is indexed by the block's own codes. */
static void prepare_cells(Fold *fold, const Block *block, const Block *previous, Py_ssize_t end) {
    int64_t needed = 1;
    bool is_same = previous && fold->is_dense;
    for (Py_ssize_t i = 0; needed && i < fold->by_count; i++) {
        Column *column = &block->columns[i];
        const Column *before = previous && fold->is_dense ? &previous->columns[i] : NULL;
        needed = measure_column(column, before, fold->row, end) ? needed * (column->value_count + 1) : 0;
        if (needed > DENSE_CELLS_MAX) needed = 0;
        is_same = is_same && column->codes == before->codes && column->least == before->least &&
                  column->value_count == before->value_count;
    }
    if (!is_same) forget_cells(fold);
    if (needed > fold->cell_count) {
        free(fold->cells);
        fold->cells = calloc((size_t)needed, sizeof(Cell));
        fold->cell_count = fold->cells ? (Py_ssize_t)needed : 0;
    }
    fold->is_dense = needed && fold->cells;
}

/* Compute each row's index in the dense array, as a mixed-radix number. Return false if a code is out of range. */
VECTORIZED static bool find_cells(const Fold *fold, const Block *block, Chunk chunk, uint32_t *restrict cells) {
    uint32_t is_bad = 0;
    memset(cells, 0, (size_t)chunk.count * sizeof *cells);
    for (Py_ssize_t by = 0; by < fold->by_count; by++) {
        const Column *column = &block->columns[by];
        uint32_t null = (uint32_t)column->value_count, radix = null + 1;
        if (column->item_bytes == 4 && !column->is_null && !chunk.rows) {
            const uint32_t *codes = (const uint32_t *)column->values + chunk.start;
            for (int i = 0; i < chunk.count; i += 16) prefetch_next(codes + i, sizeof *codes);
            for (int i = 0; i < chunk.count; i++) {
                uint32_t code = codes[i] - (uint32_t)column->least;
                is_bad |= code >= null, cells[i] = cells[i] * radix + code;
            }
            continue;
        }
        for (int i = 0; i < chunk.count; i++) {
            Py_ssize_t row = row_at(&chunk, i);
            bool is_null = column->is_null && column->is_null[row];
            uint32_t code = (uint32_t)read_value(column, row) - (uint32_t)column->least;
            is_bad |= !is_null && code >= null, cells[i] = cells[i] * radix + (is_null ? null : code);
        }
    }
    return !is_bad;
}

/* Find the group of each row. Return false with the status set if that fails. */
static bool find_groups(Fold *fold, const Block *block, const Chunk *chunk, int32_t *restrict groups) {
    int count = chunk->count;
    if (!fold->is_dense) {
        for (int i = 0; i < count; i++)
            if ((groups[i] = hash_row(fold, block, row_at(chunk, i))) < 0) return false;
        return true;
    }
    uint32_t at[CHUNK_ROWS], stamp = fold->stamp;
    Cell *cells = fold->cells;
    if (!find_cells(fold, block, *chunk, at)) return fold->status = BAD_CODE, false;
    for (int i = 0; i < count;) {
        /* As in FOR_EACH_ROW, eight cells are loaded before any store. */
        for (; i + 8 <= count; i += 8) {
            Cell found[8];
            uint32_t stale = 0;
            for (int j = 0; j < 8; j++) found[j] = cells[at[i + j]], stale |= found[j].stamp ^ stamp;
            if (stale) break;
            for (int j = 0; j < 8; j++) groups[i + j] = found[j].group;
        }
        for (int end = (int)lesser(i + 8, count); i < end; i++) {
            Cell *cell = &cells[at[i]];
            if (cell->stamp != stamp) *cell = (Cell){stamp, hash_row(fold, block, row_at(chunk, i))};
            if ((groups[i] = cell->group) < 0) return false;
        }
    }
    return true;
}

/* Attributes */

static void add_tie(Fold *fold, Tie tie) {
    if (fold->tie_count == fold->tie_capacity) {
        Py_ssize_t capacity = 2 * fold->tie_capacity + 64;
        Tie *larger = realloc(fold->ties, (size_t)capacity * sizeof(Tie));
        if (!larger) {
            fold->status = NO_MEMORY;
            return;
        }
        fold->ties = larger, fold->tie_capacity = capacity;
    }
    fold->ties[fold->tie_count++] = tie;
}

/* Update the first or last values. Within a block, the row number decides between equal timestamps. */
static inline __attribute__((always_inline)) void
fold_edges(Fold *fold, const Block *block, Py_ssize_t attribute, int accumulator, Chunk chunk) {
    Edge *edges = fold->attributes[attribute].states[accumulator];
    const Column column = block->columns[fold->by_count + attribute];
    const int64_t *timestamps = block->timestamps, serial = block->serial;
    bool is_first = accumulator == FIRST;
    /* LAST goes backwards, so that both accumulators store only once per group and chunk. */
    for (int step = 0; step < (chunk.groups ? chunk.count : 1); step++) {
        int i = is_first ? step : chunk.count - 1 - step;
        int32_t group = chunk.groups ? chunk.groups[i] : chunk.group;
        Py_ssize_t row = row_at(&chunk, i);
        Edge *edge = &edges[group];
        if (edge->reference >> 32 == serial) {
            if (is_first || (edge->reference & UINT32_MAX) > row) continue;
        } else if (edge->reference) {
            if (is_first ? timestamps[row] > edge->timestamp : timestamps[row] < edge->timestamp) continue;
            if (timestamps[row] == edge->timestamp) add_tie(fold, (Tie){attribute, accumulator, group, *edge});
        }
        *edge = (Edge){timestamps[row], serial << 32 | row, read_value(&column, row)};
    }
}

static void fold_numbers(const Attribute *attribute, const int64_t *values, const Chunk *chunk) {
    void *const *states = attribute->states;
    const int32_t *groups = chunk->groups;
    uint64_t *min = states[MINIMUM], *max = states[MAXIMUM];
    int count = chunk->count, group = chunk->group;
    bool is_double = attribute->is_double;
    if (groups) {
        if (states[SUM] && is_double) scatter_double_sum(states[SUM], groups, values, count);
        if (states[SUM] && !is_double) scatter_long_sum(states[SUM], groups, values, count);
        if (min) scatter_bound(min, groups, values, count, is_double, ~SIGN_BIT);
        if (max) scatter_bound(max, groups, values, count, is_double, SIGN_BIT);
        if (states[VARIANCE]) scatter_variance(states[VARIANCE], groups, values, count, is_double);
        return;
    }
    if (states[SUM] && is_double) reduce_double_sum((DoubleSum *)states[SUM] + group, values, count);
    if (states[SUM] && !is_double) reduce_long_sum((LongSum *)states[SUM] + group, values, count);
    if (min || max) reduce_bounds(min ? min + group : NULL, max ? max + group : NULL, values, count, is_double);
    if (states[VARIANCE]) reduce_variance((Variance *)states[VARIANCE] + group, values, count, is_double);
}

static inline bool needs_numbers(const Attribute *attribute) {
    void *const *states = attribute->states;
    return states[SUM] || states[MINIMUM] || states[MAXIMUM] || states[VARIANCE];
}

/* Count a chunk's nulls, and remove them from it. `rows` and `groups` receive the rest. */
static void drop_nulls(Chunk *chunk, const uint8_t *is_null, uint64_t *nulls, uint16_t *restrict rows,
                       int32_t *restrict groups) {
    const Chunk all = *chunk;
    int kept = 0;
    for (int i = 0; i < all.count; i++) {
        uint16_t row = all.rows ? all.rows[i] : (uint16_t)i;
        bool is_missing = is_null[all.start + row];
        rows[kept] = row;
        if (all.groups) groups[kept] = all.groups[i], nulls[all.groups[i]] += is_missing;
        kept += !is_missing;
    }
    if (!all.groups) nulls[all.group] += (uint64_t)(all.count - kept);
    if (kept < all.count) *chunk = (Chunk){all.start, rows, all.groups ? groups : NULL, all.group, kept};
}

static void fold_attribute(Fold *fold, const Block *block, Py_ssize_t number, Chunk chunk) {
    const Attribute *attribute = &fold->attributes[number];
    const Column *column = &block->columns[fold->by_count + number];
    uint16_t rows[CHUNK_ROWS];
    int32_t groups[CHUNK_ROWS];
    int64_t gathered[CHUNK_ROWS];
    if (column->is_null) drop_nulls(&chunk, column->is_null, attribute->states[NULLS], rows, groups);
    if (!chunk.count) return;
    if (needs_numbers(attribute)) {
        const int64_t *values = (const int64_t *)column->values + chunk.start;
        if (chunk.rows)
            for (int i = 0; i < chunk.count; i++) gathered[i] = values[chunk.rows[i]];
        fold_numbers(attribute, chunk.rows ? gathered : values, &chunk);
    }
    if (attribute->states[FIRST]) fold_edges(fold, block, number, FIRST, chunk);
    if (attribute->states[LAST]) fold_edges(fold, block, number, LAST, chunk);
}

/* Rows and windows */

#if __BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__
#define BYTES_TO_BITS UINT64_C(0x0102040810204080)
#else
#define BYTES_TO_BITS UINT64_C(0x8040201008040201)
#endif

static inline uint64_t read_word(const uint8_t *bytes) {
    uint64_t word;
    memcpy(&word, bytes, sizeof word);
    return word;
}

/* Return the first row from `row` on that the mask selects, or `end`. */
static inline Py_ssize_t skip_unselected(const uint8_t *mask, Py_ssize_t row, Py_ssize_t end) {
    while (row + 32 <= end && !(read_word(mask + row) | read_word(mask + row + 8) | read_word(mask + row + 16) |
                                read_word(mask + row + 24)))
        row += 32;
    while (row + 8 <= end && !read_word(mask + row)) row += 8;
    while (row < end && !mask[row]) row++;
    return row;
}

/* List the rows that a mask selects, and return their number. `size` is reduced if the chunk is full before its end. */
static int select_rows(const uint8_t *mask, int *size, uint16_t *restrict rows) {
    int selected = 0, row = 0;
    for (; row + 64 <= *size && selected + 64 <= CHUNK_ROWS; row += 64) {
        /* The product collects the lowest bits of eight bytes in its top byte. */
        uint64_t bits = 0;
        for (int i = 0; i < 64; i += 8)
            bits |= (read_word(mask + row + i) & UINT64_C(0x0101010101010101)) * BYTES_TO_BITS >> 56 << i;
        for (; bits; bits &= bits - 1) rows[selected++] = (uint16_t)(row + __builtin_ctzll(bits));
    }
    if (selected + 64 > CHUNK_ROWS) *size = row;
    for (; row < *size; row++) rows[selected] = (uint16_t)row, selected += mask[row] != 0;
    return selected;
}

VECTORIZED static int count_selected(const uint8_t *mask, int count) {
    uint16_t selected = 0;
    for (int i = 0; i < count; i++) selected += mask[i] != 0;
    return selected;
}

/* Return the first index in [low, high) whose value is greater than `bound`, or `high`. */
static inline Py_ssize_t find_after(const int64_t *sorted, Py_ssize_t low, Py_ssize_t high, int64_t bound) {
    if (low == high || sorted[high - 1] <= bound) return high;
    /* Each probe is a cache miss, so begin where evenly spaced values would have the bound, and gallop from there. */
    double share = ((double)bound - (double)sorted[low]) / ((double)sorted[high - 1] - (double)sorted[low]);
    Py_ssize_t probe = low + (share > 0 && share < 1 ? (Py_ssize_t)(share * (double)(high - 1 - low)) : 0);
    for (Py_ssize_t step = 4; low <= probe && probe < high; step *= 4) {
        if (sorted[probe] <= bound) low = probe + 1, probe += step;
        else high = probe, probe -= step;
    }
    while (low < high) {
        Py_ssize_t middle = low + (high - low) / 2;
        if (sorted[middle] <= bound) low = middle + 1;
        else high = middle;
    }
    return low;
}

/* Make the window that contains a timestamp the current one, and return its last millisecond. */
static int64_t enter_window(Fold *fold, int64_t timestamp) {
    int64_t start = 0, last = INT64_MAX, every = fold->every_ms;
    if (every) {
        int64_t inside = timestamp % every;
        inside += inside < 0 ? every : 0;
        inside -= fold->origin_ms;
        inside += inside < 0 ? every : 0;
        start = (int64_t)((uint64_t)timestamp - (uint64_t)inside);
        if (timestamp <= INT64_MAX - (every - 1 - inside)) last = timestamp + (every - 1 - inside);
    } else if (fold->start_count) {
        Py_ssize_t next = find_after(fold->starts, 1, fold->start_count, timestamp);
        start = fold->starts[next - 1];
        if (next < fold->start_count) last = (int64_t)((uint64_t)fold->starts[next] - 1);
    }
    if (start != fold->key[0]) forget_cells(fold);
    fold->key[0] = start;
    return last;
}

/* Request the scattered values of all attributes at once, so that their cache misses overlap. */
static inline void prefetch_rows(const Fold *fold, const Block *block, const Chunk *chunk) {
    for (Py_ssize_t number = 0; number < fold->attribute_count; number++) {
        const Column *column = &block->columns[fold->by_count + number];
        for (int i = 0; i < chunk->count; i++)
            __builtin_prefetch((const char *)column->values + row_at(chunk, i) * column->item_bytes);
    }
}

/* Fold the rows up to `end`, which are in the current window. A chunk is folded either entirely or not at all. */
static void fold_window(Fold *fold, const Block *block, Py_ssize_t end) {
    uint16_t rows[CHUNK_ROWS];
    int32_t groups[CHUNK_ROWS];
    int32_t group = fold->by_count ? 0 : find_group(&fold->index, fold->key, &fold->status);
    uint64_t *counts = (uint64_t *)fold->counts;
    while (fold->row < end && fold->status == DONE) {
        int size = (int)lesser(end - fold->row, block->mask ? CHUNK_EXTENT : CHUNK_ROWS);
        Chunk chunk = {fold->row, NULL, NULL, group, size};
        if (block->mask) {
            const uint8_t *mask = block->mask + chunk.start;
            chunk.count = fold->needs_rows ? select_rows(mask, &size, rows) : count_selected(mask, size);
            if (chunk.count < size) chunk.rows = rows;
            if (fold->needs_rows && chunk.count <= PREFETCHED_ROWS_MAX) prefetch_rows(fold, block, &chunk);
        }
        if (fold->by_count) {
            if (!find_groups(fold, block, &chunk, groups)) return;
            chunk.groups = groups;
            scatter_count(counts, groups, chunk.count);
        } else {
            counts[group] += (uint64_t)chunk.count;
        }
        if (block->numbers)
            for (int i = 0; i < chunk.count; i++) block->numbers[row_at(&chunk, i)] = chunk.groups ? groups[i] : group;
        for (Py_ssize_t i = 0; i < fold->attribute_count; i++) fold_attribute(fold, block, i, chunk);
        fold->row += size;
        if (block->mask) fold->row = skip_unselected(block->mask, fold->row, end);
        if (fold->tie_count >= TIES_MAX && fold->status == DONE) fold->status = PAUSED;
    }
}

static void fold_blocks(Fold *fold) {
    for (const Block *previous = NULL; fold->block < fold->block_count; fold->block++, fold->row = 0) {
        const Block *block = &fold->blocks[fold->block];
        const int64_t *timestamps = block->timestamps;
        Py_ssize_t end = find_after(timestamps, 0, block->rows, fold->last_ms);
        if (fold->row < end && timestamps[fold->row] < fold->first_ms)
            fold->row = find_after(timestamps, fold->row, end, (int64_t)((uint64_t)fold->first_ms - 1));
        if (fold->row >= end) continue;
        if (fold->by_count) prepare_cells(fold, block, previous, end);
        previous = block;
        while ((fold->row = block->mask ? skip_unselected(block->mask, fold->row, end) : fold->row) < end) {
            int64_t last_ms = enter_window(fold, timestamps[fold->row]);
            fold_window(fold, block, find_after(timestamps, fold->row + 1, end, last_ms));
            if (fold->status != DONE) return;
        }
    }
}

/* Arguments */

/* The buffers that a call holds. */
typedef struct {
    Py_buffer *views;
    Py_ssize_t count;
} Held;

static bool reject(const char *reason) {
    PyErr_SetString(PyExc_ValueError, reason);
    return false;
}

/* Hold a buffer of any number of aligned items. */
static bool hold_any(Held *held, PyObject *object, int flags, Py_ssize_t item_bytes, void *data, Py_ssize_t *count) {
    Py_buffer *view = &held->views[held->count];
    if (!object || PyObject_GetBuffer(object, view, flags)) return false;
    held->count++;
    memcpy(data, &view->buf, sizeof view->buf);
    *count = view->len / item_bytes;
    bool is_aligned = (uintptr_t)view->buf % (size_t)item_bytes == 0 && view->len % item_bytes == 0;
    return is_aligned || reject("an array is not aligned");
}

/* Hold a buffer of exactly `count` items. None leaves `data` NULL. */
static bool hold(Held *held, PyObject *object, int flags, Py_ssize_t item_bytes, void *data, Py_ssize_t count) {
    Py_ssize_t found;
    if (object == Py_None) return true;
    return hold_any(held, object, flags, item_bytes, data, &found) &&
           (found == count || reject("an array has the wrong length"));
}

static void release(Held *held) {
    while (held->count) PyBuffer_Release(&held->views[--held->count]);
    PyMem_Free(held->views);
}

static bool read_index(Held *held, PyObject *arguments, Index *index) {
    PyObject *keys, *slots;
    unsigned long long seed;
    Py_ssize_t words;
    if (!PyArg_ParseTuple(arguments, "OOnnK", &keys, &slots, &index->width, &index->count, &seed) ||
        !hold_any(held, keys, PyBUF_WRITABLE, 8, &index->keys, &words) ||
        !hold_any(held, slots, PyBUF_WRITABLE, 4, &index->slots, &index->slot_count))
        return false;
    index->seed = seed;
    index->capacity = index->width > 0 ? words / index->width : 0;
    return (index->capacity > 0 && index->capacity < index->slot_count && index->slot_count <= INT32_MAX &&
            !(index->slot_count & (index->slot_count - 1)) && index->count >= 0 && index->count <= index->capacity) ||
           reject("the sizes of the group index do not match");
}

static bool read_attribute(Held *held, PyObject *arguments, Py_ssize_t capacity, Attribute *attribute) {
    PyObject *states;
    if (!PyTuple_Check(arguments)) return reject("an attribute is not a tuple");
    if (!PyArg_ParseTuple(arguments, "pO!", &attribute->is_double, &PyTuple_Type, &states)) return false;
    for (int i = 0; i < ACCUMULATORS; i++) {
        PyObject *state = PyTuple_GetItem(states, i);
        if (!hold(held, state, PyBUF_WRITABLE, 8, &attribute->states[i], capacity * STATE_WORDS[i])) return false;
    }
    return attribute->states[NULLS] || reject("an attribute has no count of nulls");
}

/* Read one block's part of a column, which is a tuple of three tuples: values, null masks and code translations. */
static bool read_column(Held *held, PyObject *parts, Py_ssize_t number, Py_ssize_t rows, Column *column) {
    PyObject *arrays[3];
    Py_ssize_t bytes;
    for (int i = 0; i < 3; i++) {
        PyObject *part = PyTuple_GetItem(parts, i);
        if (!part || !(arrays[i] = PyTuple_GetItem(part, number))) return false;
    }
    if (!hold_any(held, arrays[0], PyBUF_SIMPLE, 1, &column->values, &bytes)) return false;
    Py_ssize_t size = column->item_bytes = rows ? bytes / rows : 8;
    if ((size != 1 && size != 4 && size != 8) || size * rows != bytes || (uintptr_t)column->values % (size_t)size)
        return reject("a column does not have one aligned value per row");
    return hold(held, arrays[1], PyBUF_SIMPLE, 1, &column->is_null, rows) &&
           (arrays[2] == Py_None || hold_any(held, arrays[2], PyBUF_SIMPLE, 4, &column->codes, &column->code_count));
}

static bool read_block(Held *held, Fold *fold, PyObject *const arrays[3], PyObject *columns, Py_ssize_t number) {
    Block *block = &fold->blocks[number];
    if (!hold_any(held, PyTuple_GetItem(arrays[0], number), PyBUF_SIMPLE, 8, &block->timestamps, &block->rows) ||
        !hold(held, PyTuple_GetItem(arrays[1], number), PyBUF_SIMPLE, 1, &block->mask, block->rows) ||
        !hold(held, PyTuple_GetItem(arrays[2], number), PyBUF_WRITABLE, 4, &block->numbers, block->rows))
        return false;
    if (block->rows > INT32_MAX) return reject("a block is too long");
    fold->needs_rows |= block->numbers != NULL;
    for (Py_ssize_t i = 0; i < fold->by_count + fold->attribute_count; i++) {
        if (!read_column(held, PyTuple_GetItem(columns, i), number, block->rows, &block->columns[i])) return false;
        if (i >= fold->by_count && needs_numbers(&fold->attributes[i - fold->by_count]) &&
            block->columns[i].item_bytes != 8)
            return reject("a column of numbers does not have 8 bytes per value");
    }
    return true;
}

static bool check_status(Status status) {
    if (status == NO_MEMORY) return PyErr_NoMemory() != NULL;
    if (status == BAD_CODE) return reject("a code is not in its dictionary");
    return status != BAD_INDEX || reject("the group index is damaged");
}

PyObject *kernel_fold_groups(PyObject *module, PyObject *args) {
    PyObject *index, *counts, *attributes, *starts, *arrays[3], *columns, *result = NULL;
    long long first_ms, last_ms, every_ms, origin_ms;
    int serial;
    Fold fold = {0};
    Held held = {0};
    Column *all_columns = NULL;
    (void)module;
    if (!PyArg_ParseTuple(args, "O!OO!(LL)(LL)OO!O!O!O!inn:fold_groups", &PyTuple_Type, &index, &counts, &PyTuple_Type,
                          &attributes, &first_ms, &last_ms, &every_ms, &origin_ms, &starts, &PyTuple_Type, &arrays[0],
                          &PyTuple_Type, &arrays[1], &PyTuple_Type, &arrays[2], &PyTuple_Type, &columns, &serial,
                          &fold.block, &fold.row))
        return NULL;
    fold.first_ms = first_ms, fold.last_ms = last_ms, fold.every_ms = every_ms, fold.origin_ms = origin_ms;
    Py_ssize_t column_count = PyTuple_Size(columns), blocks = fold.block_count = PyTuple_Size(arrays[0]);
    fold.attribute_count = PyTuple_Size(attributes), fold.by_count = column_count - fold.attribute_count;
    fold.needs_rows = column_count > 0;
    if (fold.by_count < 0 || fold.block < 0 || fold.row < 0 || fold.row > INT32_MAX || serial < 1 ||
        blocks > INT32_MAX - serial || origin_ms < 0 || origin_ms >= (every_ms ? every_ms : 1) || counts == Py_None ||
        (double)(blocks + ACCUMULATORS) * (double)(column_count + 1) > INT32_MAX / 8)
        return reject("the windows, the position or the number of columns is out of range"), NULL;
    bool is_valid =
        (held.views = allocate(4 + ACCUMULATORS * column_count + 3 * blocks * (1 + column_count), sizeof(Py_buffer))) &&
        (fold.key = allocate(1 + 2 * fold.by_count, sizeof(int64_t))) &&
        (fold.attributes = allocate(fold.attribute_count, sizeof(Attribute))) &&
        (fold.blocks = allocate(blocks, sizeof(Block))) &&
        (all_columns = allocate(blocks * column_count, sizeof(Column))) && read_index(&held, index, &fold.index) &&
        (fold.index.width == 1 + 2 * fold.by_count || reject("the keys do not match the group columns")) &&
        hold(&held, counts, PyBUF_WRITABLE, 8, &fold.counts, fold.index.capacity) &&
        (starts == Py_None || hold_any(&held, starts, PyBUF_SIMPLE, 8, &fold.starts, &fold.start_count));
    for (Py_ssize_t i = 0; is_valid && i < fold.attribute_count; i++)
        is_valid = read_attribute(&held, PyTuple_GetItem(attributes, i), fold.index.capacity, &fold.attributes[i]);
    double values = 0;
    for (Py_ssize_t i = fold.block; is_valid && i < blocks; i++) {
        fold.blocks[i].columns = all_columns + i * column_count, fold.blocks[i].serial = serial + i;
        is_valid = read_block(&held, &fold, arrays, columns, i);
        values += (double)fold.blocks[i].rows * (double)(1 + column_count);
    }
    if (is_valid) {
        PyThreadState *thread = values > TURN_VALUES ? PyEval_SaveThread() : NULL;
        fold_blocks(&fold);
        if (thread) PyEval_RestoreThread(thread);
        if (check_status(fold.status))
            result = Py_BuildValue("nnny#", fold.index.count, fold.block, fold.row,
                                   fold.ties ? (const char *)fold.ties : "", fold.tie_count * (Py_ssize_t)sizeof(Tie));
    }
    free(fold.ties);
    free(fold.cells);
    PyMem_Free(all_columns);
    PyMem_Free(fold.blocks);
    PyMem_Free(fold.attributes);
    PyMem_Free(fold.key);
    release(&held);
    return result;
}

PyObject *kernel_number_groups(PyObject *module, PyObject *args) {
    PyObject *arguments, *key_array, *number_array, *result = NULL;
    Index index;
    Held held = {0};
    const int64_t *keys;
    int64_t *numbers;
    Py_ssize_t words, count, done = 0;
    Status status = DONE;
    (void)module;
    if (!PyArg_ParseTuple(args, "O!OO:number_groups", &PyTuple_Type, &arguments, &key_array, &number_array))
        return NULL;
    if ((held.views = allocate(4, sizeof(Py_buffer))) && read_index(&held, arguments, &index) &&
        hold_any(&held, key_array, PyBUF_SIMPLE, 8, &keys, &words) &&
        hold_any(&held, number_array, PyBUF_WRITABLE, 8, &numbers, &count) &&
        (words / index.width == count || reject("there is not one number per key"))) {
        PyThreadState *thread = count > TURN_VALUES / 16 ? PyEval_SaveThread() : NULL;
        while (done < count && (numbers[done] = find_group(&index, keys + done * index.width, &status)) >= 0) done++;
        if (thread) PyEval_RestoreThread(thread);
        if (check_status(status)) result = Py_BuildValue("nn", index.count, done);
    }
    release(&held);
    return result;
}
