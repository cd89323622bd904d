/* Decodes fields of JSON values to columns. `store/decoding/json_fields.py` states the rules and calls this file.
 *
 * `plan_fields` stores the tree of all paths once. For each document, `extract` walks that tree in one pass and notes
 * the value at each node. It converts the values only after the whole document has proved to be valid JSON.
 * For Avro and Protobuf records, `binary_fields.c` supplies the values instead.
 */
#include "binary_fields.h"
#include "json_syntax.h"
#include "timestamps.h"

/* A step of one or more paths, as in `store.decoding.path_tree.PathNode`. Node 0 is the document. The children of a
 * node are its members [members, elements) and its list elements [elements, children_end), in ascending order of
 * their indexes. All its descendants are [members, end). */
typedef struct {
    const char *name;
    Py_ssize_t name_bytes, index;
    int members, elements, children_end, end, parent;
    uint64_t name_sizes; /* bit n is set if the size of a member's name is n modulo 64 */
} Node;

typedef struct {
    char type; /* the first letter of its AttributeType */
    int node, flat_node; /* flat_node wins if the document has it; it equals node if there is no flat name */
    int per_second;      /* the unit of timestamp cells */
    int scale;           /* a timestamp's number is multiplied by 10^scale; NO_UNIT accepts only integers */
    int toggled_node;    /* the field with Connect's envelope added or removed, or 0 */
    int schema_node;     /* the envelope's `schema` if toggled_node is inside the envelope, or 0 */
    bool is_top_member;  /* so an object without an envelope cannot drop it */
} Field;

enum { NO_UNIT = -1 };

/* An immutable description of what to read. `source` keeps the names and the markers alive. */
typedef struct {
    PyObject *source;
    Node *nodes;
    Field *fields;
    const char **markers; /* `store.decoding.markers.MARKERS` */
    int node_count, field_count, marker_count, schema_node;
    bool reads_whole_document;
} Plan;

/* ------------------------------------------------------------------------------------------- walking a document -- */

/* `values` has one item for each node. Item 0 also receives the values that no field needs. */
typedef struct {
    const Node *nodes;
    Value *values;
    uint8_t *scratch;
} Walk;

enum { UNWANTED = 0 };

static bool read_members(Cursor *from, const Walk *walk, const Node *parent, int depth);
static bool read_elements(Cursor *from, const Walk *walk, const Node *parent, int depth);

/* Read an array or object after its opening bracket. `depth` containers enclose it. */
static inline bool read_container(Cursor *from, int opening, const Walk *walk, int at, int depth) {
    const Node *node = &walk->nodes[at];
    const uint8_t *start = from->at - 1;
    bool is_valid;
    if (depth == DEPTH_MAX) return false;
    if (opening == '{' && node->members < node->elements)
        is_valid = read_members(from, walk, node, depth + 1);
    else if (opening == '[' && node->elements < node->children_end)
        is_valid = read_elements(from, walk, node, depth + 1);
    else
        is_valid = skip_container(from, opening, depth);
    walk->values[at].kind = CONTAINER;
    walk->values[at].text.span = (Cursor){start, from->at};
    return is_valid;
}

/* Read a member's value or a list element, which begins with `first`. */
static inline bool read_child(Cursor *from, int first, const Walk *walk, int at, int depth) {
    if (first != '{' && first != '[') return read_scalar(from, first, &walk->values[at]);
    if (at == UNWANTED) return depth < DEPTH_MAX && skip_container(from, first, depth);
    return read_container(from, first, walk, at, depth);
}

/* Return the node of the named member, or UNWANTED. Member order rarely varies, so `expected` is tried first. */
static inline int find_member(const Node *nodes, const Node *parent, int expected, Cursor name) {
    Py_ssize_t size = name.end - name.at;
    if (!(parent->name_sizes >> (size & 63) & 1)) return UNWANTED;
    for (int left = parent->elements - parent->members, i = expected; left; left--, i++) {
        if (i == parent->elements) i = parent->members;
        if (nodes[i].name_bytes == size && has_same_bytes(nodes[i].name, name.at, size)) return i;
    }
    return UNWANTED;
}

static bool read_members(Cursor *from, const Walk *walk, const Node *parent, int depth) {
    int expected = parent->members, byte = take_token(from);
    if (byte == '}') return true;
    for (;; byte = take_token(from)) {
        Text text;
        if (byte != '"' || !read_text(from, &text) || take_token(from) != ':') return false;
        Cursor name = text.span;
        if (text.is_escaped && text.is_sound)
            name = (Cursor){walk->scratch, walk->scratch + unescape(name, walk->scratch)};
        int at = text.is_sound ? find_member(walk->nodes, parent, expected, name) : UNWANTED;
        if (at != UNWANTED) {
            expected = at + 1;
            if (walk->values[at].kind == CONTAINER) /* a duplicate member replaces all that the earlier one contained */
                for (int i = walk->nodes[at].members; i < walk->nodes[at].end; i++) walk->values[i].kind = ABSENT;
        }
        if (!read_child(from, take_token(from), walk, at, depth)) return false;
        if ((byte = take_token(from)) != ',') return byte == '}';
    }
}

static bool read_elements(Cursor *from, const Walk *walk, const Node *parent, int depth) {
    int next = parent->elements, byte = take_token(from);
    if (byte == ']') return true;
    for (Py_ssize_t index = 0;; index++, byte = take_token(from)) {
        int at = next < parent->children_end && walk->nodes[next].index == index ? next++ : UNWANTED;
        if (!read_child(from, byte, walk, at, depth)) return false;
        if ((byte = take_token(from)) != ',') return byte == ']';
    }
}

/* Skip a byte order mark or a schema registry prefix (a zero byte and the schema id). */
static void skip_prefix(Cursor *from) {
    if (from->end - from->at > 3 && memcmp(from->at, "\xEF\xBB\xBF", 3) == 0)
        from->at += 3;
    else if (from->end - from->at > 5 && !*from->at)
        from->at += 5;
}

/* Note the value at each node. Return false unless the input is an object, a list or a scalar that the plan reads. */
static bool read_document(Cursor from, const Plan *plan, const Walk *walk) {
    for (int top = plan->nodes->members; top < plan->nodes->children_end; top++) {
        if (walk->values[top].kind == CONTAINER)
            for (int i = plan->nodes[top].members; i < plan->nodes[top].end; i++) walk->values[i].kind = ABSENT;
        walk->values[top].kind = ABSENT;
    }
    skip_prefix(&from);
    int first = take_token(&from);
    if (first != '{' && first != '[' && !plan->reads_whole_document) return false;
    bool is_container = first == '{' || first == '[';
    return (is_container ? read_container(&from, first, walk, 0, 0) : read_scalar(&from, first, walk->values)) &&
           take_token(&from) == END;
}

static inline bool is_object(const Value *value) { return value->kind == CONTAINER && *value->text.span.at == '{'; }

typedef enum { NO_DROP, UNREADABLE, OTHER_PARENT, OTHER_ENVELOPE } Drop; /* `store.decoding.faults.DROP_CODES` */

/* Explain a field that is absent from a valid document. */
static inline Drop find_drop(const Field *field, const Walk *walk) {
    const Node *step = &walk->nodes[field->node];
    while (step->parent && walk->values[step->parent].kind == ABSENT) step = &walk->nodes[step->parent];
    const Value *parent = &walk->values[step->parent], *schema = &walk->values[field->schema_node];
    if (!step->parent && field->toggled_node && walk->values[field->toggled_node].kind > NULL_WORD)
        return !field->schema_node || schema->kind == NULL_WORD || is_object(schema) ? OTHER_ENVELOPE : NO_DROP;
    Cursor text = parent->text.span;
    if (parent->kind != CONTAINER)
        return parent->kind == NULL_WORD || (parent->kind == TEXT && text.at == text.end) ? NO_DROP : OTHER_PARENT;
    if ((take(&text) == '{') == (step->index < 0)) return NO_DROP;
    take_token(&text);
    return text.at == text.end ? NO_DROP : OTHER_PARENT;
}

/* -------------------------------------------------------------------------------------------- converting values -- */

/* The output of one field in one call. Each mask is a bytearray that is created when its first row is set. */
typedef struct {
    PyObject *codes, *nulls, *mistyped, *drops, *readings;
    char *null_bytes; /* the contents of `nulls`, which sparse records set often */
} Column;

/* The outcomes from 1 to 3 are `store.decoding.faults.Reading`. FAILED means that a Python exception is set. */
typedef enum { FAILED = -1, IS_SET, IS_CONVERTED, IS_MARKER, IS_NARROW, IS_MISSING, IS_MISTYPED } Outcome;

static inline Outcome as_converted(Outcome outcome) { return outcome == IS_SET ? IS_CONVERTED : outcome; }

/* Look up or assign a string's code in `codes`, a StringTable. */
static inline Outcome find_code(const Column *column, Cursor word, int64_t *code) {
    return (*code = add_string(column->codes, word)) < 0 ? FAILED : IS_SET;
}

/* Convert to an integer. Up to 2^53, a decimal point or exponent is allowed, as in 3.0. */
static Outcome to_whole(const Field *field, const Value *number, uint8_t *scratch, int64_t *cell) {
    double value;
    if (to_long(number, cell)) return IS_SET;
    if (!to_double(number, scratch, &value)) return PyErr_Occurred() ? FAILED : IS_MISTYPED;
    if (value != floor(value)) return IS_NARROW;
    /* A double holds a large number, whereas no type holds so late a time. */
    if (fabs(value) >= (double)((int64_t)1 << 53)) return field->type == 'l' ? IS_NARROW : IS_MISTYPED;
    *cell = (int64_t)value;
    return IS_SET;
}

static inline Outcome convert_number(const Field *field, const Value *number, uint8_t *scratch, int64_t *cell) {
    double value;
    switch (field->type) {
    case 't':
        if (field->scale != NO_UNIT) return to_scaled_long(number, field->scale, cell) ? IS_SET : IS_MISTYPED;
        /* fall through */
    case 'l': return to_whole(field, number, scratch, cell);
    case 'd':
        if (!to_double(number, scratch, &value)) return PyErr_Occurred() ? FAILED : IS_MISTYPED;
        memcpy(cell, &value, sizeof value);
        return IS_SET;
    default: return IS_MISTYPED;
    }
}

static bool is_marker(const Plan *plan, Cursor text) {
    for (int i = 0; i < plan->marker_count; i++)
        if (is_quoted_word(text, plan->markers[i])) return true;
    return false;
}

/* Return whether the contents of a string look like 2026, 20260105, 202601051230 or 20260105123000. */
static bool is_compact_date(Cursor text) {
    text = trim(text);
    Py_ssize_t size = text.end - text.at;
    if (size != 4 && size != 8 && size != 12 && size != 14) return false;
    if (memcmp(text.at, "19", 2) != 0 && memcmp(text.at, "20", 2) != 0) return false;
    while (text.at < text.end && is_digit(*text.at)) text.at++;
    return text.at == text.end;
}

/* Convert the contents of a string for a field of another type. */
static Outcome convert_quoted(const Plan *plan, const Field *field, Cursor text, uint8_t *scratch, int64_t *cell) {
    Value number;
    if (field->type == 't' && is_compact_date(text)) return IS_MISTYPED;
    if (field->type == 'b') {
        *cell = is_quoted_word(text, "true");
        if (*cell || is_quoted_word(text, "false")) return IS_CONVERTED;
    } else if (read_quoted_number(text, &number))
        return as_converted(convert_number(field, &number, scratch, cell));
    return is_marker(plan, text) ? IS_MARKER : IS_MISTYPED;
}

static Outcome convert_json(const Column *column, const Value *from, uint8_t *scratch, int64_t *cell) {
    Py_ssize_t size = write_strict_json(written_text(from), scratch);
    return size < 0 ? IS_MISTYPED : find_code(column, (Cursor){scratch, scratch + size}, cell);
}

/* Convert a value to the field's cell: the bits of a double, the code of a string, or an integer. */
static inline Outcome convert(const Plan *plan, const Field *field, const Column *column, const Value *from,
                              uint8_t *scratch, int64_t *cell) {
    if (from->kind == ABSENT || from->kind == NULL_WORD) return IS_MISSING;
    if (field->type == 'j') return convert_json(column, from, scratch, cell);
    if (from->kind == TEXT) {
        if (!from->text.is_sound) return IS_MISTYPED;
        Cursor text = from->text.span;
        if (from->text.is_escaped) text = (Cursor){scratch, scratch + unescape(text, scratch)};
        if (field->type == 's') return find_code(column, text, cell);
        if (field->type == 't' && parse_timestamp(text.at, text.end - text.at, field->per_second, cell)) return IS_SET;
        return convert_quoted(plan, field, text, scratch, cell);
    }
    if (from->kind == CELL) return *cell = from->cell, IS_SET;
    if (from->kind == CONTAINER) return IS_MISTYPED;
    if (from->kind == NOT_FINITE) return *from->text.span.at == 'N' ? IS_MARKER : IS_MISTYPED;
    if (field->type == 's') return as_converted(find_code(column, written_text(from), cell));
    if (from->kind == NUMBER) return convert_number(field, from, scratch, cell);
    *cell = from->kind == TRUE_WORD;
    return field->type == 'b' ? IS_SET : IS_MISTYPED;
}

/* ---------------------------------------------------------------------------------------------- Python bindings -- */

static const char PLAN_NAME[] = "store._kernel.Plan";

static void free_plan(Plan *plan) {
    Py_XDECREF(plan->source);
    PyMem_Free(plan->nodes);
    PyMem_Free(plan->fields);
    PyMem_Free(plan->markers);
    PyMem_Free(plan);
}

static void free_plan_capsule(PyObject *capsule) { free_plan(PyCapsule_GetPointer(capsule, PLAN_NAME)); }

static bool read_nodes(Plan *plan, PyObject *nodes) {
    /* Children come after their parent, so reading backwards finds their names ready. */
    for (int i = plan->node_count - 1; i >= 0; i--) {
        Node *node = &plan->nodes[i];
        if (!PyArg_ParseTuple(PyTuple_GetItem(nodes, i), "s#niiii", &node->name, &node->name_bytes, &node->index,
                              &node->members, &node->elements, &node->children_end, &node->end))
            return false;
        if (node->members <= i || node->elements < node->members || node->children_end < node->elements ||
            node->end < node->children_end || node->end > plan->node_count) {
            PyErr_Format(PyExc_ValueError, "the children of node %d are not among the nodes after it", i);
            return false;
        }
        for (int child = node->members; child < node->elements; child++)
            node->name_sizes |= (uint64_t)1 << (plan->nodes[child].name_bytes & 63);
        for (int child = node->members; child < node->children_end; child++) plan->nodes[child].parent = i;
    }
    return true;
}

static bool read_fields(Plan *plan, PyObject *fields) {
    for (int i = 0; i < plan->field_count; i++) {
        Field *field = &plan->fields[i];
        const char *type;
        if (!PyArg_ParseTuple(PyTuple_GetItem(fields, i), "siiii|ii", &type, &field->node, &field->flat_node,
                              &field->per_second, &field->scale, &field->toggled_node, &field->schema_node))
            return false;
        field->type = *type;
        unsigned count = (unsigned)plan->node_count;
        bool has_nodes = (unsigned)field->node < count && (unsigned)field->flat_node < count &&
                         (unsigned)field->toggled_node < count && (unsigned)field->schema_node < count;
        if (!has_nodes || field->per_second < 1 || field->scale < NO_UNIT || field->scale > 9) {
            PyErr_Format(PyExc_ValueError, "field %d has an invalid node or unit", i);
            return false;
        }
        plan->reads_whole_document |= field->node == 0;
        if (field->schema_node) plan->schema_node = field->schema_node;
        field->is_top_member = field->node < plan->nodes->elements;
    }
    return true;
}

static bool read_markers(Plan *plan, PyObject *markers) {
    for (int i = 0; i < plan->marker_count; i++)
        if (!(plan->markers[i] = PyUnicode_AsUTF8AndSize(PyTuple_GetItem(markers, i), NULL))) return false;
    return true;
}

PyObject *kernel_plan_fields(PyObject *module, PyObject *args) {
    PyObject *nodes, *fields, *markers, *capsule = NULL;
    (void)module;
    if (!PyArg_ParseTuple(args, "O!O!O!:plan_fields", &PyTuple_Type, &nodes, &PyTuple_Type, &fields, &PyTuple_Type,
                          &markers))
        return NULL;
    Py_ssize_t node_count = PyTuple_Size(nodes), field_count = PyTuple_Size(fields);
    Py_ssize_t marker_count = PyTuple_Size(markers);
    if (node_count < 1 || node_count > INT_MAX || field_count > INT_MAX || marker_count > INT_MAX)
        return PyErr_Format(PyExc_ValueError, "cannot plan %zd nodes and %zd fields", node_count, field_count);
    Plan *plan = allocate(1, sizeof *plan);
    if (!plan) return NULL;
    *plan = (Plan){.source = Py_NewRef(args), .node_count = (int)node_count, .field_count = (int)field_count,
                   .marker_count = (int)marker_count};
    if ((plan->nodes = allocate(node_count, sizeof(Node))) && (plan->fields = allocate(field_count, sizeof(Field))) &&
        (plan->markers = allocate(marker_count, sizeof(char *))) && read_nodes(plan, nodes) &&
        read_fields(plan, fields) && read_markers(plan, markers))
        capsule = PyCapsule_New(plan, PLAN_NAME, free_plan_capsule);
    if (!capsule) free_plan(plan);
    return capsule;
}

/* The resources of one `extract` call. `walk.scratch` fits the longest document so far and a NUL. */
typedef struct {
    const Plan *plan;
    Walk walk;
    Spans documents;
    BinarySource *binary; /* NULL for JSON */
    Py_buffer cells;
    Column *columns;
    Py_ssize_t rows, scratch_bytes, json_bytes; /* json: the room that `json` fields need in `walk.scratch` */
    Py_ssize_t turn_bytes;                      /* the work since the GIL was last released, in bytes */
} Extraction;

static bool prepare_columns(Extraction *to, PyObject *codes) {
    const Plan *plan = to->plan;
    if (!(to->walk.values = allocate(plan->node_count, sizeof(Value)))) return false;
    if (!(to->columns = allocate(plan->field_count, sizeof(Column)))) return false;
    for (int i = 0; i < plan->field_count; i++) {
        if (!(to->columns[i].codes = PyTuple_GetItem(codes, i))) return false;
        if ((plan->fields[i].type == 's' || plan->fields[i].type == 'j') && !is_string_table(to->columns[i].codes))
            return PyErr_Format(PyExc_TypeError, "field %d needs a StringTable", i), false;
        if (plan->fields[i].type == 'j') to->json_bytes = JSON_BYTES_MAX + JSON_SPARE_BYTES;
    }
    return true;
}

static inline bool set_mask(PyObject **mask, Py_ssize_t row, Py_ssize_t rows, char code) {
    if (!*mask) {
        if (!(*mask = PyByteArray_FromStringAndSize(NULL, rows))) return false;
        memset(PyByteArray_AsString(*mask), 0, (size_t)rows);
    }
    PyByteArray_AsString(*mask)[row] = code;
    return true;
}

/* Fill a row's cells and set `is_json`. Return false with an exception set on failure. */
static bool extract_row(Extraction *to, Py_ssize_t row, bool *is_json) {
    Cursor document;
    if (!find_piece(&to->documents, row, &document)) return false;
    Py_ssize_t text_bytes = document.end - document.at;
    const Value *decoded = to->binary ? read_binary(to->binary, row, document, &text_bytes, &to->turn_bytes) : NULL;
    if (to->binary && !decoded && PyErr_Occurred()) return false;
    if (text_bytes >= to->scratch_bytes) {
        to->scratch_bytes = 2 * text_bytes + 64 + to->json_bytes;
        PyMem_Free(to->walk.scratch);
        if (!(to->walk.scratch = PyMem_Malloc((size_t)to->scratch_bytes))) return PyErr_NoMemory(), false;
    }
    to->turn_bytes += document.end - document.at + (Py_ssize_t)to->plan->field_count * STEP_TURN_BYTES;
    PyThreadState *paused = to->turn_bytes > TURN_BYTES ? PyEval_SaveThread() : NULL;
    const Node *root = to->plan->nodes;
    bool is_valid = to->binary ? decoded != NULL : read_document(document, to->plan, &to->walk);
    *is_json = is_valid && (to->binary || is_object(to->walk.values) || to->plan->reads_whole_document ||
                            root->elements < root->children_end);
    if (paused) {
        PyEval_RestoreThread(paused);
        to->turn_bytes = 0;
    }
    bool may_drop = !to->binary && ((const int64_t *)to->documents.starts.buf)[row] >= 0;
    bool is_bare = is_valid && is_object(to->walk.values) && to->walk.values[to->plan->schema_node].kind == ABSENT;
    for (int i = 0; i < to->plan->field_count; i++) {
        const Field *field = &to->plan->fields[i];
        const Value *value = decoded ? &decoded[i] : &to->walk.values[field->flat_node];
        if (value->kind == ABSENT) value = &to->walk.values[field->node];
        Column *column = &to->columns[i];
        int64_t *cell = (int64_t *)to->cells.buf + i * to->rows + row;
        Outcome outcome = *is_json ? convert(to->plan, field, column, value, to->walk.scratch, cell) : IS_MISSING;
        if (outcome == IS_SET) continue;
        if (outcome == FAILED) return false;
        if (outcome <= IS_NARROW && !set_mask(&column->readings, row, to->rows, (char)outcome)) return false;
        if (outcome == IS_CONVERTED) continue;
        *cell = 0;
        if (!column->null_bytes) {
            if (!set_mask(&column->nulls, row, to->rows, 1)) return false;
            column->null_bytes = PyByteArray_AsString(column->nulls);
        }
        column->null_bytes[row] = 1;
        bool is_mistyped = outcome == IS_MISTYPED || outcome == IS_NARROW;
        if (is_mistyped && !set_mask(&column->mistyped, row, to->rows, 1)) return false;
        if (!may_drop || (is_bare && field->is_top_member)) continue;
        Drop drop = !is_valid ? UNREADABLE : value->kind == ABSENT ? find_drop(field, &to->walk) : NO_DROP;
        if (drop && !set_mask(&column->drops, row, to->rows, (char)drop)) return false;
    }
    return true;
}

/* Return a list of each field's (null mask, mistyped mask, drop codes, readings). */
static PyObject *list_masks(const Extraction *from) {
    PyObject *masks = PyList_New(from->plan->field_count);
    for (int i = 0; masks && i < from->plan->field_count; i++) {
        const Column *one = &from->columns[i];
        PyObject *own = PyTuple_Pack(4, one->nulls ? one->nulls : Py_None, one->mistyped ? one->mistyped : Py_None,
                                     one->drops ? one->drops : Py_None, one->readings ? one->readings : Py_None);
        if (!own || PyList_SetItem(masks, i, own)) Py_CLEAR(masks);
    }
    return masks;
}

PyObject *kernel_extract(PyObject *module, PyObject *args) {
    PyObject *capsule, *documents[3], *codes, *cells, *binary = Py_None, *result = NULL;
    (void)module;
    if (!PyArg_ParseTuple(args, "OOOOO!O|O:extract", &capsule, &documents[0], &documents[1], &documents[2],
                          &PyTuple_Type, &codes, &cells, &binary))
        return NULL;
    const Plan *plan = PyCapsule_GetPointer(capsule, PLAN_NAME);
    if (!plan) return NULL;
    Extraction to = {.plan = plan, .walk.nodes = plan->nodes, .rows = PyObject_Size(documents[1])};
    if (to.rows >= 0 && get_spans(documents, to.rows, &to.documents) && prepare_columns(&to, codes) &&
        (binary == Py_None || (to.binary = open_binary(binary, to.rows, plan->field_count))) &&
        get_array(cells, &to.cells, PyBUF_WRITABLE, to.rows * plan->field_count, sizeof(int64_t))) {
        Py_ssize_t row = 0, not_json_count = 0;
        for (bool is_json = false; row < to.rows && extract_row(&to, row, &is_json); row++) not_json_count += !is_json;
        if (row == to.rows) result = Py_BuildValue("Nn", list_masks(&to), not_json_count);
    }
    for (int i = 0; to.columns && i < plan->field_count; i++) {
        Py_XDECREF(to.columns[i].nulls);
        Py_XDECREF(to.columns[i].mistyped);
        Py_XDECREF(to.columns[i].drops);
        Py_XDECREF(to.columns[i].readings);
    }
    close_binary(to.binary);
    PyBuffer_Release(&to.cells);
    release_spans(&to.documents);
    PyMem_Free(to.walk.scratch);
    PyMem_Free(to.walk.values);
    PyMem_Free(to.columns);
    return result;
}
