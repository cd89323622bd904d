/* Decodes fields of Avro and Protobuf records. `store/decoding/compiled_plans.py` calls this file.
 *
 * Each field's path is followed through the record's nodes. Its content then becomes the Value that `json_fields.c`
 * would have parsed from the JSON of `store/decoding/content_columns.py`, so all formats share one conversion to cells.
 */
#pragma GCC diagnostic ignored "-Wunused-function" /* Only a part of `json_syntax.h` is needed. */
#include "binary_fields.h"
#include "binary_contents.h"

/* `name` is None for a list index. Unless `tag` is None, the step must start from that branch of a union. */
typedef struct {
    PyObject *name, *tag;
    Py_ssize_t index;
    const Type *last_type; /* `last_member` is the member with this name in that record type, or -1 */
    int last_member;
} Step;

/* As in `store.decoding.resolution.Resolution`. `convert_text` and `default_json` may be None. */
typedef struct {
    Step *steps;
    int step_count;
    PyObject *convert_text, *default_json;
} Case;

typedef struct {
    int type;          /* `l` if an integer is its cell, `d` if a double is, `j` for JSON, or else `s` */
    long long unit_ns; /* the unit of the cells that times become, or 0 to use their plain numbers */
    PyObject *finish;
    Case *cases;
    int case_count;
} Field;

/* `source` keeps all objects alive. Type 0 is the root, which follows `head_bytes` and the message indexes. */
typedef struct {
    PyObject *source, *encode;
    int is_avro, head_bytes, has_indexes, type_count, field_count;
    Type *types;
    Field *fields;
} Plan;

/* --------------------------------------------------------------------------------------------- following a path -- */

static bool find_entry(Decoder *decoder, Node *map, const Step *step, Node **found) {
    uint8_t buffer[NUMBER_BYTES];
    Cursor name, key;
    if (!get_utf8(step->name, &name)) return false;
    for (Py_ssize_t i = map->count - 2; i >= 0 && !*found; i -= 2) {
        if (!read_key(decoder, &map->children[i], buffer, &key)) return false;
        if (key.end - key.at == name.end - name.at && !memcmp(key.at, name.at, (size_t)(key.end - key.at)))
            *found = &map->children[i + 1];
    }
    return true;
}

/* Replace a node by its child at a step, or by NULL if it has none. Of several with one name, the last one counts. */
static inline bool take_step(Decoder *decoder, Step *step, Node **node) {
    Node *parent = *node;
    *node = NULL;
    if (!parent || parent->absent) return true;
    const Type *type = parent->type;
    if (type->form < RECORD) {
        Content scalar;
        return read_content(decoder, parent, &scalar) && scalar.sort != IS_OBJECT;
    }
    if (!expand(&decoder->tree, parent)) return false;
    if ((type->form == ARRAY) != (step->name == Py_None)) return true;
    if (type->form == MAP) return find_entry(decoder, parent, step, node);
    if (type->form == RECORD && step->last_type != type) {
        int at = type->member_count - 1;
        while (at >= 0 && PyUnicode_Compare(type->members[at].name, step->name)) at--;
        step->last_type = type, step->last_member = at;
    }
    Py_ssize_t index = type->form == RECORD ? step->last_member : step->index;
    if (index >= 0 && index < parent->count) *node = &parent->children[index];
    return true;
}

static bool has_tag(const Node *node, PyObject *tag) {
    return node && node->tag ? !PyUnicode_Compare(node->tag, tag) : !PyUnicode_GetLength(tag);
}

/* Parse valid JSON from a bytes object, which may be NULL. */
static bool parse_value(PyObject *json, Value *value) {
    const uint8_t *at = json ? (const uint8_t *)PyBytes_AsString(json) : NULL;
    if (!at) return false;
    Cursor text = {at, at + PyBytes_Size(json)};
    *value = (Value){CONTAINER, .text.span = text};
    int first = take(&text);
    return first == '{' || first == '[' || read_scalar(&text, first, value);
}

static inline bool set_cell(Value *value, int64_t cell) { return value->kind = CELL, value->cell = cell, true; }

/* Convert a content that is not null. The digits of a number may be written to a buffer of NUMBER_BYTES. */
static inline bool make_value(Decoder *decoder, const Plan *plan, const Field *field, const Content *from,
                              uint8_t *buffer, Value *value) {
    Cursor digits;
    int64_t bits;
    switch (field->type == 'j' ? IS_OBJECT : from->sort) {
    case IS_CONTAINER: return value->kind = CONTAINER, true;
    case IS_BOOLEAN: return value->kind = from->integer ? TRUE_WORD : FALSE_WORD, true;
    case IS_TEXT: return value->kind = TEXT, value->text = (Text){from->text, .is_sound = true}, true;
    case IS_REAL:
        if (field->type != 'd' || !isfinite(from->real)) break;
        return memcpy(&bits, &from->real, 8), set_cell(value, bits);
    case IS_TIME:
        if (field->unit_ns) return set_cell(value, divide_down(from->ns, field->unit_ns));
        /* fall through */
    case IS_INTEGER:
        if (field->type == 'l') return set_cell(value, from->integer);
        /* fall through */
    case IS_DECIMAL:
        digits = write_number(from->integer, from->sort == IS_DECIMAL ? from->scale : 0, buffer);
        return read_number(&digits, value);
    default: break;
    }
    if (decoder->is_brief) return false;
    PyObject *document = make_document(decoder, from, (Style){field->finish, false}, 0);
    return parse_value(call(decoder, plan->encode, document), value);
}

/* Read a field by the case whose union branches the record has. */
static inline bool read_value(Decoder *decoder, const Plan *plan, const Field *field, Node *root, uint8_t *buffer,
                              Value *value) {
    *value = (Value){ABSENT};
    for (const Case *one = field->cases; one < field->cases + field->case_count; one++) {
        Node *node = root, *parent = NULL;
        Step *step = one->steps, *end = step + one->step_count;
        if (one->step_count > NESTING_MAX || !spend(&decoder->tree, 1)) return false;
        for (; step < end && (step->tag == Py_None || has_tag(node, step->tag)); step++)
            if (parent = node, !take_step(decoder, step, &node)) return false;
        if (step < end) continue;
        Content content;
        if (!read_content(decoder, node, &content)) return false;
        if (content.sort == IS_TEXT && one->convert_text != Py_None &&
            !set_object(&content, call(decoder, one->convert_text, make_scalar(decoder, &content))))
            return false;
        if (content.sort != IS_NULL) return make_value(decoder, plan, field, &content, buffer, value);
        if (one->default_json == Py_None || !parent || parent->absent || parent->type->form < RECORD) return true;
        /* Whether a list has defaults depends on the other fields that are selected. */
        return parent->type->form != ARRAY && parse_value(one->default_json, value);
    }
    return true;
}

/* ------------------------------------------------------------------------------------------------------- plans -- */

static const char PLAN_NAME[] = "store._kernel.BinaryPlan";

static void free_plan(Plan *plan) {
    for (int i = 0; plan->types && i < plan->type_count; i++) PyMem_Free(plan->types[i].members);
    for (int i = 0; plan->fields && i < plan->field_count; i++) {
        const Field *field = &plan->fields[i];
        for (int j = 0; field->cases && j < field->case_count; j++) PyMem_Free(field->cases[j].steps);
        PyMem_Free(field->cases);
    }
    PyMem_Free(plan->types);
    PyMem_Free(plan->fields);
    Py_XDECREF(plan->source);
    PyMem_Free(plan);
}

static void free_plan_capsule(PyObject *capsule) { free_plan(PyCapsule_GetPointer(capsule, PLAN_NAME)); }

static bool require(bool is_valid, const char *subject) {
    if (!is_valid) PyErr_Format(PyExc_ValueError, "invalid %s", subject);
    return is_valid;
}

/* Allocate an array for the items of a tuple. */
static void *allocate_items(PyObject *tuple, size_t item_bytes, int *count) {
    if (!require(PyTuple_Check(tuple) && PyTuple_Size(tuple) <= INT_MAX, "tuple")) return NULL;
    return allocate(*count = (int)PyTuple_Size(tuple), item_bytes);
}

/* Return whether a type has the members that its form needs. */
static bool is_complete(const Plan *plan, const Type *type) {
    switch (type->form) {
    case SYMBOL: return PyDict_Check(type->convert);
    case ARRAY: return type->member_count == 1;
    case MAP: return type->member_count == 2;
    case WRAPPER: return !plan->is_avro && type->member_count == 1;
    case TIME_MESSAGE: case DECIMAL_MESSAGE: return !plan->is_avro && type->member_count == 2;
    default: return type->form >= UNUSUAL && type->form <= MAP && type->size >= PREFIXED;
    }
}

static bool read_type(const Plan *plan, PyObject *from, Type *type) {
    PyObject *members;
    if (!PyArg_ParseTuple(from, "iiLOO", &type->form, &type->size, &type->argument, &type->convert, &members) ||
        !(type->members = allocate_items(members, sizeof(Member), &type->member_count)))
        return false;
    for (int i = 0, number; i < type->member_count; i++) {
        Member *member = &type->members[i];
        if (!PyArg_ParseTuple(PyTuple_GetItem(members, i), "UiiiO", &member->name, &number, &member->number,
                              &member->oneof, &member->absent) ||
            !require(number >= 0 && number < plan->type_count, "type number"))
            return false;
        member->type = &plan->types[number];
    }
    return require(is_complete(plan, type), "type");
}

static bool read_case(PyObject *from, Case *one) {
    PyObject *steps;
    if (!PyArg_ParseTuple(from, "OOO", &steps, &one->convert_text, &one->default_json) ||
        !(one->steps = allocate_items(steps, sizeof(Step), &one->step_count)))
        return false;
    for (int i = 0; i < one->step_count; i++) {
        Step *step = &one->steps[i];
        if (!PyArg_ParseTuple(PyTuple_GetItem(steps, i), "OnO", &step->name, &step->index, &step->tag) ||
            !require(step->name == Py_None || PyUnicode_Check(step->name), "name") ||
            !require(step->tag == Py_None || PyUnicode_Check(step->tag), "tag"))
            return false;
    }
    return true;
}

static bool read_plan_field(PyObject *from, Field *field) {
    PyObject *cases;
    if (!PyArg_ParseTuple(from, "CLOO", &field->type, &field->unit_ns, &field->finish, &cases) ||
        !(field->cases = allocate_items(cases, sizeof(Case), &field->case_count)))
        return false;
    for (int i = 0; i < field->case_count; i++)
        if (!read_case(PyTuple_GetItem(cases, i), &field->cases[i])) return false;
    return require(field->unit_ns >= 0, "unit");
}

PyObject *kernel_plan_binary(PyObject *module, PyObject *args) {
    PyObject *types, *fields, *capsule = NULL;
    (void)module;
    Plan *plan = allocate(1, sizeof *plan);
    if (!plan) return NULL;
    plan->source = Py_NewRef(args);
    bool is_valid = PyArg_ParseTuple(args, "pipOOO:plan_binary", &plan->is_avro, &plan->head_bytes, &plan->has_indexes,
                                     &types, &fields, &plan->encode) &&
                    (plan->types = allocate_items(types, sizeof(Type), &plan->type_count)) &&
                    (plan->fields = allocate_items(fields, sizeof(Field), &plan->field_count)) &&
                    require(plan->type_count > 0 && plan->head_bytes >= 0, "root");
    for (int i = 0; is_valid && i < plan->type_count; i++)
        is_valid = read_type(plan, PyTuple_GetItem(types, i), &plan->types[i]);
    for (int i = 0; is_valid && i < plan->field_count; i++)
        is_valid = read_plan_field(PyTuple_GetItem(fields, i), &plan->fields[i]);
    if (is_valid) capsule = PyCapsule_New(plan, PLAN_NAME, free_plan_capsule);
    if (!capsule) free_plan(plan);
    return capsule;
}

/* ---------------------------------------------------------------------------------------------- reading records -- */

/* A brief call runs on the event loop. After this many steps, about 10 ms, it declines its remaining rows. */
enum { BRIEF_STEPS_MAX = 1 << 20 };

struct BinarySource {
    Decoder decoder;
    PyObject *plans;
    Py_buffer choices;
    int field_count;
    int64_t steps;
    Value *values;
    uint8_t *digits; /* NUMBER_BYTES for each field */
};

void close_binary(BinarySource *source) {
    if (!source) return;
    PyBuffer_Release(&source->choices);
    Py_XDECREF(source->decoder.kept);
    PyMem_Free(source->decoder.tree.nodes);
    PyMem_Free(source->values);
    PyMem_Free(source->digits);
    PyMem_Free(source);
}

BinarySource *open_binary(PyObject *binary_rows, Py_ssize_t rows, int field_count) {
    PyObject *choices;
    BinarySource *source = allocate(1, sizeof *source);
    if (!source) return NULL;
    Decoder *decoder = &source->decoder;
    source->field_count = field_count;
    if (PyArg_ParseTuple(binary_rows, "O!Op", &PyTuple_Type, &source->plans, &choices, &decoder->is_brief) &&
        get_array(choices, &source->choices, PyBUF_WRITABLE, rows, sizeof(int32_t)) &&
        (source->values = allocate(field_count, sizeof(Value))) &&
        (source->digits = allocate(field_count, NUMBER_BYTES)) && (decoder->kept = PyList_New(0))) {
        if ((decoder->tree.nodes = PyMem_Malloc(NODES_MAX * sizeof(Node)))) return source;
        PyErr_NoMemory();
    }
    close_binary(source);
    return NULL;
}

/* Find a row's plan and return the root of its record. */
static Node *start_record(BinarySource *source, Py_ssize_t row, Cursor record, const Plan **found) {
    Decoder *decoder = &source->decoder;
    if (decoder->is_brief && source->steps > BRIEF_STEPS_MAX) return NULL;
    int32_t choice = ((const int32_t *)source->choices.buf)[row];
    PyObject *capsule = choice < 0 ? NULL : PyTuple_GetItem(source->plans, choice);
    const Plan *plan = *found = capsule ? PyCapsule_GetPointer(capsule, PLAN_NAME) : NULL;
    if (!plan || !require(plan->field_count == source->field_count, "number of fields")) return NULL;
    if (PyList_Size(decoder->kept) && PyList_SetSlice(decoder->kept, 0, PY_SSIZE_T_MAX, NULL)) return NULL;
    if (record.end - record.at < plan->head_bytes) return NULL;
    record.at += plan->head_bytes;
    int64_t count = 0, index;
    if (plan->has_indexes && !read_varint(&record, 32, &count)) return NULL;
    while (count-- > 0)
        if (!read_varint(&record, 32, &index)) return NULL;
    decoder->tree.is_avro = plan->is_avro;
    return read_root(&decoder->tree, plan->types, record);
}

/* Count the steps of the last record, and return the bytes that they are worth. */
static Py_ssize_t end_record(BinarySource *source) {
    Tree *tree = &source->decoder.tree;
    Py_ssize_t steps = tree->steps_given - Py_MAX(tree->steps_left, 0);
    tree->steps_given = tree->steps_left = 0;
    source->steps += steps;
    return steps * STEP_TURN_BYTES;
}

const Value *read_binary(BinarySource *source, Py_ssize_t row, Cursor record, Py_ssize_t *text_bytes,
                         Py_ssize_t *turn_bytes) {
    const Plan *plan;
    Node *root = start_record(source, row, record, &plan);
    *text_bytes = 0;
    for (int i = 0; root && i < source->field_count; i++) {
        Value *value = &source->values[i];
        if (!read_value(&source->decoder, plan, &plan->fields[i], root, source->digits + i * NUMBER_BYTES, value))
            root = NULL;
        else if (value->text.span.at)
            *text_bytes = Py_MAX(*text_bytes, value->text.span.end - value->text.span.at);
    }
    *turn_bytes += end_record(source);
    if (!root) ((int32_t *)source->choices.buf)[row] = -1;
    return root ? source->values : NULL;
}

PyObject *kernel_read_documents(PyObject *module, PyObject *args) {
    PyObject *binary_rows, *parts[3], *finish;
    Spans records = {0};
    (void)module;
    if (!PyArg_ParseTuple(args, "OOOOO:read_documents", &parts[0], &parts[1], &parts[2], &binary_rows, &finish))
        return NULL;
    Py_ssize_t rows = PyObject_Size(parts[1]);
    BinarySource *source = rows >= 0 && get_spans(parts, rows, &records) ? open_binary(binary_rows, rows, 0) : NULL;
    PyObject *list = source ? PyList_New(0) : NULL;
    for (Py_ssize_t row = 0, turn_bytes = 0; list && row < rows; row++) {
        const Plan *plan;
        Cursor record;
        Node *root = find_piece(&records, row, &record) ? start_record(source, row, record, &plan) : NULL;
        bool is_record = root && root->type->form == RECORD;
        PyObject *document = is_record ? make_container(&source->decoder, root, (Style){finish, true}, 0) : NULL;
        if (PyErr_Occurred() || PyList_Append(list, document ? document : Py_None)) Py_CLEAR(list);
        Py_XDECREF(document);
        if ((turn_bytes += end_record(source)) > TURN_BYTES) turn_bytes = 0, PyEval_RestoreThread(PyEval_SaveThread());
    }
    close_binary(source);
    release_spans(&records);
    return list;
}
