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
        for (; done + LANES <= count; done += LANES)
#pragma GCC unroll 1
            for (int lane = 0; lane < LANES; lane++)
                add_double(&sums[lane], &errors[lane], to_double(values[done + lane]));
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

static void scatter_double_sum(DoubleSum *states, const int32_t *groups, const int64_t *values, int count) {
    for (int i = 0; i < count; i++) add_double(&states[groups[i]].sum, &states[groups[i]].error, to_double(values[i]));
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
    for (int i = 0; i < count; i++) add_long(&states[groups[i]], (uint64_t)values[i], (uint64_t)(values[i] >> 63));
}

/* Map the bits of a double to an integer with the same order. NaN is greater than every number, as in SQL. */
static inline int64_t order_double(int64_t bits) {
    return (bits & INT64_MAX) > INFINITY_BITS ? INT64_MAX : bits < 0 ? bits ^ INT64_MAX : bits;
}

static inline void raise_to(uint64_t *state, uint64_t rank) { *state = rank > *state ? rank : *state; }

/* Update the minimum and the maximum. Either state may be NULL. */
VECTORIZED static void reduce_bounds(uint64_t *min, uint64_t *max, const int64_t *values, int count, bool is_double) {
    int64_t least = INT64_MAX, greatest = INT64_MIN;
    for (int i = 0; i < count; i++) least = values[i] < least ? values[i] : least,
                                    greatest = values[i] > greatest ? values[i] : greatest;
    /* The bits of doubles already have the right order unless one is negative or NaN. */
    if (is_double && (least < 0 || greatest > INFINITY_BITS)) {
        least = INT64_MAX, greatest = INT64_MIN;
        for (int i = 0; i < count; i++) {
            int64_t value = order_double(values[i]);
            least = value < least ? value : least, greatest = value > greatest ? value : greatest;
        }
    }
    if (min) raise_to(min, (uint64_t)least ^ ~SIGN_BIT);
    if (max) raise_to(max, (uint64_t)greatest ^ SIGN_BIT);
}

/* `flip` is SIGN_BIT for the maximum, and its complement for the minimum. */
static void scatter_bound(uint64_t *states, const int32_t *groups, const int64_t *values, int count, bool is_double,
                          uint64_t flip) {
    for (int i = 0; i < count; i++)
        raise_to(&states[groups[i]], (uint64_t)(is_double ? order_double(values[i]) : values[i]) ^ flip);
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
    for (int i = 0; i < count; i++) {
        Variance *state = &states[groups[i]];
        if (!state->count) state->pivot = values[i];
        join_variance(state, 1, subtract_pivot(values[i], state->pivot, is_double), 0);
    }
}
