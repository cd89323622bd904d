/* Converts the nodes of `binary_nodes.h` to their contents, which `store/decoding/selection.py` describes.
 *
 * The usual values are converted here. The others are passed to the function with which the Python reader converts
 * them. A function returns false or NULL to decline the record, and has failed if it has also set an exception.
 */
#pragma once
#include "binary_nodes.h"
#include "json_syntax.h"

enum { MS_NS = 1000000, SECOND_NS = 1000000000, SCALE_MAX = 18, NUMBER_BYTES = 24 };

typedef enum { IS_NULL, IS_BOOLEAN, IS_INTEGER, IS_REAL, IS_TEXT, IS_TIME, IS_DECIMAL, IS_OBJECT, IS_CONTAINER } Sort;

typedef struct {
    Sort sort;
    Node *node;
    PyObject *object; /* the content itself, or NULL if it has not been created */
    int64_t integer;  /* also a boolean, an unscaled decimal, or the `plain` number of a time */
    int64_t ns, scale;
    double real;
    Cursor text;
} Content;

/* `kept` is a list that owns the objects of the current record. With `is_brief`, no Python code is called. */
typedef struct {
    Tree tree;
    PyObject *kept;
    int is_brief;
} Decoder;

/* Hand a new reference, or NULL, over to `kept`. */
static PyObject *keep(Decoder *decoder, PyObject *object) {
    bool is_kept = object && PyList_Append(decoder->kept, object) == 0;
    Py_XDECREF(object);
    return is_kept ? object : NULL;
}

/* Call a function, and keep its result. This releases `argument`, which may be NULL. */
static PyObject *call(Decoder *decoder, PyObject *function, PyObject *argument) {
    PyObject *result = argument && !decoder->is_brief ? PyObject_CallFunctionObjArgs(function, argument, NULL) : NULL;
    Py_XDECREF(argument);
    return keep(decoder, result);
}

static PyObject *convert_in_python(Decoder *decoder, const Node *node) {
    const char *bytes = (const char *)node->bytes.at;
    return call(decoder, node->type->convert, PyBytes_FromStringAndSize(bytes, node->bytes.end - node->bytes.at));
}

static bool get_utf8(PyObject *text, Cursor *utf8) {
    Py_ssize_t size;
    const uint8_t *at = (const uint8_t *)PyUnicode_AsUTF8AndSize(text, &size);
    if (at) *utf8 = (Cursor){at, at + size};
    else PyErr_Clear(); /* It has a lone surrogate. */
    return at != NULL;
}

/* Set the content from a borrowed object, which may be NULL. */
static bool set_object(Content *to, PyObject *object) {
    int overflow = 0;
    to->sort = IS_OBJECT, to->object = object;
    if (!object) return false;
    if (PyUnicode_CheckExact(object)) return to->sort = IS_TEXT, get_utf8(object, &to->text);
    if (object == Py_None)
        to->sort = IS_NULL;
    else if (PyFloat_CheckExact(object))
        to->sort = IS_REAL, to->real = PyFloat_AsDouble(object);
    else if (PyLong_CheckExact(object) || PyBool_Check(object)) {
        to->integer = PyLong_AsLongLongAndOverflow(object, &overflow);
        if (!overflow) to->sort = PyBool_Check(object) ? IS_BOOLEAN : IS_INTEGER;
    }
    return true;
}

static inline bool is_utf8(Cursor text) {
    for (uint64_t word; text.end - text.at >= 8; text.at += 8)
        if (memcpy(&word, text.at, 8), word & 0x8080808080808080) break;
    for (int byte; (byte = take(&text)) != END;)
        if (byte >= 0x80 && !skip_character(&text, byte)) return false;
    return true;
}

static inline int64_t divide_down(int64_t number, int64_t by) { return number / by - (number % by < 0); }

static inline int64_t unzigzag(uint64_t raw) { return (int64_t)(raw >> 1) ^ -(int64_t)(raw & 1); }

/* Return a varint, or a little-endian number of at most 8 bytes. */
static inline uint64_t get_bits(const Node *node) {
    Py_ssize_t size = node->bytes.end - node->bytes.at;
    uint64_t bits = 0;
    if (node->type->size == VARINT) return node->raw;
    if (size == 8 && __BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__) return memcpy(&bits, node->bytes.at, 8), bits;
    for (size = Py_MIN(size, 8); size--;) bits = bits << 8 | node->bytes.at[size];
    return bits;
}

/* The twin of `store.encoding.float32.widen_float32`, for the magnitudes at which all of these products are exact. */
static bool widen_float(uint32_t bits, double *real) {
    static const double POWERS[] = {1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12};
    float number;
    memcpy(&number, &bits, sizeof number);
    double size = fabs(*real = number);
    if (FLT_EVAL_METHOD != 0 || !(size >= 1e-4 && size < 1e6)) return size == 0;
    int power = 0;
    while (size * POWERS[power] < 1e5) power++;
    for (int last = power + 3; power <= last; power++)
        if ((float)(*real = nearbyint(number * POWERS[power]) / POWERS[power]) == number) break;
    return true;
}

/* Read big-endian two's complement, unless the number or its scale is large. */
static bool set_decimal(Content *to, Cursor bytes, int64_t scale) {
    if (scale < 0 || scale > SCALE_MAX || bytes.end - bytes.at > 16) return false;
    to->sort = IS_DECIMAL, to->scale = scale, to->integer = bytes.at < bytes.end && *bytes.at >= 0x80 ? -1 : 0;
    while (bytes.at < bytes.end) {
        if (__builtin_mul_overflow(to->integer, 256, &to->integer)) return false;
        to->integer += *bytes.at++;
    }
    return true;
}

static inline bool set_time(Content *to, int64_t count, int64_t unit_ns, int64_t more_ns) {
    if (__builtin_mul_overflow(count, unit_ns, &to->ns) || __builtin_add_overflow(to->ns, more_ns, &to->ns))
        return false;
    to->sort = IS_TIME, to->integer = to->node->type->form == CONNECT_TIME ? count : divide_down(to->ns, MS_NS);
    return true;
}

static bool set_symbol(Decoder *decoder, const Node *node, Content *to) {
    long long number = decoder->tree.is_avro ? unzigzag(node->raw) : (int32_t)node->raw;
    PyObject *key = PyLong_FromLongLong(number), *name = key ? PyDict_GetItem(node->type->convert, key) : NULL;
    if (key && !name && !decoder->tree.is_avro) name = keep(decoder, PyObject_Str(key));
    Py_XDECREF(key);
    return set_object(to, name);
}

/* Read the content of a node, which is null if that is NULL. A container is not expanded. */
static inline bool read_content(Decoder *decoder, Node *node, Content *to) {
    to->sort = IS_NULL, to->node = node, to->object = NULL;
    if (!node) return true;
    if (node->absent) return set_object(to, node->absent);
    const Type *type = node->type;
    if (type->form >= WRAPPER && type->form <= DECIMAL_MESSAGE && !expand(&decoder->tree, node)) return false;
    if (type->form == WRAPPER) to->node = node = node->children, type = node->type;
    const Node *parts = node->children;
    uint64_t mask = type->argument == 32 ? UINT32_MAX : UINT64_MAX, bits;
    switch (type->form) {
    case NOTHING: return true;
    case BOOLEAN: return to->sort = IS_BOOLEAN, to->integer = get_bits(node) != 0, true;
    case ZIGZAG: return to->sort = IS_INTEGER, to->integer = unzigzag(node->raw & mask), true;
    case SIGNED:
        bits = get_bits(node);
        return to->sort = IS_INTEGER, to->integer = type->argument == 32 ? (int32_t)bits : (int64_t)bits, true;
    case UNSIGNED:
        bits = get_bits(node) & mask;
        if (bits <= INT64_MAX) return to->sort = IS_INTEGER, to->integer = (int64_t)bits, true;
        return set_object(to, keep(decoder, PyLong_FromUnsignedLongLong(bits)));
    case DOUBLE: return bits = get_bits(node), memcpy(&to->real, &bits, 8), to->sort = IS_REAL, true;
    case STRING:
        to->sort = IS_TEXT, to->text = node->bytes;
        return spend(&decoder->tree, (to->text.end - to->text.at) / BYTES_PER_STEP) && is_utf8(to->text);
    case SYMBOL: return set_symbol(decoder, node, to);
    case RECORD: case ARRAY: case MAP: return to->sort = IS_CONTAINER, true;
    case FLOAT:
        if (widen_float((uint32_t)get_bits(node), &to->real)) return to->sort = IS_REAL, true;
        break;
    case TIME: case CONNECT_TIME:
        if (set_time(to, unzigzag(node->raw), type->argument, 0)) return true;
        break;
    case TIME_MESSAGE:
        if (parts && set_time(to, (int64_t)parts[0].raw, SECOND_NS, (int32_t)parts[1].raw)) return true;
        break;
    case DECIMAL:
        if (set_decimal(to, node->bytes, type->argument)) return true;
        break;
    case DECIMAL_MESSAGE:
        if (parts && set_decimal(to, parts[0].bytes, (int32_t)parts[1].raw)) return true;
        break;
    case CONVERTED: break;
    default: return false;
    }
    return set_object(to, convert_in_python(decoder, node));
}

/* Write `number / 10^scale` with `scale` decimal places at the end of a buffer of NUMBER_BYTES. */
static Cursor write_number(int64_t number, int64_t scale, uint8_t *buffer) {
    uint8_t *end = buffer + NUMBER_BYTES, *at = end;
    uint64_t left = number < 0 ? 0 - (uint64_t)number : (uint64_t)number;
    for (int64_t place = 0; left || place <= scale; place++, left /= 10) {
        if (place && place == scale) *--at = '.';
        *--at = (uint8_t)('0' + left % 10);
    }
    if (number < 0) *--at = '-';
    return (Cursor){at, end};
}

/* Read the key of a map as text, which may be written to a buffer of NUMBER_BYTES. */
static bool read_key(Decoder *decoder, Node *node, uint8_t *buffer, Cursor *text) {
    Content key;
    if (!spend(&decoder->tree, 1) || !read_content(decoder, node, &key)) return false;
    if (key.sort == IS_INTEGER) return *text = write_number(key.integer, 0, buffer), true;
    if (key.sort == IS_BOOLEAN) return *text = written_text(&(Value){key.integer ? TRUE_WORD : FALSE_WORD}), true;
    return key.sort == IS_TEXT && (*text = key.text, true);
}

static PyObject *make_text(Cursor text) {
    return PyUnicode_FromStringAndSize((const char *)text.at, text.end - text.at);
}

/* Return a new reference to a scalar content as the Python reader returns it. */
static PyObject *make_scalar(Decoder *decoder, const Content *from) {
    if (from->object) return Py_NewRef(from->object);
    switch (from->sort) {
    case IS_NULL: return Py_NewRef(Py_None);
    case IS_BOOLEAN: return PyBool_FromLong(from->integer != 0);
    case IS_INTEGER: return PyLong_FromLongLong(from->integer);
    case IS_REAL: return PyFloat_FromDouble(from->real);
    case IS_TEXT: return make_text(from->text);
    default: return Py_XNewRef(convert_in_python(decoder, from->node));
    }
}

/* How to build a document: `finish` converts the scalars that JSON lacks. If `is_plain` is set, times and decimals
 * become numbers, as in `store/decoding/documents.py`. */
typedef struct {
    PyObject *finish;
    bool is_plain;
} Style;

static PyObject *make_document(Decoder *decoder, const Content *from, Style style, int depth);

static PyObject *make_container(Decoder *decoder, Node *node, Style style, int depth) {
    if (depth > NESTING_MAX || !expand(&decoder->tree, node) || !spend(&decoder->tree, node->count)) return NULL;
    int form = node->type->form;
    PyObject *found = form == ARRAY ? PyList_New(0) : PyDict_New();
    for (Py_ssize_t i = 0; found && i < node->count; i++) {
        uint8_t buffer[NUMBER_BYTES];
        Cursor text;
        Content child;
        PyObject *name = form == RECORD ? Py_NewRef(node->type->members[i].name) : NULL, *item = NULL;
        if (form == MAP && read_key(decoder, &node->children[i++], buffer, &text)) name = make_text(text);
        if ((name || form == ARRAY) && read_content(decoder, &node->children[i], &child))
            item = make_document(decoder, &child, style, depth + 1);
        if (!item || (name ? PyDict_SetItem(found, name, item) : PyList_Append(found, item))) Py_CLEAR(found);
        Py_XDECREF(name);
        Py_XDECREF(item);
    }
    return found;
}

/* Return a new reference to a content with everything inside it. */
static PyObject *make_document(Decoder *decoder, const Content *from, Style style, int depth) {
    const int64_t exact_max = (int64_t)1 << 53;
    double power = 1;
    switch (from->sort) {
    case IS_CONTAINER: return make_container(decoder, from->node, style, depth);
    case IS_TIME:
        if (style.is_plain || from->node->type->form == CONNECT_TIME) return PyLong_FromLongLong(from->integer);
        break;
    case IS_DECIMAL:
        if (!from->scale) return PyLong_FromLongLong(from->integer);
        if (!style.is_plain || FLT_EVAL_METHOD != 0 || from->integer > exact_max || from->integer < -exact_max) break;
        for (int64_t i = 0; i < from->scale; i++) power *= 10;
        return PyFloat_FromDouble((double)from->integer / power);
    case IS_OBJECT: break;
    default:
        if (from->sort != IS_REAL || isfinite(from->real)) return make_scalar(decoder, from);
    }
    return Py_XNewRef(call(decoder, style.finish, make_scalar(decoder, from)));
}
