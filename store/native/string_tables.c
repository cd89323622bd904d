/* `StringTable`, the dictionary of a string column, and functions on the strings that some codes select.
 *
 * `store/model/dictionaries.py` describes them and has the Python twins. All of them hold the GIL, so any thread may
 * read a table while another one adds to it.
 */
#include "kernel.h"

/* An entry of the hash table, which is probed linearly. `number` is the code plus one, or 0 if the slot is free. */
typedef struct {
    uint32_t hash, number;
} Slot;

/* String i is data[offsets[i] : offsets[i + 1]]. There are `mask + 1` slots, and offsets for 3/4 as many strings. */
typedef struct {
    PyObject_HEAD
    uint8_t *data;
    size_t *offsets;
    Slot *slots;
    PyObject **objects;
    size_t count, mask, data_capacity, object_count, object_bytes;
} Table;

/* A small table keeps the Python objects of its short strings, because queries read them again and again. */
enum { OBJECTS_MAX = 8192, OBJECT_TEXT_MAX = 64, OBJECT_BYTES = 64 };
enum { SLOTS_MIN = 8, DATA_BYTES_MIN = 64, STRINGS_MAX = 1 << 30 };

static PyObject *table_type;
/* Secret seeds keep producers from choosing strings that collide. Codes do not depend on them. */
static uint64_t seeds[3];

static inline uint64_t load(const uint8_t *at, size_t bytes) {
    uint64_t word = 0;
    return memcpy(&word, at, bytes), word;
}

static inline uint64_t fold(uint64_t left, uint64_t right) {
    unsigned __int128 product = (unsigned __int128)left * right;
    return (uint64_t)product ^ (uint64_t)(product >> 64);
}

/* The construction is that of wyhash. */
static inline uint64_t hash_text(Cursor text) {
    size_t size = (size_t)(text.end - text.at);
    uint64_t state = seeds[0], first = 0, last = 0;
    for (const uint8_t *at = text.at; text.end - at > 16; at += 16)
        state = fold(load(at, 8) ^ seeds[1], load(at + 8, 8) ^ state);
    if (size >= 8)
        first = load(size > 16 ? text.end - 16 : text.at, 8), last = load(text.end - 8, 8);
    else if (size >= 4)
        first = load(text.at, 4), last = load(text.end - 4, 4);
    else if (size)
        first = (uint64_t)text.at[0] << 16 | (uint64_t)text.at[size / 2] << 8 | text.end[-1];
    return fold(fold(first ^ seeds[1], last ^ state) ^ size, seeds[2]);
}

static inline Cursor get_text(const Table *table, size_t code) {
    return (Cursor){table->data + table->offsets[code], table->data + table->offsets[code + 1]};
}

/* Return the slot that has the text, or else the free slot where it belongs. */
static inline Slot *find_slot(const Table *table, Cursor text, uint32_t hash) {
    for (size_t at = hash & table->mask;; at = (at + 1) & table->mask) {
        Slot *slot = &table->slots[at];
        if (!slot->number) return slot;
        if (slot->hash != hash) continue;
        Cursor known = get_text(table, slot->number - 1);
        Py_ssize_t size = text.end - text.at;
        if (known.end - known.at == size && has_same_bytes(known.at, text.at, size)) return slot;
    }
}

static inline size_t count_offsets(size_t slot_count) { return slot_count / 4 * 3 + 1; }

static bool resize_slots(Table *table, size_t slot_count) {
    Slot *slots = slot_count > STRINGS_MAX ? NULL : PyMem_Calloc(slot_count, sizeof *slots);
    size_t *offsets = slots ? PyMem_Realloc(table->offsets, count_offsets(slot_count) * sizeof *offsets) : NULL;
    if (!offsets) return PyMem_Free(slots), PyErr_NoMemory(), false;
    for (size_t from = 0; table->slots && from <= table->mask; from++) {
        if (!table->slots[from].number) continue;
        size_t at = table->slots[from].hash & (slot_count - 1);
        while (slots[at].number) at = (at + 1) & (slot_count - 1);
        slots[at] = table->slots[from];
    }
    PyMem_Free(table->slots);
    offsets[0] = 0;
    table->slots = slots, table->offsets = offsets, table->mask = slot_count - 1;
    return true;
}

static bool resize_data(Table *table, size_t capacity) {
    uint8_t *data = PyMem_Realloc(table->data, capacity);
    if (!data) return PyErr_NoMemory(), false;
    table->data = data, table->data_capacity = capacity;
    return true;
}

int32_t add_string(PyObject *object, Cursor text) {
    Table *table = (Table *)object;
    uint32_t hash = (uint32_t)hash_text(text);
    Slot *slot = find_slot(table, text, hash);
    if (slot->number) return (int32_t)slot->number - 1;
    size_t start = table->offsets[table->count], end = start + (size_t)(text.end - text.at);
    if (end > table->data_capacity && !resize_data(table, end + start / 4)) return -1;
    if (table->count + 1 == count_offsets(table->mask + 1)) {
        if (!resize_slots(table, 2 * (table->mask + 1))) return -1;
        slot = find_slot(table, text, hash);
    }
    memcpy(table->data + start, text.at, end - start);
    table->offsets[++table->count] = end;
    *slot = (Slot){hash, (uint32_t)table->count};
    return (int32_t)table->count - 1;
}

bool is_string_table(PyObject *object) { return Py_IS_TYPE(object, (PyTypeObject *)table_type); }

/* Get the bytes of a Python string, which the new reference in `owner` keeps alive. */
static bool encode_text(PyObject *string, PyObject **owner, Cursor *text) {
    Py_ssize_t size;
    const char *at = PyUnicode_AsUTF8AndSize(string, &size);
    Py_CLEAR(*owner);
    if (at) {
        *owner = Py_NewRef(string);
    } else {
        PyErr_Clear();
        if (!(*owner = PyUnicode_AsEncodedString(string, "utf-8", "surrogateescape"))) return false;
        at = PyBytes_AsString(*owner), size = PyBytes_Size(*owner);
    }
    *text = (Cursor){(const uint8_t *)at, (const uint8_t *)at + size};
    return true;
}

/* --------------------------------------------------------------------------------------------- selected strings -- */

/* The arguments (strings, codes, is_null). Without codes, row i has string i. `strings` is any sequence of str. */
typedef struct {
    PyObject *strings, *owner;
    const Table *table;
    Py_buffer codes, is_null;
    Py_ssize_t rows, string_count;
} Selection;

/* Read the arguments. The caller releases the selection in any case. */
static bool get_selection(PyObject *strings, PyObject *codes, PyObject *is_null, Selection *to) {
    *to = (Selection){.strings = strings, .table = is_string_table(strings) ? (const Table *)strings : NULL};
    if ((to->rows = to->string_count = PySequence_Size(strings)) < 0) return false;
    if (codes != Py_None) {
        if (PyObject_GetBuffer(codes, &to->codes, PyBUF_STRIDES)) return false;
        if (to->codes.ndim != 1 || !to->codes.strides || (to->codes.itemsize != 4 && to->codes.itemsize != 8))
            return PyErr_SetString(PyExc_ValueError, "the codes must be an array of int32 or int64"), false;
        to->rows = to->codes.shape[0];
    }
    return is_null == Py_None || get_strided(is_null, &to->is_null, to->rows, 1);
}

static bool parse_selection(PyObject *args, Selection *to) {
    PyObject *strings, *codes, *is_null;
    *to = (Selection){0};
    return PyArg_ParseTuple(args, "OOO", &strings, &codes, &is_null) && get_selection(strings, codes, is_null, to);
}

/* Release the selection, and return the result unless an exception is set. */
static PyObject *finish(Selection *selection, PyObject *result) {
    if (PyErr_Occurred()) Py_CLEAR(result);
    Py_XDECREF(selection->owner);
    PyBuffer_Release(&selection->codes);
    PyBuffer_Release(&selection->is_null);
    return result;
}

static inline bool is_null_at(const Selection *from, Py_ssize_t row) {
    return from->is_null.obj && read_integer(&from->is_null, row);
}

/* Return a row's code, or -1 with an exception set. */
static inline int64_t get_code(const Selection *from, Py_ssize_t row) {
    int64_t code = from->codes.obj ? read_integer(&from->codes, row) : row;
    if (code >= 0 && code < from->string_count) return code;
    PyErr_Format(PyExc_IndexError, "the code %lld is not among %zd strings", (long long)code, from->string_count);
    return -1;
}

/* Get a row's text, which is empty for null. It is valid until the next call. */
static inline bool read_row(Selection *from, Py_ssize_t row, Cursor *text) {
    static const uint8_t EMPTY[1];
    if (is_null_at(from, row)) return *text = (Cursor){EMPTY, EMPTY}, true;
    int64_t code = get_code(from, row);
    if (code < 0) return false;
    if (from->table) return *text = get_text(from->table, (size_t)code), true;
    PyObject *string = PySequence_GetItem(from->strings, (Py_ssize_t)code);
    bool is_read = string && encode_text(string, &from->owner, text);
    Py_XDECREF(string);
    return is_read;
}

/* Create a bytearray for `count` items, and point `items` at them. */
static PyObject *make_array(Py_ssize_t count, size_t item_bytes, void *items) {
    if (count > PY_SSIZE_T_MAX / 8) return PyErr_NoMemory();
    PyObject *array = PyByteArray_FromStringAndSize(NULL, count * (Py_ssize_t)item_bytes);
    char *first = array ? PyByteArray_AsString(array) : NULL;
    return memcpy(items, &first, sizeof first), array;
}

static Py_ssize_t count_bytes(Selection *from) {
    Py_ssize_t total = 0;
    Cursor text;
    for (Py_ssize_t row = 0; row < from->rows; row++) {
        if (!read_row(from, row, &text)) return -1;
        total += text.end - text.at;
    }
    return total;
}

PyObject *kernel_measure_texts(PyObject *module, PyObject *args) {
    Selection from;
    (void)module;
    return finish(&from, parse_selection(args, &from) ? PyLong_FromSsize_t(count_bytes(&from)) : NULL);
}

PyObject *kernel_expand_strings(PyObject *module, PyObject *args) {
    Selection from;
    int32_t *offsets = NULL;
    (void)module;
    Py_ssize_t total = parse_selection(args, &from) ? count_bytes(&from) : -1, end = 0;
    if (total > INT32_MAX) PyErr_SetString(PyExc_OverflowError, "the strings of one column have more than 2 GiB");
    if (total < 0 || total > INT32_MAX) return finish(&from, NULL);
    PyObject *ends = make_array(from.rows + 1, sizeof *offsets, &offsets);
    PyObject *data = ends ? PyBytes_FromStringAndSize(NULL, total) : NULL;
    if (!data) return Py_XDECREF(ends), finish(&from, NULL);
    char *to = PyBytes_AsString(data);
    Cursor text;
    offsets[0] = 0;
    for (Py_ssize_t row = 0; row < from.rows && read_row(&from, row, &text); row++) {
        if (text.end - text.at > total - end) { /* Threads without the GIL can write to the codes. */
            PyErr_SetString(PyExc_ValueError, "the codes changed while they were read");
            break;
        }
        memcpy(to + end, text.at, (size_t)(text.end - text.at));
        offsets[row + 1] = (int32_t)(end += text.end - text.at);
    }
    if (PyErr_Occurred()) return Py_DECREF(ends), finish(&from, data);
    return finish(&from, Py_BuildValue("NN", ends, data));
}

PyObject *kernel_hash_strings(PyObject *module, PyObject *args) {
    Selection from;
    uint64_t *hashes = NULL;
    Cursor text;
    (void)module;
    PyObject *result = parse_selection(args, &from) ? make_array(from.rows, sizeof *hashes, &hashes) : NULL;
    for (Py_ssize_t row = 0; result && row < from.rows && read_row(&from, row, &text); row++)
        hashes[row] = hash_text(text);
    return finish(&from, result);
}

/* ------------------------------------------------------------------------------------------------------ methods -- */

/* Clearing a cache of translated codes costs less than hashing unless it has many more entries than there are rows. */
enum { CACHED_CODES_PER_ROW = 16 };

static PyObject *table_add(PyObject *self, PyObject *args) {
    Selection from;
    int32_t *codes = NULL, *known = NULL;
    PyObject *result = parse_selection(args, &from) ? make_array(from.rows, sizeof *codes, &codes) : NULL;
    if (result && from.codes.obj && from.string_count / CACHED_CODES_PER_ROW <= from.rows &&
        !(known = allocate(from.string_count, sizeof *known)))
        return finish(&from, result);
    for (Py_ssize_t row = 0; result && row < from.rows; row++) {
        Cursor text;
        codes[row] = 0;
        if (is_null_at(&from, row)) continue;
        int64_t code = get_code(&from, row);
        if (code < 0) break;
        if (known && known[code]) {
            codes[row] = known[code] - 1;
            continue;
        }
        if (!read_row(&from, row, &text) || (codes[row] = add_string(self, text)) < 0) break;
        if (known) known[code] = codes[row] + 1;
    }
    PyMem_Free(known);
    return finish(&from, result);
}

static PyObject *table_add_spans(PyObject *self, PyObject *args) {
    PyObject *parts[3];
    Spans spans = {0};
    int32_t *codes = NULL;
    if (!PyArg_ParseTuple(args, "OOO:add_spans", &parts[0], &parts[1], &parts[2])) return NULL;
    Py_ssize_t rows = PyObject_Size(parts[1]);
    PyObject *result = rows >= 0 && get_spans(parts, rows, &spans) ? make_array(rows, sizeof *codes, &codes) : NULL;
    for (Py_ssize_t row = 0; result && row < rows; row++) {
        Cursor text;
        codes[row] = 0;
        if (((const int64_t *)spans.starts.buf)[row] < 0) continue;
        if (!find_piece(&spans, row, &text) || (codes[row] = add_string(self, text)) < 0) Py_CLEAR(result);
    }
    release_spans(&spans);
    return result;
}

static PyObject *table_find(PyObject *self, PyObject *string) {
    PyObject *owner = NULL;
    Cursor text;
    uint32_t number = 0;
    if (encode_text(string, &owner, &text))
        number = find_slot((Table *)self, text, (uint32_t)hash_text(text))->number;
    else if (PyErr_ExceptionMatches(PyExc_UnicodeEncodeError))
        PyErr_Clear();
    else
        return NULL;
    Py_XDECREF(owner);
    return number ? PyLong_FromUnsignedLong(number - 1) : Py_NewRef(Py_None);
}

/* A string to sort. `word` has 8 of its bytes in big-endian order, from where it may differ from its neighbors. */
typedef struct {
    uint64_t word;
    size_t code;
} SortItem;

static inline bool is_before(const Table *table, SortItem left, SortItem right) {
    if (left.word != right.word) return left.word < right.word;
    Cursor a = get_text(table, left.code), b = get_text(table, right.code);
    Py_ssize_t a_size = a.end - a.at, b_size = b.end - b.at;
    int order = memcmp(a.at, b.at, (size_t)(a_size < b_size ? a_size : b_size));
    return order ? order < 0 : a_size < b_size;
}

/* `spare` has room for as many items. */
static void merge_sort(const Table *table, SortItem *items, SortItem *spare, size_t count) {
    for (size_t width = 1; width < count; width *= 2) {
        for (size_t to = 0; to < count;) {
            size_t left = to, middle = Py_MIN(to + width, count), right = middle, end = Py_MIN(middle + width, count);
            while (left < middle && right < end) {
                bool is_right = is_before(table, items[right], items[left]);
                spare[to++] = items[is_right ? right : left];
                right += is_right, left += !is_right;
            }
            while (left < middle) spare[to++] = items[left++];
            while (right < end) spare[to++] = items[right++];
        }
        memcpy(items, spare, count * sizeof *items);
    }
}

enum { RADIX_ITEMS_MIN = 24, RADIX_DEPTH_MAX = 48 };

/* Sort items that agree in their first `shared + depth` bytes, by the next byte and then recursively. */
static void radix_sort(const Table *table, SortItem *items, SortItem *spare, size_t count, size_t shared, int depth) {
    for (size_t row = 0; depth % 8 == 0 && row < count; row++) {
        Cursor text = get_text(table, items[row].code);
        size_t size = (size_t)(text.end - text.at), first = shared + (size_t)depth;
        for (size_t at = first; at < first + 8; at++)
            items[row].word = items[row].word << 8 | (at < size ? text.at[at] : 0);
    }
    if (count < RADIX_ITEMS_MIN || depth == RADIX_DEPTH_MAX) {
        merge_sort(table, items, spare, count);
        return;
    }
    uint32_t ends[257] = {0};
    int shift = 56 - depth % 8 * 8;
    for (size_t row = 0; row < count; row++) ends[(items[row].word >> shift & 0xFF) + 1]++;
    for (int byte = 1; byte < 256; byte++) ends[byte] += ends[byte - 1];
    for (size_t row = 0; row < count; row++) spare[ends[items[row].word >> shift & 0xFF]++] = items[row];
    memcpy(items, spare, count * sizeof *items);
    for (uint32_t byte = 0, start = 0; byte < 256; start = ends[byte++])
        if (ends[byte] - start > 1) radix_sort(table, items + start, spare, ends[byte] - start, shared, depth + 1);
}

static bool is_utf8(Cursor text) {
    uint8_t bits = 0;
    for (const uint8_t *at = text.at; at < text.end; at++) bits |= *at;
    for (int byte; bits >= 0x80 && (byte = take(&text)) != END;)
        if (byte >= 0x80 && !skip_character(&text, byte)) return false;
    return true;
}

static PyObject *table_sort(PyObject *self, PyObject *codes) {
    const Table *table = (Table *)self;
    Selection from;
    int32_t *sorted = NULL;
    if (!get_selection(self, codes, Py_None, &from)) return finish(&from, NULL);
    SortItem *items = from.rows > STRINGS_MAX ? (void *)PyErr_NoMemory() : allocate(from.rows, 2 * sizeof *items);
    if (!items) return finish(&from, NULL);
    size_t count = (size_t)from.rows, shared = SIZE_MAX;
    for (size_t row = 0; row < count; row++) {
        int64_t code = get_code(&from, (Py_ssize_t)row);
        if (code < 0 || !is_utf8(get_text(table, (size_t)code)))
            return PyMem_Free(items), finish(&from, Py_NewRef(Py_None));
        items[row].code = (size_t)code;
        Cursor text = get_text(table, (size_t)code), first = get_text(table, items[0].code);
        size_t same = 0;
        while (same < shared && text.at + same < text.end && text.at[same] == first.at[same]) same++;
        shared = same;
    }
    radix_sort(table, items, items + count, count, shared, 0);
    PyObject *result = make_array(from.rows, sizeof *sorted, &sorted);
    for (size_t row = 0; result && row < count; row++) sorted[row] = (int32_t)items[row].code;
    PyMem_Free(items);
    return finish(&from, result);
}

static Py_ssize_t table_length(PyObject *self) { return (Py_ssize_t)((Table *)self)->count; }

static PyObject *table_item(PyObject *self, Py_ssize_t index) {
    Table *table = (Table *)self;
    size_t code = (size_t)index;
    if (code >= table->count) return PyErr_SetString(PyExc_IndexError, "string code out of range"), NULL;
    if (code < table->object_count && table->objects[code]) return Py_NewRef(table->objects[code]);
    Cursor text = get_text(table, code);
    Py_ssize_t size = text.end - text.at;
    PyObject *string = PyUnicode_DecodeUTF8((const char *)text.at, size, "surrogateescape");
    if (!string || table->count > OBJECTS_MAX || size > OBJECT_TEXT_MAX) return string;
    if (code >= table->object_count) {
        PyObject **objects = PyMem_Realloc(table->objects, table->count * sizeof *objects);
        if (!objects) return string;
        for (table->objects = objects; table->object_count < table->count;) objects[table->object_count++] = NULL;
    }
    table->objects[code] = Py_NewRef(string);
    table->object_bytes += OBJECT_BYTES + (size_t)size;
    return string;
}

static PyObject *table_subscript(PyObject *self, PyObject *key) {
    Py_ssize_t start, stop, step;
    if (!PySlice_Check(key)) {
        if ((start = PyNumber_AsSsize_t(key, PyExc_IndexError)) == -1 && PyErr_Occurred()) return NULL;
        return table_item(self, start < 0 ? start + table_length(self) : start);
    }
    if (PySlice_Unpack(key, &start, &stop, &step)) return NULL;
    Py_ssize_t count = PySlice_AdjustIndices(table_length(self), &start, &stop, step);
    PyObject *list = PyList_New(count);
    for (Py_ssize_t at = 0; list && at < count; at++) {
        PyObject *string = table_item(self, start + at * step);
        if (!string || PyList_SetItem(list, at, string)) Py_CLEAR(list);
    }
    return list;
}

static PyObject *table_size_bytes(PyObject *self, void *closure) {
    const Table *table = (Table *)self;
    size_t slot_count = table->mask + 1;
    (void)closure;
    return PyLong_FromSize_t(sizeof *table + table->data_capacity + slot_count * sizeof(Slot) + table->object_bytes +
                             count_offsets(slot_count) * sizeof(size_t) + table->object_count * sizeof(PyObject *));
}

static PyObject *table_new(PyTypeObject *type, PyObject *args, PyObject *keywords) {
    (void)keywords;
    Table *table = PyArg_ParseTuple(args, ":StringTable") ? (Table *)PyType_GenericAlloc(type, 0) : NULL;
    if (table && !(resize_slots(table, SLOTS_MIN) && resize_data(table, DATA_BYTES_MIN))) Py_CLEAR(table);
    return (PyObject *)table;
}

static void table_free(PyObject *self) {
    Table *table = (Table *)self;
    PyObject *type = (PyObject *)Py_TYPE(self);
    for (size_t code = 0; code < table->object_count; code++) Py_XDECREF(table->objects[code]);
    PyMem_Free(table->objects);
    PyMem_Free(table->slots);
    PyMem_Free(table->offsets);
    PyMem_Free(table->data);
    PyObject_Free(self);
    Py_DECREF(type);
}

static PyMethodDef METHODS[] = {
    {"add", table_add, METH_VARARGS, NULL},
    {"add_spans", table_add_spans, METH_VARARGS, NULL},
    {"find", table_find, METH_O, NULL},
    {"sort_codes", table_sort, METH_O, NULL},
    {0},
};
static PyGetSetDef PROPERTIES[] = {{.name = "size_bytes", .get = table_size_bytes}, {0}};
static PyType_Slot SLOTS[] = {
    {Py_tp_new, table_new},       {Py_tp_dealloc, table_free}, {Py_tp_methods, METHODS},
    {Py_tp_getset, PROPERTIES},   {Py_sq_length, table_length}, {Py_sq_item, table_item},
    {Py_mp_subscript, table_subscript}, {0},
};
static PyType_Spec SPEC = {"store._kernel.StringTable", sizeof(Table), 0, Py_TPFLAGS_DEFAULT, SLOTS};

int add_table_type(PyObject *module) {
    for (int i = 0; !table_type && i < 3; i++) {
        /* Python chooses a secret for the hashes of strings in each process. */
        PyObject *name = PyUnicode_FromFormat("seed %d", i);
        if (!name) return -1;
        seeds[i] = (uint64_t)PyObject_Hash(name) | 1;
        Py_DECREF(name);
    }
    if (!table_type && !(table_type = PyType_FromSpec(&SPEC))) return -1;
    return PyModule_AddObjectRef(module, "StringTable", table_type);
}
