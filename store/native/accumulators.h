/* The inner loops of `group_fold.c`. `store/aggregation/accumulators.py` describes the states and merges them.
 *
 * Each accumulator has two loops over values without nulls: `reduce_*` adds all of them to one state, and `scatter_*`
 * adds each to the state of its group. A state whose bytes are all zero is empty.
 */
#pragma once
#include "kernel.h"

#if defined(__x86_64__) && defined(__GLIBC__) && defined(__GNUC__) && !defined(__clang__)
#define VECTORIZED __attribute__((target_clones("avx2", "default")))
#else
#define VECTORIZED
#endif

/* Independent partial sums, which let the compiler use vector instructions without reordering additions. */
enum { LANES = 8 };
enum { CHUNK_ROWS = 1024 };
#define SIGN_BIT (UINT64_C(1) << 63)
#define INFINITY_BITS INT64_C(0x7FF0000000000000)

typedef struct {
    double sum, error;
} DoubleSum;

typedef struct {
    uint64_t low, high;
} LongSum;

typedef struct {
    int64_t count, pivot;
    double mean, squares;
} Variance;

static inline double to_double(int64_t bits) {
    double value;
    memcpy(&value, &bits, sizeof value);
    return value;
}

/* Prefetch the next chunk, because the hardware loses track when the loops alternate between columns. */
static inline void prefetch_next(const void *values, size_t item_bytes) {
    __builtin_prefetch((const void *)((uintptr_t)values + CHUNK_ROWS * item_bytes), 0, 2);
}

/* Run a statement with the `group` and `value` of each of `count` rows. Eight groups are loaded before any store,
 * because on hosts that disable speculative store bypass a load waits for the addresses of all earlier stores. */
#define FOR_EACH_ROW(...)                                                                        \
    do {                                                                                         \
        int row = 0;                                                                             \
        for (; row + 8 <= count; row += 8) {                                                     \
            int64_t own_groups[8];                                                               \
            prefetch_next(values + row, sizeof *values);                                         \
            _Pragma("GCC unroll 8") for (int i = 0; i < 8; i++) own_groups[i] = groups[row + i]; \
            _Pragma("GCC unroll 8") for (int i = 0; i < 8; i++) {                                \
                int64_t group = own_groups[i], value = values[row + i];                          \
                __VA_ARGS__;                                                                     \
            }                                                                                    \
        }                                                                                        \
        for (; row < count; row++) {                                                             \
            int64_t group = groups[row], value = values[row];                                    \
            __VA_ARGS__;                                                                         \
        }                                                                                        \
    } while (0)

static void scatter_count(uint64_t *counts, const int32_t *groups, int count) {
    int row = 0;
    for (; row + 8 <= count; row += 8) {
        int32_t own_groups[8];
        for (int i = 0; i < 8; i++) own_groups[i] = groups[row + i];
        for (int i = 0; i < 8; i++) counts[own_groups[i]]++;
    }
    for (; row < count; row++) counts[groups[row]]++;
}

/* Add a value, and collect the rounding error (Knuth's two-sum). */
static inline void add_double(double *sum, double *error, double value) {
    double before = *sum, after = before + value, part = after - before;
    *error += (before - (after - part)) + (value - part);
    *sum = after;
}

VECTORIZED static void reduce_double_sum(DoubleSum *state, const int64_t *values, int count) {
    DoubleSum total = *state;
    int done = 0;
    if (count >= 4 * LANES) {
        double sums[LANES] = {0}, errors[LANES] = {0};
        for (; done + LANES <= count; done += LANES) {
            prefetch_next(values + done, sizeof *values);
#pragma GCC unroll 1
            for (int lane = 0; lane < LANES; lane++)
                add_double(&sums[lane], &errors[lane], to_double(values[done + lane]));
        }
        for (int lane = 0; lane < LANES; lane++) {
            add_double(&total.sum, &total.error, sums[lane]);
            total.error += errors[lane];
        }
        /* Lanes can overflow where the sum in event order does not. */
        if (!isfinite(total.sum)) total = *state, done = 0;
    }
    for (; done < count; done++) add_double(&total.sum, &total.error, to_double(values[done]));
    *state = total;
}

VECTORIZED static void scatter_double_sum(DoubleSum *states, const int32_t *groups, const int64_t *values, int count) {
    FOR_EACH_ROW(add_double(&states[group].sum, &states[group].error, to_double(value)));
}

static inline void add_long(LongSum *state, uint64_t low, uint64_t high) {
    state->low += low;
    state->high += high + (state->low < low);
}

VECTORIZED static void reduce_long_sum(LongSum *state, const int64_t *values, int count) {
    /* Adding 2^63 makes each value unsigned, and sums of 32-bit halves cannot overflow. */
    uint64_t upper = 0, lower = 0;
    for (int i = 0; i < count; i++) {
        uint64_t biased = (uint64_t)values[i] ^ SIGN_BIT;
        upper += biased >> 32, lower += biased & UINT32_MAX;
    }
    int64_t unbiased = (int64_t)upper - ((int64_t)count << 31);
    add_long(state, (uint64_t)unbiased << 32, (uint64_t)(unbiased >> 32));
    add_long(state, lower, 0);
}

static void scatter_long_sum(LongSum *states, const int32_t *groups, const int64_t *values, int count) {
    FOR_EACH_ROW(add_long(&states[group], (uint64_t)value, (uint64_t)(value >> 63)));
}

/* Map the bits of a double to an integer with the same order. NaN is greater than every number, as in SQL. */
static inline int64_t order_double(int64_t bits) {
    return (bits & INT64_MAX) > INFINITY_BITS ? INT64_MAX : bits ^ (bits >> 63 & INT64_MAX);
}

static inline int64_t lesser(int64_t a, int64_t b) { return a < b ? a : b; }

static inline int64_t greater(int64_t a, int64_t b) { return a > b ? a : b; }

static inline void raise_to(uint64_t *state, uint64_t rank) { *state = rank > *state ? rank : *state; }

VECTORIZED static void find_range(const int64_t *values, Py_ssize_t count, int64_t *min, int64_t *max) {
    int64_t least = INT64_MAX, greatest = INT64_MIN;
    Py_ssize_t done = 0;
    if (count >= 4 * LANES) {
        int64_t lows[LANES], highs[LANES];
        for (int lane = 0; lane < LANES; lane++) lows[lane] = INT64_MAX, highs[lane] = INT64_MIN;
        for (; done + LANES <= count; done += LANES) {
            prefetch_next(values + done, sizeof *values);
#pragma GCC unroll 1
            for (int lane = 0; lane < LANES; lane++) {
                int64_t value = values[done + lane];
                lows[lane] = lesser(lows[lane], value), highs[lane] = greater(highs[lane], value);
            }
        }
        for (int lane = 0; lane < LANES; lane++)
            least = lesser(least, lows[lane]), greatest = greater(greatest, highs[lane]);
    }
    for (; done < count; done++) least = lesser(least, values[done]), greatest = greater(greatest, values[done]);
    *min = least, *max = greatest;
}

/* Update the minimum and the maximum. Either state may be NULL. */
VECTORIZED static void reduce_bounds(uint64_t *min, uint64_t *max, const int64_t *values, int count, bool is_double) {
    int64_t least, greatest;
    find_range(values, count, &least, &greatest);
    /* The bits of doubles already have the right order unless one is negative or NaN. */
    if (is_double && (least < 0 || greatest > INFINITY_BITS)) {
        least = INT64_MAX, greatest = INT64_MIN;
        for (int i = 0; i < count; i++) {
            int64_t value = order_double(values[i]);
            least = lesser(least, value), greatest = greater(greatest, value);
        }
    }
    if (min) raise_to(min, (uint64_t)least ^ ~SIGN_BIT);
    if (max) raise_to(max, (uint64_t)greatest ^ SIGN_BIT);
}

/* `flip` is SIGN_BIT for the maximum, and its complement for the minimum. */
static void scatter_bound(uint64_t *states, const int32_t *groups, const int64_t *values, int count, bool is_double,
                          uint64_t flip) {
    FOR_EACH_ROW(raise_to(&states[group], (uint64_t)(is_double ? order_double(value) : value) ^ flip));
}

/* Subtract a pivot. A difference of longs may need 65 bits, and is rounded only once. */
static inline double subtract_pivot(int64_t value, int64_t pivot, bool is_double) {
    if (is_double) return to_double(value) - to_double(pivot);
    return (double)((value >> 32) - (pivot >> 32)) * 4294967296.0 +
           (double)((value & UINT32_MAX) - (pivot & UINT32_MAX));
}

/* Add `count` values with this mean (relative to the pivot) and sum of squared deviations. */
static inline void join_variance(Variance *state, int count, double mean, double squares) {
    double before = (double)state->count, between = mean - state->mean, share = count / (before + count);
    state->count = (int64_t)((uint64_t)state->count + (uint64_t)count);
    state->mean += between * share;
    state->squares += squares + between * between * (before * share);
}

static void reduce_variance(Variance *state, const int64_t *values, int count, bool is_double) {
    double mean = 0, squares = 0;
    if (!state->count) state->pivot = values[0];
    for (int i = 0; i < count; i++) mean += subtract_pivot(values[i], state->pivot, is_double);
    mean /= count;
    for (int i = 0; i < count; i++) {
        double deviation = subtract_pivot(values[i], state->pivot, is_double) - mean;
        squares += deviation * deviation;
    }
    join_variance(state, count, mean, squares);
}

static void scatter_variance(Variance *states, const int32_t *groups, const int64_t *values, int count,
                             bool is_double) {
    FOR_EACH_ROW({
        Variance *state = &states[group];
        if (!state->count) state->pivot = value;
        join_variance(state, 1, subtract_pivot(value, state->pivot, is_double), 0);
    });
}
