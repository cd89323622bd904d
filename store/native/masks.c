/* Evaluates query conditions on blocks. The Python twin is `store/runs/predicate_masks.py`.
 *
 * Rows are evaluated in chunks whose masks stay in the first-level cache. Each further term of a conjunction or a
 * disjunction is evaluated only from the first to the last undecided row of a chunk. The rest of its column is not read.
 */
#include "kernel.h"

enum { LEAF, ALL, ANY };
enum { BOOL_CELLS, INT32_CELLS, INT64_CELLS, DOUBLE_CELLS };
enum { LESS, LESS_EQUAL, GREATER, GREATER_EQUAL, MEMBER, LOOKUP, IS_NULL };
enum {
    CHUNK_ROWS = 1024,
    DEPTH_MAX = 160,
    /* A longer list of constants is searched by bisection. */
    COMPARED_MAX = 24,
};

static const Py_ssize_t CELL_BYTES[] = {1, 4, 8, 8};

typedef struct {
    Py_ssize_t kind, argument;
} Node;

typedef struct {
    Py_buffer values, nulls, constants;
    Py_ssize_t cell_type, opcode, is_negated;
} Operand;

/* The rows of a block that are in the time range, and those of them that match. */
typedef struct {
    Py_ssize_t inside_count, match_count;
} Tally;

#define INLINE static inline __attribute__((always_inline))
#define FOR_ROWS for (size_t i = 0; i < count; i++)

/* Define the comparison for one cell type. The loops are written so that compilers vectorize them. Constants are copied
 * out of their buffer, which need not be aligned. */
#define DEFINE_COMPARE(name, Cell)                                                                                     \
    INLINE Cell name##_constant(const Operand *operand, size_t at) {                                                   \
        Cell constant;                                                                                                 \
        memcpy(&constant, (const char *)operand->constants.buf + at * sizeof(Cell), sizeof(Cell));                     \
        return constant;                                                                                               \
    }                                                                                                                  \
    INLINE void name(const Operand *operand, size_t first, size_t count, uint8_t *restrict mask) {                     \
        const Cell *restrict cells = (const Cell *)operand->values.buf + first;                                        \
        size_t constant_count = (size_t)operand->constants.len / sizeof(Cell), at = 0;                                 \
        if (!constant_count) {                                                                                         \
            memset(mask, 0, count);                                                                                    \
            return;                                                                                                    \
        }                                                                                                              \
        Cell a = name##_constant(operand, 0);                                                                          \
        if (operand->opcode == LESS) FOR_ROWS mask[i] = cells[i] < a;                                                  \
        else if (operand->opcode == LESS_EQUAL) FOR_ROWS mask[i] = cells[i] <= a;                                      \
        else if (operand->opcode == GREATER) FOR_ROWS mask[i] = cells[i] > a;                                          \
        else if (operand->opcode == GREATER_EQUAL) FOR_ROWS mask[i] = cells[i] >= a;                                   \
        else if (constant_count == 1) FOR_ROWS mask[i] = cells[i] == a;                                                \
        else if (constant_count <= COMPARED_MAX) {                                                                     \
            memset(mask, 0, count);                                                                                    \
            for (size_t last = constant_count - 1; at <= last; at += 4) {                                              \
                Cell b = name##_constant(operand, at + 1 < last ? at + 1 : last);                                      \
                Cell c = name##_constant(operand, at + 2 < last ? at + 2 : last);                                      \
                Cell d = name##_constant(operand, at + 3 < last ? at + 3 : last);                                      \
                a = name##_constant(operand, at);                                                                      \
                FOR_ROWS mask[i] |= (cells[i] == a) | (cells[i] == b) | (cells[i] == c) | (cells[i] == d);             \
            }                                                                                                          \
        } else                                                                                                         \
            FOR_ROWS {                                                                                                 \
                at = 0;                                                                                                \
                for (size_t left = constant_count; left > 1; left -= left / 2)                                         \
                    at += name##_constant(operand, at + left / 2) <= cells[i] ? left / 2 : 0;                          \
                mask[i] = name##_constant(operand, at) == cells[i];                                                    \
            }                                                                                                          \
    }

DEFINE_COMPARE(compare_bools, uint8_t)
DEFINE_COMPARE(compare_int32s, int32_t)
DEFINE_COMPARE(compare_int64s, int64_t)
DEFINE_COMPARE(compare_doubles, double)

INLINE void look_up(const Operand *operand, size_t first, size_t count, uint8_t *restrict mask) {
    const uint32_t *restrict codes = (const uint32_t *)operand->values.buf + first;
    const uint8_t *restrict table = operand->constants.buf;
    size_t size = (size_t)operand->constants.len;
    FOR_ROWS mask[i] = codes[i] < size ? table[codes[i]] : 0;
}

INLINE void evaluate_leaf(const Operand *operand, size_t first, size_t count, uint8_t *restrict mask) {
    const uint8_t *restrict nulls = operand->nulls.obj ? (const uint8_t *)operand->nulls.buf + first : NULL;
    if (operand->opcode == IS_NULL) {
        if (nulls) FOR_ROWS mask[i] = nulls[i] != 0;
        else memset(mask, 0, count);
        return;
    }
    if (operand->opcode == LOOKUP) look_up(operand, first, count, mask);
    else if (operand->cell_type == BOOL_CELLS) compare_bools(operand, first, count, mask);
    else if (operand->cell_type == INT32_CELLS) compare_int32s(operand, first, count, mask);
    else if (operand->cell_type == INT64_CELLS) compare_int64s(operand, first, count, mask);
    else compare_doubles(operand, first, count, mask);
    if (operand->is_negated) FOR_ROWS mask[i] ^= 1;
    if (nulls) FOR_ROWS mask[i] &= nulls[i] == 0;
}

typedef void LeafFunction(const Operand *operand, size_t first, size_t count, uint8_t *mask);

static void evaluate_leaf_portably(const Operand *operand, size_t first, size_t count, uint8_t *mask) {
    evaluate_leaf(operand, first, count, mask);
}

/* The baseline of x86-64 cannot compare 64-bit integers in vectors. That of arm64 can. */
#if defined(__x86_64__) && defined(__linux__)
__attribute__((target("avx2"))) static void evaluate_leaf_avx2(const Operand *operand, size_t first, size_t count,
                                                               uint8_t *mask) {
    evaluate_leaf(operand, first, count, mask);
}

static LeafFunction *choose_leaf_function(void) {
    return __builtin_cpu_supports("avx2") ? evaluate_leaf_avx2 : evaluate_leaf_portably;
}
#else
static LeafFunction *choose_leaf_function(void) { return evaluate_leaf_portably; }
#endif

/* The arguments of one call. `operands` is ordered by leaf and then by block. */
typedef struct {
    Node *nodes;
    Operand *operands;
    Py_buffer *timestamps, joined;
    Py_ssize_t node_count, operand_count, block_count;
    LeafFunction *evaluate_leaf;
} Call;

static Py_ssize_t subtree_end(const Call *call, Py_ssize_t at) {
    return call->nodes[at].kind == LEAF ? at + 1 : call->nodes[at].argument;
}

/* Return the length of a mask up to its last undecided row. It must have one. */
static size_t trim_decided(const uint8_t *mask, size_t count, uint8_t undecided) {
    const uint64_t decided = undecided ? 0 : UINT64_C(0x0101010101010101);
    while (count > sizeof decided && !memcmp(mask + count - sizeof decided, &decided, sizeof decided))
        count -= sizeof decided;
    while (mask[count - 1] != undecided) count--;
    return count;
}

/* Evaluate a subtree for one chunk of a block. `scratch` has room for one chunk for each level below it. */
static void evaluate_node(const Call *call, Py_ssize_t at, Py_ssize_t block, size_t first, size_t count,
                          uint8_t *mask, uint8_t *scratch) {
    Node node = call->nodes[at];
    if (node.kind == LEAF) {
        call->evaluate_leaf(&call->operands[node.argument * call->block_count + block], first, count, mask);
        return;
    }
    if (++at == node.argument) {
        memset(mask, node.kind == ALL, count);
        return;
    }
    evaluate_node(call, at, block, first, count, mask, scratch);
    uint8_t undecided = node.kind == ALL, *start;
    while ((at = subtree_end(call, at)) < node.argument && (start = memchr(mask, undecided, count))) {
        first += (size_t)(start - mask), count -= (size_t)(start - mask), mask = start;
        count = trim_decided(mask, count, undecided);
        evaluate_node(call, at, block, first, count, scratch, scratch + CHUNK_ROWS);
        if (node.kind == ALL) FOR_ROWS mask[i] &= scratch[i];
        else FOR_ROWS mask[i] |= scratch[i];
    }
}

/* Return the number of sorted timestamps that are less than `bound`, or also equal to it. */
static size_t count_before(const int64_t *times, size_t count, int64_t bound, bool is_inclusive) {
    size_t low = 0, high = count;
    /* Most blocks are entirely inside the range, and each step of a bisection would miss the cache. */
    if (!count || times[0] > bound) return 0;
    if (times[count - 1] < bound) return count;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        if (times[middle] < bound || (is_inclusive && times[middle] == bound)) low = middle + 1;
        else high = middle;
    }
    return low;
}

/* Count the ones in a chunk's mask, a word at a time. No byte of the sum overflows, since a chunk has 128 words. */
static size_t count_ones(const uint8_t *mask, size_t count) {
    const uint64_t even_bytes = UINT64_C(0x00FF00FF00FF00FF);
    uint64_t sums = 0, word;
    size_t rest = 0;
    for (size_t i = 0; i < count / 8; i++) memcpy(&word, mask + 8 * i, 8), sums += word;
    for (size_t i = count & ~(size_t)7; i < count; i++) rest += mask[i];
    return rest + (size_t)(((sums & even_bytes) + (sums >> 8 & even_bytes)) * UINT64_C(0x0001000100010001) >> 48);
}

static void fill_all(const Call *call, int64_t first_ms, int64_t last_ms, uint8_t *scratch, Tally *tallies) {
    uint8_t *mask = call->joined.buf;
    for (Py_ssize_t block = 0; block < call->block_count; block++) {
        size_t size = (size_t)call->timestamps[block].len / sizeof(int64_t);
        size_t first = count_before(call->timestamps[block].buf, size, first_ms, false);
        size_t end = count_before(call->timestamps[block].buf, size, last_ms, true);
        if (!size) continue;
        end = end < first ? first : end;
        memset(mask, 0, first);
        memset(mask + end, 0, size - end);
        tallies[block].inside_count = (Py_ssize_t)(end - first);
        for (size_t row = first; row < end; row += CHUNK_ROWS) {
            size_t count = end - row < CHUNK_ROWS ? end - row : CHUNK_ROWS;
            evaluate_node(call, 0, block, row, count, mask + row, scratch);
            tallies[block].match_count += (Py_ssize_t)count_ones(mask + row, count);
        }
        mask += size;
    }
}

/* Return the number of levels of a subtree that must end by `end`, or 0 if it is invalid or too deep. */
static int measure_depth(const Call *call, Py_ssize_t at, Py_ssize_t end, int level) {
    Node node = call->nodes[at];
    if (node.kind == LEAF) return node.argument >= 0 && node.argument < call->operand_count / call->block_count;
    if ((node.kind != ALL && node.kind != ANY) || node.argument <= at || node.argument > end || level == DEPTH_MAX)
        return 0;
    int deepest = 0;
    for (at++; at < node.argument; at = subtree_end(call, at)) {
        int depth = measure_depth(call, at, node.argument, level + 1);
        if (!depth) return 0;
        deepest = depth > deepest ? depth : deepest;
    }
    return deepest + 1;
}

static bool reject(const char *reason) {
    PyErr_SetString(PyExc_ValueError, reason);
    return false;
}

/* Get a list's item if it is a tuple of `size` items. The reference is new, since reading it may run Python code. */
static PyObject *get_tuple(PyObject *list, Py_ssize_t at, Py_ssize_t size) {
    PyObject *item = PyList_GetItem(list, at);
    if (item && PyTuple_Check(item) && PyTuple_Size(item) == size) return Py_NewRef(item);
    if (item) PyErr_Format(PyExc_ValueError, "item %zd is not a tuple of %zd", at, size);
    return NULL;
}

static bool get_number(PyObject *tuple, Py_ssize_t at, Py_ssize_t *number) {
    *number = PyLong_AsSsize_t(PyTuple_GetItem(tuple, at));
    return *number != -1 || !PyErr_Occurred();
}

static bool read_nodes(PyObject *list, Call *call) {
    for (Py_ssize_t at = 0; at < call->node_count; at++) {
        PyObject *pair = get_tuple(list, at, 2);
        Node *node = &call->nodes[at];
        bool is_read = pair && get_number(pair, 0, &node->kind) && get_number(pair, 1, &node->argument);
        Py_XDECREF(pair);
        if (!is_read) return false;
    }
    return true;
}

static bool read_comparison(PyObject *tuple, Operand *operand) {
    if (!PyTuple_Check(tuple) || PyTuple_Size(tuple) != 4) return reject("a comparison is not a tuple of 4");
    if (!get_number(tuple, 0, &operand->cell_type) || !get_number(tuple, 1, &operand->opcode) ||
        !get_number(tuple, 2, &operand->is_negated) ||
        PyObject_GetBuffer(PyTuple_GetItem(tuple, 3), &operand->constants, PyBUF_SIMPLE))
        return false;
    if (operand->cell_type < 0 || operand->cell_type > DOUBLE_CELLS || operand->opcode < 0 || operand->opcode > IS_NULL)
        return reject("unknown cell type or opcode");
    return operand->opcode != LOOKUP || operand->cell_type == INT32_CELLS || reject("only codes can be looked up");
}

/* Get an array that can be read directly. If it cannot, return false without an exception. */
static bool try_get_array(PyObject *object, Py_buffer *view, Py_ssize_t count, Py_ssize_t item_bytes) {
    if (count >= 0 && get_array(object, view, PyBUF_SIMPLE, count, item_bytes)) return true;
    if (PyErr_ExceptionMatches(PyExc_ValueError) || PyErr_ExceptionMatches(PyExc_BufferError)) PyErr_Clear();
    return false;
}

/* Get the timestamps of all blocks and the array for their masks. */
static bool read_blocks(PyObject *list, PyObject *joined, Call *call) {
    Py_ssize_t row_count = 0;
    for (Py_ssize_t at = 0; at < call->block_count; at++) {
        PyObject *array = Py_XNewRef(PyList_GetItem(list, at));
        bool is_read = array && try_get_array(array, &call->timestamps[at], PyObject_Size(array), sizeof(int64_t));
        Py_XDECREF(array);
        if (!is_read) return false;
        row_count += call->timestamps[at].len / (Py_ssize_t)sizeof(int64_t);
    }
    return get_array(joined, &call->joined, PyBUF_WRITABLE, row_count, 1);
}

static bool read_operands(PyObject *list, Call *call) {
    for (Py_ssize_t at = 0; at < call->operand_count; at++) {
        Operand *operand = &call->operands[at];
        Py_ssize_t size = call->timestamps[at % call->block_count].len / (Py_ssize_t)sizeof(int64_t);
        PyObject *triple = get_tuple(list, at, 3);
        if (!triple) return false;
        PyObject *values = PyTuple_GetItem(triple, 0), *nulls = PyTuple_GetItem(triple, 1);
        bool is_read = read_comparison(PyTuple_GetItem(triple, 2), operand) &&
                       try_get_array(values, &operand->values, size, CELL_BYTES[operand->cell_type]) &&
                       (nulls == Py_None || try_get_array(nulls, &operand->nulls, size, 1));
        Py_DECREF(triple);
        if (!is_read) return false;
    }
    return true;
}

static PyObject *list_tallies(const Tally *tallies, Py_ssize_t count) {
    PyObject *list = PyList_New(count);
    for (Py_ssize_t at = 0; list && at < count; at++) {
        PyObject *pair = Py_BuildValue("nn", tallies[at].inside_count, tallies[at].match_count);
        if (!pair || PyList_SetItem(list, at, pair)) Py_CLEAR(list);
    }
    return list;
}

/* Validate the tree and evaluate it. Return the tally of each block. */
static PyObject *run_call(const Call *call, int64_t first_ms, int64_t last_ms) {
    int depth = measure_depth(call, 0, call->node_count, 0);
    if (!depth) return PyErr_Format(PyExc_ValueError, "the nodes are not a tree of at most %d levels", DEPTH_MAX);
    uint8_t *scratch = allocate(depth, CHUNK_ROWS);
    Tally *tallies = scratch ? allocate(call->block_count, sizeof(Tally)) : NULL;
    PyObject *result = NULL;
    if (tallies) {
        bool is_long = call->joined.len > TURN_BYTES / (Py_ssize_t)sizeof(int64_t) / call->node_count;
        PyThreadState *thread = is_long ? PyEval_SaveThread() : NULL;
        fill_all(call, first_ms, last_ms, scratch, tallies);
        if (thread) PyEval_RestoreThread(thread);
        result = list_tallies(tallies, call->block_count);
    }
    PyMem_Free(tallies);
    PyMem_Free(scratch);
    return result;
}

static void release_call(Call *call) {
    for (Py_ssize_t at = 0; call->operands && at < call->operand_count; at++) {
        PyBuffer_Release(&call->operands[at].values);
        PyBuffer_Release(&call->operands[at].nulls);
        PyBuffer_Release(&call->operands[at].constants);
    }
    for (Py_ssize_t at = 0; call->timestamps && at < call->block_count; at++) PyBuffer_Release(&call->timestamps[at]);
    PyBuffer_Release(&call->joined);
    PyMem_Free(call->timestamps);
    PyMem_Free(call->operands);
    PyMem_Free(call->nodes);
}

PyObject *kernel_fill_masks(PyObject *module, PyObject *args) {
    PyObject *nodes, *operands, *timestamps, *joined, *result = NULL;
    long long first_ms, last_ms;
    (void)module;
    if (!PyArg_ParseTuple(args, "O!O!O!LLO:fill_masks", &PyList_Type, &nodes, &PyList_Type, &operands, &PyList_Type,
                          &timestamps, &first_ms, &last_ms, &joined))
        return NULL;
    Call call = {
        .node_count = PyList_Size(nodes),
        .operand_count = PyList_Size(operands),
        .block_count = PyList_Size(timestamps),
        .evaluate_leaf = choose_leaf_function(),
    };
    if (!call.node_count || !call.block_count || call.operand_count % call.block_count)
        return PyErr_Format(PyExc_ValueError, "expected a node, a block, and an operand for each leaf and block");
    if ((call.nodes = allocate(call.node_count, sizeof(Node))) &&
        (call.operands = allocate(call.operand_count, sizeof(Operand))) &&
        (call.timestamps = allocate(call.block_count, sizeof(Py_buffer))) && read_nodes(nodes, &call) &&
        read_blocks(timestamps, joined, &call) && read_operands(operands, &call))
        result = run_call(&call, first_ms, last_ms);
    release_call(&call);
    return result || PyErr_Occurred() ? result : Py_NewRef(Py_None);
}
