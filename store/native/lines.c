/* Parses InfluxDB line protocol. `store/decoding/line_protocol.py` states the rules, and the Python twin is in
 * `store/decoding/python_line_protocol.py`. */
#include "kernel.h"
#include <stdlib.h>

enum { KEY_BYTES_MAX = 65535 - 4, MEMBERS_MAX = 65536, NO_POINT = -1 };
/* `ValueStatus` of the twin. */
enum { STATUS_POINT, STATUS_FURTHER_LINES, STATUS_NO_POINT };

/* In the order in which the roles claim a name. */
typedef enum { BUILT_IN, TAG, FIELD } Role;

/* `name` and `value` are as they are written, but without quotes or the suffix of an integer. */
typedef struct {
    Cursor name, value;
    Role role;
    uint8_t type; /* 's', 'b', 'i' or 'd' */
    bool is_renamed;
} Member;

typedef struct {
    uint8_t *data;
    size_t size, capacity;
} Output;

/* The last point that was parsed, and memory that is reused for the next one. A function that takes a Point and returns
 * false has found it invalid, unless an exception is set. */
typedef struct {
    bool is_file;
    Output members, sorted, scratch;
    const uint8_t *series_end, *fields_end;
    int64_t time;
} Point;

#define LITERAL(text) ((Cursor){(const uint8_t *)(text), (const uint8_t *)(text) + sizeof(text) - 1})

static inline size_t size_of(Cursor text) { return (size_t)(text.end - text.at); }

static inline bool is_same(Cursor a, Cursor b) { return size_of(a) == size_of(b) && !memcmp(a.at, b.at, size_of(a)); }

static inline bool is_space(int byte) { return byte == ' ' || (byte >= '\t' && byte <= '\r'); }

static inline bool is_separator(int byte) { return byte == ',' || byte == '=' || byte == ' '; }

/* Return room for `more` bytes at the end, or NULL with an exception set. */
static inline uint8_t *reserve(Output *output, size_t more) {
    if (!output->data || more > output->capacity - output->size) {
        size_t capacity = output->size + output->size / 2 + more + 1024;
        uint8_t *data = PyMem_Realloc(output->data, capacity);
        if (!data) return (uint8_t *)PyErr_NoMemory();
        output->data = data, output->capacity = capacity;
    }
    return output->data + output->size;
}

static inline bool append(Output *output, const void *from, size_t size) {
    uint8_t *to = reserve(output, size);
    if (to) memcpy(to, from, size), output->size += size;
    return to;
}

static inline uint8_t *put(uint8_t *to, Cursor text) {
    return (uint8_t *)memcpy(to, text.at, size_of(text)) + size_of(text);
}

static PyObject *to_bytes(const Output *output) {
    return PyBytes_FromStringAndSize((const char *)output->data, (Py_ssize_t)output->size);
}

static void release_point(Point *point) {
    PyMem_Free(point->members.data);
    PyMem_Free(point->sorted.data);
    PyMem_Free(point->scratch.data);
}

/* Let other threads run after every TURN_BYTES of input. */
static inline void count_work(size_t *done_bytes, size_t more) {
    if ((*done_bytes += more) < TURN_BYTES) return;
    *done_bytes = 0;
    PyEval_RestoreThread(PyEval_SaveThread());
}

/* Tokens */

/* The kinds of words that each byte ends. `read_word` examines a backslash. */
enum { ENDS_SERIES = 1, ENDS_MEASUREMENT = 2, ENDS_NAME = 4, ENDS_ALL = 7 };
static const uint8_t ENDINGS[256] = {
    ['\\'] = ENDS_ALL, [' '] = ENDS_ALL, ['\n'] = ENDS_ALL, [','] = ENDS_MEASUREMENT | ENDS_NAME, ['='] = ENDS_NAME,
};

/* Read up to the next unescaped byte of the `endings`. Return false if that is the first one. */
static inline bool read_word(Cursor *from, int endings, bool is_file, Cursor *word) {
    const uint8_t *at = from->at, *end = from->end;
    for (;;) {
        while (at < end && !(ENDINGS[*at] & endings)) at++;
        if (at == end || *at != '\\') break;
        bool is_pair = end - at > 1 && (is_file ? at[1] != '\n' : is_separator(at[1]));
        if (is_file && !is_pair) break;
        at += 1 + is_pair;
    }
    *word = (Cursor){from->at, at};
    from->at = at;
    return at > word->at;
}

/* Skip a string from after its opening quote through its closing one. Return false if it is not closed. */
static bool skip_string(Cursor *from) {
    for (int byte; (byte = take(from)) != END;) {
        if (byte == '"') return true;
        if (byte == '\\') take(from);
    }
    return false;
}

static inline bool skip_spaces(Cursor *from) {
    const uint8_t *first = from->at;
    while (take_if(from, ' ')) {}
    return from->at > first;
}

static inline Cursor take_digits(Cursor *from) {
    Cursor digits = {from->at, from->at};
    while (digits.end < from->end && is_digit(*digits.end)) digits.end++;
    from->at = digits.end;
    return digits;
}

static inline Cursor without_leading_zeros(Cursor digits) {
    while (take_if(&digits, '0')) {}
    return digits;
}

static inline bool is_at_most(Cursor digits, Cursor most) {
    digits = without_leading_zeros(digits);
    if (size_of(digits) != size_of(most)) return size_of(digits) < size_of(most);
    return memcmp(digits.at, most.at, size_of(most)) <= 0;
}

static bool is_utf8(Cursor text) {
    uint8_t all = 0;
    for (const uint8_t *at = text.at; at < text.end; at++) all |= *at;
    for (int byte; all >= 0x80 && (byte = take(&text)) != END;)
        if (byte >= 0x80 && !skip_character(&text, byte)) return false;
    return true;
}

/* Entries */

static inline const uint8_t *find_line_end(Cursor from) {
    const uint8_t *found = memchr(from.at, '\n', size_of(from));
    return found ? found + 1 : from.end;
}

/* Skip the series and the fields of a line that may be invalid, to pass the line breaks in its strings. */
static void skip_fields(Cursor *from, bool is_file) {
    Cursor word;
    while (take_if(from, ' ') || take_if(from, '\t')) {}
    if (take_if(from, '#') || !read_word(from, ENDS_SERIES, is_file, &word) || !skip_spaces(from)) return;
    while (read_word(from, ENDS_NAME, is_file, &word) && take_if(from, '=')) {
        if (take_if(from, '"'))
            skip_string(from);
        else
            while (from->at < from->end && !memchr("\", \n", *from->at, 4)) from->at++;
        take_if(from, ',');
    }
}

/* Consume an entry, and return it without the whitespace around it, or an empty text if it is a comment. */
static Cursor take_entry(Cursor *from, bool is_file, int64_t *line_count) {
    Cursor entry = {from->at, find_line_end(*from)};
    if (memchr(entry.at, '"', size_of(entry))) {
        skip_fields(from, is_file);
        for (const uint8_t *at = entry.at; at < from->at; at++) *line_count += *at == '\n';
        entry.end = find_line_end(*from);
        *line_count += entry.end > from->at && entry.end[-1] == '\n';
    } else
        *line_count += entry.end[-1] == '\n';
    from->at = entry.end;
    while (entry.at < entry.end && is_space(*entry.at)) entry.at++;
    while (entry.at < entry.end && is_space(entry.end[-1])) entry.end--;
    if (entry.at < entry.end && *entry.at == '#') entry.end = entry.at;
    return entry;
}

/* Return the next entry that is neither blank nor a comment, or an empty text. */
static Cursor take_filled_entry(Cursor *from, bool is_file) {
    Cursor entry = {from->at, from->at};
    int64_t line_count = 0;
    while (from->at < from->end && !size_of(entry)) entry = take_entry(from, is_file, &line_count);
    return entry;
}

/* Points */

typedef struct {
    bool is_negative, has_point;
    Cursor whole, fraction, exponent; /* the exponent includes its letter */
} Number;

/* Read a number up to an integer's suffix, or return false if it is malformed. */
static inline bool read_decimal(Cursor *from, bool may_have_plus, Number *number) {
    if (!(number->is_negative = take_if(from, '-')) && may_have_plus) take_if(from, '+');
    number->whole = take_digits(from);
    number->has_point = take_if(from, '.');
    number->fraction = take_digits(from);
    number->exponent.at = from->at;
    if (take_if(from, 'e') || take_if(from, 'E')) {
        if (!take_if(from, '-')) take_if(from, '+');
        if (!size_of(take_digits(from))) return false;
    }
    number->exponent.end = from->at;
    return size_of(number->whole) || size_of(number->fraction);
}

/* Convert a well-formed float, or return false if it overflows. */
static bool parse_double(Point *point, Cursor text, double *value) {
    uint8_t *copy = reserve(&point->scratch, size_of(text) + 1);
    if (!copy) return false;
    *put(copy, text) = 0;
    *value = PyOS_string_to_double((const char *)copy, NULL, NULL);
    return isfinite(*value) && !PyErr_Occurred();
}

static bool read_boolean(Cursor *from, Member *field) {
    static const char *const WORDS[] = {"t", "T", "true", "True", "TRUE", "f", "F", "false", "False", "FALSE"};
    Cursor word = {from->at, from->at};
    while (word.end < from->end && *word.end != ',' && *word.end != ' ') word.end++;
    from->at = word.end;
    field->type = 'b';
    for (int i = 0; i < 10; i++)
        if (strlen(WORDS[i]) == size_of(word) && !memcmp(WORDS[i], word.at, size_of(word))) {
            field->value = i < 5 ? LITERAL("true") : LITERAL("false");
            return true;
        }
    return false;
}

static inline bool read_field_value(Point *point, Cursor *from, Member *field) {
    if (take_if(from, '"')) {
        field->type = 's', field->value.at = from->at;
        if (!skip_string(from)) return false;
        field->value.end = from->at - 1;
        return true;
    }
    if (from->at < from->end && *from->at >= 'A') return read_boolean(from, field);
    Number number;
    double ignored;
    field->type = 'd', field->value.at = from->at;
    if (!read_decimal(from, point->is_file, &number)) return false;
    field->value.end = from->at;
    bool is_unsigned = take_if(from, 'u'), has_exponent = size_of(number.exponent);
    bool may_overflow = has_exponent || size_of(number.whole) > DBL_MAX_10_EXP;
    if (!is_unsigned && !take_if(from, 'i')) return !may_overflow || parse_double(point, field->value, &ignored);
    field->type = 'i';
    if (number.has_point || has_exponent) return false;
    if (number.is_negative)
        return (point->is_file || !is_unsigned) && is_at_most(number.whole, LITERAL("9223372036854775808"));
    bool is_wide = point->is_file || is_unsigned;
    return is_at_most(number.whole, is_wide ? LITERAL("18446744073709551615") : LITERAL("9223372036854775807"));
}

static bool read_time(Point *point, Cursor from) {
    if (!skip_spaces(&from)) return false;
    Member time = {.name = LITERAL("time"), .value = from, .role = BUILT_IN, .type = 'i'};
    bool is_negative = take_if(&from, '-');
    Cursor digits = take_digits(&from);
    if (from.at < from.end || !size_of(digits) || size_of(digits) > 19) return false;
    uint64_t size = 0;
    for (; digits.at < digits.end; digits.at++) size = size * 10 + (uint64_t)(*digits.at - '0');
    if (point->is_file ? is_negative && size > (uint64_t)1 << 63 : size > INT64_MAX - 1) return false;
    if (!point->is_file) point->time = is_negative ? -(int64_t)size : (int64_t)size;
    return append(&point->members, &time, sizeof time);
}

static int compare_members(const void *left, const void *right) {
    const Member *a = *(Member *const *)left, *b = *(Member *const *)right;
    if (size_of(a->name) != size_of(b->name)) return size_of(a->name) < size_of(b->name) ? -1 : 1;
    int order = memcmp(a->name.at, b->name.at, size_of(a->name));
    return order ? order : (int)a->role - (int)b->role;
}

/* Apply the rules for repeated names. Two names are equal exactly if they are written alike. */
static bool resolve_names(Point *point) {
    Member *members = (Member *)point->members.data;
    size_t count = point->members.size / sizeof(Member);
    /* Most points are settled by a bitmap of hashes. The others are sorted, which no input can make quadratic. */
    uint64_t seen[64] = {0}, repeated = 0;
    for (size_t i = 0; i < count && !repeated; i++) {
        uint32_t hash = 0;
        for (const uint8_t *at = members[i].name.at; at < members[i].name.end; at++) hash = hash * 33 + *at;
        hash = hash * 0x9E3779B1u >> 20;
        repeated = seen[hash / 64] & (uint64_t)1 << hash % 64;
        seen[hash / 64] |= (uint64_t)1 << hash % 64;
    }
    if (!repeated) return true;
    Member **sorted = (Member **)reserve(&point->sorted, count * sizeof(Member *));
    if (!sorted) return false;
    for (size_t i = 0; i < count; i++) sorted[i] = &members[i];
    qsort(sorted, count, sizeof *sorted, compare_members);
    for (size_t i = 1; i < count; i++) {
        Member *before = sorted[i - 1], *member = sorted[i];
        if (!is_same(before->name, member->name)) continue;
        if (point->is_file || (before->role == TAG && member->role == TAG)) return false;
        member->is_renamed = before->role != member->role || before->is_renamed;
    }
    return true;
}

static inline bool read_name(Point *point, Cursor *from, Member *member) {
    return point->members.size <= MEMBERS_MAX * sizeof(Member) &&
           read_word(from, ENDS_NAME, point->is_file, &member->name) && take_if(from, '=');
}

/* Parse an entry that has no whitespace around it. */
static bool parse_point(Point *point, Cursor line) {
    const bool is_file = point->is_file;
    Cursor from = line;
    Member member = {.name = LITERAL("measurement"), .role = BUILT_IN, .type = 's'};
    point->members.size = 0, point->time = 0;
    if (!read_word(&from, ENDS_MEASUREMENT, is_file, &member.value) || (!is_file && !*line.at)) return false;
    if (!append(&point->members, &member, sizeof member)) return false;
    for (member.role = TAG; take_if(&from, ',');) {
        if (!read_name(point, &from, &member) || !read_word(&from, ENDS_NAME, is_file, &member.value)) return false;
        if (!append(&point->members, &member, sizeof member)) return false;
    }
    point->series_end = from.at;
    if (!skip_spaces(&from)) return false;
    member.role = FIELD;
    do {
        if (!read_name(point, &from, &member) || !read_field_value(point, &from, &member)) return false;
        if (!is_file && (size_t)(point->series_end - line.at) + size_of(member.name) > KEY_BYTES_MAX) return false;
        if (!append(&point->members, &member, sizeof member)) return false;
    } while (take_if(&from, ','));
    point->fields_end = from.at;
    return (from.at == from.end || read_time(point, from)) && is_utf8(line) && resolve_names(point);
}

PyObject *kernel_find_points(PyObject *module, PyObject *args) {
    Py_buffer content;
    Py_ssize_t start, count_max;
    int is_file, is_complete;
    (void)module;
    if (!PyArg_ParseTuple(args, "y*nnpp:find_points", &content, &start, &count_max, &is_file, &is_complete))
        return NULL;
    if (start < 0 || start > content.len) {
        PyBuffer_Release(&content);
        return PyErr_Format(PyExc_ValueError, "position %zd lies outside of the content", start);
    }
    const uint8_t *first = content.buf;
    Cursor from = {first + start, first + content.len};
    Point point = {.is_file = is_file};
    Output rows = {0};
    int64_t line_count = 0;
    size_t done_bytes = 0;
    bool has_failed = false;
    for (Py_ssize_t count = 0; count < count_max && from.at < from.end && !has_failed;) {
        Cursor rest = from;
        int64_t next_line = line_count;
        Cursor entry = take_entry(&rest, is_file, &next_line);
        if (rest.at == rest.end && !is_complete) break;
        if (size_of(entry)) {
            int64_t row[] = {line_count, entry.at - first, entry.end - first, NO_POINT, NO_POINT, 0};
            if (parse_point(&point, entry))
                row[3] = point.series_end - first, row[4] = point.fields_end - first, row[5] = point.time;
            else
                has_failed = PyErr_Occurred();
            has_failed = has_failed || !append(&rows, row, sizeof row);
            count++;
        }
        count_work(&done_bytes, (size_t)(rest.at - from.at));
        from = rest, line_count = next_line;
    }
    PyObject *found = has_failed ? NULL : Py_BuildValue("NnL", to_bytes(&rows), from.at - first, (long long)line_count);
    PyMem_Free(rows.data);
    release_point(&point);
    PyBuffer_Release(&content);
    return found;
}

/* Conversion to JSON */

/* Copy a text without its escapes, and escape it for JSON if `as_json`. That takes up to six bytes for each. */
static inline uint8_t *put_text(uint8_t *to, Cursor text, bool is_quoted, bool as_json) {
    static const char SHORT_ESCAPES[' '] = {['\b'] = 'b', ['\t'] = 't', ['\n'] = 'n', ['\f'] = 'f', ['\r'] = 'r'};
    for (const uint8_t *at = text.at; at < text.end;) {
        uint8_t byte = *at++;
        if (byte == '\\' && at < text.end && (is_quoted ? *at == '"' || *at == '\\' : is_separator(*at))) byte = *at++;
        if (as_json && (byte < ' ' || byte == '"' || byte == '\\')) {
            *to++ = '\\';
            if (byte < ' ' && !SHORT_ESCAPES[byte]) {
                to = put(to, byte < 16 ? LITERAL("u000") : LITERAL("u001"));
                byte = (uint8_t)"0123456789abcdef"[byte % 16];
            } else if (byte < ' ')
                byte = (uint8_t)SHORT_ESCAPES[byte];
        }
        *to++ = byte;
    }
    return to;
}

static inline uint8_t *put_name(uint8_t *to, const Member *member, bool as_json) {
    to = put_text(to, member->name, false, as_json);
    return member->is_renamed ? put(to, member->role == TAG ? LITERAL("_tag") : LITERAL("_field")) : to;
}

/* Write a float's magnitude as `_format_shortest` of the twin does. Return NULL with an exception set on failure. */
static uint8_t *put_shortest(uint8_t *to, Point *point, Cursor written) {
    double value;
    if (!parse_double(point, written, &value)) return NULL;
    char *text = PyOS_double_to_string(fabs(value), 'r', 0, Py_DTSF_ADD_DOT_0, NULL);
    if (!text) return NULL;
    bool is_expanded = strstr(text, "e-05");
    if (is_expanded) to = put(to, LITERAL("0.0000"));
    for (const char *at = text; *at && !(is_expanded && *at == 'e'); at++)
        if (is_expanded ? *at != '.' : !(*at == '0' && at > text && at[-1] == '-')) *to++ = (uint8_t)*at;
    PyMem_Free(text);
    return to;
}

/* Return true only if a decimal without an exponent or superfluous zeros is the shortest form of its double. Agents
 * write such decimals, and this test is much faster than `put_shortest`. */
static inline bool is_shortest(Cursor whole, Cursor fraction) {
    size_t zero_count = size_of(whole) ? 0 : size_of(fraction) - size_of(without_leading_zeros(fraction));
    size_t digit_count = size_of(whole) + size_of(fraction) - zero_count;
    if (zero_count > 4) return false; /* it gets an exponent */
    if (digit_count <= DBL_DIG) return true;
#ifdef __SIZEOF_INT128__
    if (digit_count > 17 || size_of(whole) > DBL_DIG) return false;
    uint64_t digits = 0, ulp = 1;
    for (; whole.at < whole.end; whole.at++) digits = digits * 10 + (uint64_t)(*whole.at - '0');
    for (; fraction.at < fraction.end; fraction.at++) digits = digits * 10 + (uint64_t)(*fraction.at - '0'), ulp *= 5;
    /* Scale by a power of two, so that neighbouring doubles are `ulp` apart and neighbouring decimals `step`. */
    int shift = DBL_MANT_DIG + __builtin_clzll(digits) - __builtin_clzll(ulp);
    if (shift < 1) return false;
    __int128 step = (__int128)1 << shift;
    if (digits * step >= (__int128)ulp << DBL_MANT_DIG) step /= 2;
    __int128 mantissa = (digits * step + ulp / 2) / ulp, error = digits * step - mantissa * ulp;
    /* The doubles around a power of two are not evenly spaced. */
    if (!(mantissa & (mantissa - 1))) return false;
    /* The decimal must be the closest of its length, and neither shorter neighbour may round to the same double. */
    __int128 below = (digits % 10) * step - error, above = 10 * step - below;
    return 2 * (error < 0 ? -error : error) < step && 2 * below > ulp && 2 * above > ulp;
#else
    return false;
#endif
}

/* Write an integer or a float as JSON, in up to 32 bytes more than it has. */
static inline uint8_t *put_number(uint8_t *to, Point *point, const Member *member) {
    Cursor written = member->value;
    Number number;
    read_decimal(&written, true, &number);
    Cursor whole = without_leading_zeros(number.whole), fraction = number.fraction;
    while (size_of(fraction) && fraction.end[-1] == '0') fraction.end--;
    if (number.is_negative && (member->type == 'd' || size_of(whole))) *to++ = '-';
    if (member->type == 'd' && point->is_file && (size_of(number.exponent) || !is_shortest(whole, fraction)))
        return put_shortest(to, point, member->value);
    to = put(to, size_of(whole) ? whole : LITERAL("0"));
    if (member->type == 'i') return to;
    *to++ = '.';
    return put(put(to, size_of(fraction) ? fraction : LITERAL("0")), number.exponent);
}

/* `MemberTable` of `line_protocol.py`. `recent` saves most lookups in `codes`, because points tend to be alike. */
enum { RECENT_COUNT = 64 };
typedef struct {
    PyObject *codes;
    Output rows, texts;
    struct {
        Member member;
        int64_t code;
    } recent[RECENT_COUNT];
} MemberTable;

static bool find_code(MemberTable *table, Point *point, const Member *member, size_t index, int64_t *code) {
    Member *recent = &table->recent[index % RECENT_COUNT].member;
    bool is_alike = recent->type == member->type && !recent->is_renamed && !member->is_renamed;
    if (!is_alike || !is_same(recent->name, member->name)) {
        uint8_t *key = reserve(&point->scratch, size_of(member->name) + 8);
        if (!key) return false;
        *key = member->type;
        PyObject *column = PyBytes_FromStringAndSize((const char *)key, put_name(key + 1, member, false) - key);
        PyObject *found = column ? PyObject_GetItem(table->codes, column) : NULL;
        table->recent[index % RECENT_COUNT].code = found ? PyLong_AsLongLong(found) : -1;
        *recent = *member;
        Py_XDECREF(found);
        Py_XDECREF(column);
        if (PyErr_Occurred()) return false;
    }
    *code = table->recent[index % RECENT_COUNT].code;
    return true;
}

/* Add a member, whose value as JSON is `json`, to the table. */
static bool list_member(MemberTable *table, Point *point, const Member *member, size_t index, int64_t row,
                        Cursor json) {
    int64_t cells[] = {row, 0, 0};
    uint8_t *to = reserve(&table->texts, size_of(json));
    if (!to || !find_code(table, point, member, index, &cells[1])) return false;
    to = member->type == 's' ? put_text(to, member->value, member->role == FIELD, false) : put(to, json);
    cells[2] = (int64_t)(table->texts.size = (size_t)(to - table->texts.data));
    return append(&table->rows, cells, sizeof cells);
}

/* Append the point as JSON, or return false with an exception set. */
static bool write_json(Point *point, Output *json, MemberTable *table, int64_t row) {
    const Member *members = (const Member *)point->members.data;
    for (size_t i = 0; i < point->members.size / sizeof(Member); i++) {
        const Member *member = &members[i];
        uint8_t *to = reserve(json, 6 * (size_of(member->name) + size_of(member->value)) + 64);
        if (!to) return false;
        *to++ = i ? ',' : '{', *to++ = '"';
        uint8_t *value = to = put(put_name(to, member, true), LITERAL("\":"));
        if (member->type == 's') {
            *to++ = '"';
            to = put_text(to, member->value, member->role == FIELD, true);
            *to++ = '"';
        } else if (!(to = member->type == 'b' ? put(to, member->value) : put_number(to, point, member)))
            return false;
        json->size = (size_t)(to - json->data);
        if (table->codes != Py_None && !list_member(table, point, member, i, row, (Cursor){value, to})) return false;
    }
    return append(json, "}", 1);
}

PyObject *kernel_convert_points(PyObject *module, PyObject *args) {
    PyObject *parts[3], *targets[3], *converted = NULL;
    Spans values = {0};
    Py_buffer starts = {0}, ends = {0}, statuses = {0};
    MemberTable table = {0};
    Output json = {0};
    int is_file;
    (void)module;
    if (!PyArg_ParseTuple(args, "OOOpOOOO:convert_points", &parts[0], &parts[1], &parts[2], &is_file, &table.codes,
                          &targets[0], &targets[1], &targets[2]))
        return NULL;
    Point point = {.is_file = is_file};
    Py_ssize_t rows = PyObject_Size(parts[1]);
    bool is_sound = rows >= 0 && get_spans(parts, rows, &values) &&
                    get_array(targets[0], &starts, PyBUF_WRITABLE, rows, sizeof(int64_t)) &&
                    get_array(targets[1], &ends, PyBUF_WRITABLE, rows, sizeof(int64_t)) &&
                    get_array(targets[2], &statuses, PyBUF_WRITABLE, rows, 1);
    size_t done_bytes = 0;
    for (Py_ssize_t row = 0; is_sound && row < rows; row++) {
        Cursor value;
        if (!(is_sound = find_piece(&values, row, &value))) break;
        Cursor rest = value;
        int64_t start = (int64_t)json.size;
        uint8_t status = STATUS_NO_POINT;
        if (parse_point(&point, take_filled_entry(&rest, is_file))) {
            status = size_of(take_filled_entry(&rest, is_file)) ? STATUS_FURTHER_LINES : STATUS_POINT;
            is_sound = write_json(&point, &json, &table, row);
        } else
            is_sound = !PyErr_Occurred() && append(&json, value.at, size_of(value));
        bool is_null = ((const int64_t *)values.starts.buf)[row] < 0;
        ((int64_t *)starts.buf)[row] = is_null ? -1 : start;
        ((int64_t *)ends.buf)[row] = is_null ? -1 : (int64_t)json.size;
        ((uint8_t *)statuses.buf)[row] = status;
        count_work(&done_bytes, size_of(value));
    }
    if (is_sound) converted = Py_BuildValue("NNN", to_bytes(&json), to_bytes(&table.rows), to_bytes(&table.texts));
    PyMem_Free(json.data);
    PyMem_Free(table.rows.data);
    PyMem_Free(table.texts.data);
    release_point(&point);
    PyBuffer_Release(&statuses);
    PyBuffer_Release(&ends);
    PyBuffer_Release(&starts);
    release_spans(&values);
    return converted;
}

static uint8_t *put_long(uint8_t *to, int64_t value) {
    uint8_t digits[20], *end = digits + sizeof digits, *at = end;
    uint64_t rest = value < 0 ? 0 - (uint64_t)value : (uint64_t)value;
    do *--at = (uint8_t)('0' + rest % 10);
    while (rest /= 10);
    if (value < 0) *to++ = '-';
    return put(to, (Cursor){at, end});
}

PyObject *kernel_append_times(PyObject *module, PyObject *args) {
    PyObject *parts[3], *time_array, *end_array;
    Spans points = {0};
    Py_buffer times = {0}, ends = {0};
    Output text = {0};
    (void)module;
    if (!PyArg_ParseTuple(args, "OOOOO:append_times", &parts[0], &parts[1], &parts[2], &time_array, &end_array))
        return NULL;
    Py_ssize_t rows = PyObject_Size(parts[1]);
    bool is_sound = rows >= 0 && get_spans(parts, rows, &points) &&
                    get_array(time_array, &times, PyBUF_SIMPLE, rows, sizeof(int64_t)) &&
                    get_array(end_array, &ends, PyBUF_WRITABLE, rows, sizeof(int64_t));
    for (Py_ssize_t row = 0; is_sound && row < rows; row++) {
        Cursor point;
        uint8_t *to = find_piece(&points, row, &point) ? reserve(&text, size_of(point) + 22) : NULL;
        if (!(is_sound = to)) break;
        to = put_long(put(put(to, point), LITERAL(" ")), ((const int64_t *)times.buf)[row]);
        ((int64_t *)ends.buf)[row] = (int64_t)(text.size = (size_t)(to - text.data));
    }
    PyObject *joined = is_sound ? to_bytes(&text) : NULL;
    PyMem_Free(text.data);
    PyBuffer_Release(&ends);
    PyBuffer_Release(&times);
    release_spans(&points);
    return joined;
}
