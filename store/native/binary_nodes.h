/* Locates the values in an Avro or Protobuf record, following the table of `store/decoding/wire_types.py`.
 *
 * Each value becomes a Node. Lists, maps and nested messages are only expanded when a path leads into them.
 *
 * A function returns false to *decline* the record, which the Python reader then decodes. So this file knows only the
 * ordinary encodings, and has no rules for damaged values, repeated occurrences of a field, or groups.
 */
#pragma once
#include "kernel.h"

/* As in `store.decoding.wire_types`. */
typedef enum {
    UNUSUAL, NOTHING, BOOLEAN, SIGNED, UNSIGNED, ZIGZAG, FLOAT, DOUBLE, STRING, SYMBOL, TIME, CONNECT_TIME, DECIMAL,
    CONVERTED, WRAPPER, TIME_MESSAGE, DECIMAL_MESSAGE, UNION, RECORD, ARRAY, MAP,
} Form;
enum { VARINT = -1, PREFIXED = -2 };

/* A record is declined beyond these limits. A step is about the work for one value. Steps are counted because values
 * may take no bytes, so that the size alone does not bound the work. */
enum { NESTING_MAX = 32, NODES_MAX = 1 << 15, RECORD_BYTES_MAX = TURN_BYTES };
enum { STEPS_MIN = 4096, STEPS_PER_BYTE = 64, STEPS_MAX = 1 << 22, BYTES_PER_STEP = 16 };

typedef struct Type Type;

typedef struct {
    PyObject *name, *absent;
    const Type *type;
    int number, oneof;
} Member;

struct Type {
    int form, size, member_count;
    long long argument;
    PyObject *convert;
    Member *members;
};

typedef struct Node {
    const Type *type;
    PyObject *tag;         /* the name of its union branch, or NULL */
    PyObject *absent;      /* the content of a field that its message lacks, or NULL */
    Cursor bytes;          /* without a length; for a repeated field, the part of the message with all occurrences */
    uint64_t raw;          /* a varint, or the number of a repeated field */
    struct Node *children; /* NULL until it is expanded; a map has each key before its value */
    Py_ssize_t count;      /* the children, or before the expansion of a Protobuf field, its occurrences */
} Node;

/* The state of one record. `nodes` has room for NODES_MAX. */
typedef struct {
    bool is_avro;
    Node *nodes;
    Py_ssize_t node_count, steps_given, steps_left;
} Tree;

static inline bool spend(Tree *tree, Py_ssize_t steps) { return (tree->steps_left -= steps) >= 0; }

static inline Node *take_nodes(Tree *tree, Py_ssize_t count) {
    if (count > NODES_MAX - tree->node_count || !spend(tree, count)) return NULL;
    tree->node_count += count;
    return tree->nodes + tree->node_count - count;
}

/* Read a varint of at most 64 bits. */
static inline bool read_unsigned(Cursor *from, uint64_t *value) {
    uint64_t found = 0;
    for (unsigned shift = 0; from->at < from->end; shift += 7) {
        uint8_t byte = *from->at++;
        if (shift == 63 && byte > 1) return false;
        found |= (uint64_t)(byte & 0x7F) << shift;
        if (byte < 0x80) return *value = found, true;
    }
    return false;
}

/* Read a tag or a length of Protobuf, which has at most 32 bits in 5 bytes. */
static inline bool read_short(Cursor *from, uint64_t *value) {
    const uint8_t *start = from->at;
    return read_unsigned(from, value) && from->at - start <= 5 && *value <= UINT32_MAX;
}

/* Read a value that has `size` bytes, or is a VARINT, or is PREFIXED with its length. */
static inline bool read_encoded(const Tree *tree, int size, Cursor *from, Node *node) {
    uint64_t length = size > 0 ? (uint64_t)size : 0;
    if (size == PREFIXED) {
        if (tree->is_avro ? !read_unsigned(from, &length) || length & 1 : !read_short(from, &length)) return false;
        length >>= tree->is_avro;
    }
    node->bytes.at = from->at;
    if (size == VARINT ? !read_unsigned(from, &node->raw) : length > (uint64_t)(from->end - from->at)) return false;
    node->bytes.end = from->at += length;
    return true;
}

/* --------------------------------------------------------------------------------------------------------- Avro -- */

static bool read_avro(Tree *tree, const Type *type, Cursor *from, Node *node, int depth);

/* Read the blocks of an array or map. This fills the node's children if it has any, and otherwise counts them. */
static bool read_blocks(Tree *tree, Node *node, Cursor *from, int depth) {
    const Type *type = node->type;
    Py_ssize_t done = 0;
    for (uint64_t head, size = 0; read_unsigned(from, &head);) {
        if (!head) return node->children ? done == node->count : (node->count = done, true);
        bool has_size = head & 1;
        if (has_size && !read_unsigned(from, &size)) return false;
        const uint8_t *start = from->at;
        for (uint64_t left = head / 2 + has_size; left; left--)
            for (int i = 0; i < type->member_count; i++, done++) {
                if (node->children && done == node->count) return false;
                Node *child = node->children ? &node->children[done] : NULL;
                if (!read_avro(tree, type->members[i].type, from, child, depth + 1)) return false;
            }
        if (has_size && size != 2 * (uint64_t)(from->at - start)) return false;
    }
    return false;
}

/* Read a value into `node`, or only check it if that is NULL. */
static bool read_avro(Tree *tree, const Type *type, Cursor *from, Node *node, int depth) {
    Node ignored;
    PyObject *tag = NULL;
    if (depth > NESTING_MAX || !spend(tree, 1)) return false;
    if (type->form == UNION) {
        uint64_t index;
        if (!read_unsigned(from, &index) || index & 1 || index / 2 >= (uint64_t)type->member_count) return false;
        tag = type->members[index / 2].name;
        type = type->members[index / 2].type;
    }
    if (!node) node = &ignored;
    *node = (Node){.type = type, .tag = tag, .bytes = *from};
    switch (type->form) {
    case UNUSUAL: case UNION: return false;
    case ARRAY: case MAP: return read_blocks(tree, node, from, depth);
    case RECORD:
        if (node != &ignored && !(node->children = take_nodes(tree, node->count = type->member_count))) return false;
        for (int i = 0; i < type->member_count; i++)
            if (!read_avro(tree, type->members[i].type, from, node->children ? &node->children[i] : NULL, depth + 1))
                return false;
        return true;
    default: return read_encoded(tree, type->size, from, node);
    }
}

/* ----------------------------------------------------------------------------------------------------- Protobuf -- */

/* Read a field's number, the size that its wire type means, and its value. */
static inline bool read_field(Tree *tree, Cursor *from, int *number, int *size, Node *node) {
    static const int SIZES[8] = {[0] = VARINT, [1] = 8, [2] = PREFIXED, [5] = 4};
    uint64_t tag;
    if (!spend(tree, 1) || !read_short(from, &tag)) return false;
    *number = (int)(tag >> 3), *size = SIZES[tag & 7];
    return *number && *size && read_encoded(tree, *size, from, node);
}

/* Read a message into a new node for each member of `type`. Except in a RECORD, an absent one is zero or empty. */
static Node *read_message(Tree *tree, const Type *type, Cursor from) {
    Node *nodes = take_nodes(tree, type->member_count), found = {0};
    for (int i = 0; nodes && i < type->member_count; i++) {
        const Member *member = &type->members[i];
        bool has_absent = type->form == RECORD && member->type->form < ARRAY;
        nodes[i] = (Node){member->type, .absent = has_absent ? member->absent : NULL, .bytes = {from.at, from.at}};
    }
    uint64_t oneofs = 0;
    for (int at = 0, number, size; nodes && from.at < from.end;) {
        const uint8_t *start = from.at;
        if (!read_field(tree, &from, &number, &size, &found)) return NULL;
        /* Fields are usually written in their order, so the search continues from the last one. */
        int left = type->member_count;
        for (; left && type->members[at].number != number; left--) at = at + 1 < type->member_count ? at + 1 : 0;
        if (!spend(tree, (type->member_count - left) / 4)) return NULL;
        if (!left) continue;
        const Member *member = &type->members[at];
        Node *node = &nodes[at];
        if (member->type->form >= ARRAY) {
            if (!node->count++) node->bytes.at = start;
            node->bytes.end = from.at, node->raw = (uint64_t)number;
            continue;
        }
        uint64_t oneof = member->oneof < 0 ? 0 : (uint64_t)1 << member->oneof % 64;
        if (node->count++ || size != member->type->size || oneofs & oneof) return NULL;
        oneofs |= oneof;
        node->absent = NULL, node->bytes = found.bytes, node->raw = found.raw;
    }
    return nodes;
}

/* Append the entries of a map, or the items of a repeated field, which may be packed, to the tree's nodes. */
static bool read_repeated(Tree *tree, const Node *node) {
    Node found = {.type = node->type->members->type}, *item;
    int number, size;
    for (Cursor from = node->bytes; from.at < from.end;) {
        if (!read_field(tree, &from, &number, &size, &found)) return false;
        if ((uint64_t)number != node->raw) continue;
        if (node->type->form == MAP) {
            if (size != PREFIXED || !read_message(tree, node->type, found.bytes)) return false;
        } else if (size == found.type->size) {
            if (!(item = take_nodes(tree, 1))) return false;
            *item = found;
        } else if (size != PREFIXED)
            return false;
        else
            for (Cursor packed = found.bytes; packed.at < packed.end; *item = found)
                if (!(item = take_nodes(tree, 1)) || !read_encoded(tree, found.type->size, &packed, &found))
                    return false;
    }
    return true;
}

/* ------------------------------------------------------------------------------------------------- both formats -- */

/* Find the children of a record, message, list or map. */
static inline bool expand(Tree *tree, Node *node) {
    if (node->children) return true;
    Cursor from = node->bytes;
    if (node->type->form < ARRAY) {
        node->count = node->type->member_count;
        return (node->children = read_message(tree, node->type, from)) != NULL;
    }
    if (tree->is_avro) return (node->children = take_nodes(tree, node->count)) && read_blocks(tree, node, &from, 0);
    Py_ssize_t first = tree->node_count;
    if (!read_repeated(tree, node)) return false;
    node->children = tree->nodes + first, node->count = tree->node_count - first;
    return true;
}

/* Start a new tree and return its root, or NULL to decline. The root is a record, a list or null. */
static Node *read_root(Tree *tree, const Type *type, Cursor from) {
    Py_ssize_t size = from.end - from.at;
    if (size > RECORD_BYTES_MAX) return NULL;
    tree->node_count = 1;
    tree->steps_left = tree->steps_given = Py_MIN(STEPS_MAX, STEPS_MIN + STEPS_PER_BYTE * size);
    Node *root = tree->nodes;
    *root = (Node){type, .bytes = from};
    if (!tree->is_avro) return type->form == RECORD && expand(tree, root) ? root : NULL;
    if (!read_avro(tree, type, &from, root, 0) || from.at != from.end) return NULL;
    return root->type->form == RECORD || root->type->form == ARRAY || root->type->form == NOTHING ? root : NULL;
}
