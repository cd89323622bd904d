/* Formats Arrow columns as rows of JSON or CSV. The Python twin is `gateway/http/python_rows.py`.
 *
 * Only the common values of each type are formatted here. A column with any other value, such as a year above 9999 or
 * bytes that are not UTF-8, is reported as declined. The caller formats it in Python and passes it again as CELLS.
 */
#include "kernel.h"

#include <stdlib.h>

/* The same numbers as `RowStyle` in the twin, and as `_Kind` in `gateway/http/text_rows.py`. */
enum { JSON_LINES, JSON_ITEMS, CSV, SPREADSHEET_CSV };
enum { SIGNED, UNSIGNED, BOOLEAN, FLAG, DECIMAL, DATE, LOCAL_TIME, UTC_TIME, NUMBERS, STRING, BINARY, CELLS };

enum {
    /* More than any value of a fixed size takes, with the punctuation before and after it. */
    CELL_BYTES_MAX = 64,
    ESCAPE_BYTES_MAX = 6,
    DECIMAL_DIGITS_MAX = 39,
    DATE_BYTES = 10,
    /* The days from 1970-01-01 to 0001-01-01 and to 9999-12-31. */
    DAY_MIN = -719162,
    DAY_MAX = 2932896,
    GUESS_BYTES_MAX = 16 << 20,
    /* Fewer values take less time than waiting for the GIL would. */
    SHORT_VALUES_END = 4096,
};

typedef enum { DONE, DECLINED, TOO_LARGE, NO_MEMORY, OUT_OF_BOUNDS } Outcome;

/* An Arrow array that begins at item `first` of its buffers. `values` has items of `width` bytes, which are dictionary
 * codes in a column of text. `unit` is the scale of a decimal, the units per second of a time, or the size of an item
 * of `offsets`. */
typedef struct {
    int kind, width, unit;
    Py_ssize_t first;
    Py_buffer label, validity, values, offsets, text;
    Cursor numbers;
    int64_t last_day;
    uint8_t last_date[DATE_BYTES];
    bool is_declined;
} ResultColumn;

typedef struct {
    uint8_t *start, *at, *end;
    size_t bytes_max;
} Output;

static Outcome grow(Output *out, size_t bytes) {
    size_t used = (size_t)(out->at - out->start), size = (size_t)(out->end - out->start);
    if (used > out->bytes_max) return TOO_LARGE;
    size = used + bytes > 2 * size ? used + bytes : 2 * size;
    uint8_t *start = realloc(out->start, size);
    if (!start) return NO_MEMORY;
    out->start = start, out->at = start + used, out->end = start + size;
    return DONE;
}

static inline Outcome reserve(Output *out, size_t bytes) {
    return (size_t)(out->end - out->at) >= bytes ? DONE : grow(out, bytes);
}

static inline uint8_t *put(uint8_t *to, const void *from, size_t bytes) {
    if (bytes) memcpy(to, from, bytes);
    return to + bytes;
}

static inline bool get_bit(const Py_buffer *bits, Py_ssize_t index) {
    return ((const uint8_t *)bits->buf)[index >> 3] >> (index & 7) & 1;
}

/* Arrow does not guarantee alignment, so items are copied out. */
static inline int64_t get_integer(const Py_buffer *items, int width, Py_ssize_t index) {
    const uint8_t *at = (const uint8_t *)items->buf + index * width;
    int64_t large;
    int32_t medium;
    int16_t small;
    switch (width) {
    case 8: return memcpy(&large, at, 8), large;
    case 4: return memcpy(&medium, at, 4), medium;
    case 2: return memcpy(&small, at, 2), small;
    default: return (int8_t)*at;
    }
}

/* Write exactly `count` digits, with leading zeros. */
static inline uint8_t *put_digits(uint8_t *to, uint64_t value, int count) {
    static const char PAIRS[] = "00010203040506070809101112131415161718192021222324252627282930313233343536373839"
                                "40414243444546474849505152535455565758596061626364656667686970717273747576777879"
                                "8081828384858687888990919293949596979899";
    int left = count;
    for (; left >= 2; left -= 2, value /= 100) memcpy(to + left - 2, PAIRS + value % 100 * 2, 2);
    if (left) *to = (uint8_t)('0' + value % 10);
    return to + count;
}

static inline uint8_t *put_unsigned(uint8_t *to, uint64_t value) {
    int count = 1;
    for (uint64_t power = 10; count < 20 && value >= power; power *= 10) count++;
    return put_digits(to, value, count);
}

static inline uint8_t *put_signed(uint8_t *to, int64_t value) {
    if (value < 0) *to++ = '-';
    return put_unsigned(to, value < 0 ? 0 - (uint64_t)value : (uint64_t)value);
}

/* Write a little-endian integer of 128 bits with `scale` digits after the decimal point. */
static uint8_t *put_decimal(uint8_t *to, uint64_t low, uint64_t high, int scale) {
    if (high >> 63) *to++ = '-', low = 0 - low, high = ~high + (low == 0);
    if (!high && !scale) return put_unsigned(to, low);
    uint8_t digits[45], *end = digits + sizeof digits, *first = end;
    memset(digits, '0', sizeof digits);
    while (high || low) {
        const uint64_t billion = 1000000000;
        uint64_t upper = high % billion << 32 | low >> 32, lower = upper % billion << 32 | (low & UINT32_MAX);
        high /= billion, low = upper / billion << 32 | lower / billion;
        put_digits(first -= 9, lower % billion, 9);
    }
    uint8_t *point = end - scale;
    while (first < point && *first == '0') first++;
    if (first >= point) first = point - 1;
    to = put(to, first, (size_t)(point - first));
    if (scale) *to++ = '.';
    return put(to, point, (size_t)scale);
}

/* Convert by `civil_from_days` of Howard Hinnant's "chrono-Compatible Low-Level Date Algorithms". */
static inline uint8_t *put_date(uint8_t *to, ResultColumn *column, int64_t day) {
    if (day != column->last_day) {
        uint32_t since = (uint32_t)(day + 719468), era = since / 146097, day_of_era = since % 146097;
        uint32_t year = (day_of_era - day_of_era / 1460 + day_of_era / 36524 - day_of_era / 146096) / 365;
        uint32_t day_of_year = day_of_era - (365 * year + year / 4 - year / 100), month = (5 * day_of_year + 2) / 153;
        uint8_t *at = put_digits(column->last_date, era * 400 + year + (month >= 10), 4);
        *at++ = '-', at = put_digits(at, month < 10 ? month + 3 : month - 9, 2);
        *at++ = '-', put_digits(at, day_of_year - (153 * month + 2) / 5 + 1, 2);
        column->last_day = day;
    }
    return put(to, column->last_date, DATE_BYTES);
}

/* Write a date or a time as ISO 8601, with 0, 6 or 9 digits of fraction. */
static inline Outcome write_time(Output *out, ResultColumn *column, int64_t count, bool is_json) {
    int64_t day = count, second = 0, fraction = 0;
    if (column->kind != DATE) {
        if (count == INT64_MAX || count == -INT64_MAX) return DECLINED; /* DuckDB's infinities */
        second = count / column->unit, fraction = count % column->unit;
        if (fraction < 0) second--, fraction += column->unit;
        day = second / 86400, second %= 86400;
        if (second < 0) day--, second += 86400;
    }
    if (day < DAY_MIN || day > DAY_MAX) return DECLINED;
    uint8_t *to = out->at;
    if (is_json) *to++ = '"';
    to = put_date(to, column, day);
    if (column->kind != DATE) {
        *to++ = 'T', to = put_digits(to, (uint64_t)second / 3600, 2);
        *to++ = ':', to = put_digits(to, (uint64_t)second / 60 % 60, 2);
        *to++ = ':', to = put_digits(to, (uint64_t)second % 60, 2);
        if (fraction) {
            uint64_t nanoseconds = (uint64_t)fraction * (uint32_t)(1000000000 / column->unit);
            *to++ = '.';
            to = nanoseconds % 1000 ? put_digits(to, nanoseconds, 9) : put_digits(to, nanoseconds / 1000, 6);
        }
        if (column->kind == UTC_TIME) *to++ = 'Z';
    }
    if (is_json) *to++ = '"';
    out->at = to;
    return DONE;
}

/* Copy the next of the comma-separated numbers. */
static inline Outcome write_number(Output *out, Cursor *numbers) {
    const uint8_t *at = numbers->at;
    Py_ssize_t left = numbers->end - at, bytes_max = CELL_BYTES_MAX / 2;
    const uint8_t *comma = left ? memchr(at, ',', (size_t)(left < bytes_max ? left : bytes_max)) : NULL;
    if (!comma && (!left || left > bytes_max)) return OUT_OF_BOUNDS;
    out->at = put(out->at, at, (size_t)(comma ? comma - at : left));
    numbers->at = comma ? comma + 1 : numbers->end;
    return DONE;
}

static inline Outcome write_json_string(Output *out, Cursor text) {
    uint8_t *to = out->at;
    *to++ = '"';
    while (text.at < text.end) {
        uint8_t byte = *text.at++;
        if (byte >= 0x20 && byte < 0x80 && byte != '"' && byte != '\\') {
            *to++ = byte;
        } else if (byte >= 0x80) {
            const uint8_t *first = text.at - 1;
            if (!skip_character(&text, byte)) return DECLINED;
            while (first < text.at) *to++ = *first++;
        } else {
            uint8_t letter = byte >= 0x20 ? byte : byte >= '\b' && byte <= '\r' ? (uint8_t)"btnufr"[byte - '\b'] : 'u';
            *to++ = '\\', *to++ = letter;
            if (letter == 'u') to = put_digits(to, byte >> 4, 3), *to++ = (uint8_t)"0123456789abcdef"[byte & 15];
        }
    }
    *to++ = '"';
    out->at = to;
    return DONE;
}

/* Return whether a valid UTF-8 character is white space to Python's `\s`. */
static inline bool is_space(const uint8_t *at) {
    if (*at < 0x80) return (*at >= '\t' && *at <= '\r') || (*at >= 0x1C && *at <= ' ');
    if (*at == 0xC2) return at[1] == 0x85 || at[1] == 0xA0;
    if (*at < 0xE1 || *at > 0xE3) return false;
    int code = (*at & 15) << 12 | (at[1] & 63) << 6 | (at[2] & 63);
    return (code >= 0x2000 && code <= 0x200A) || code == 0x1680 || code == 0x2028 || code == 0x2029 || code == 0x202F ||
           code == 0x205F || code == 0x3000;
}

/* Return whether a spreadsheet might evaluate valid UTF-8. The full-width signs begin with EF BC. */
static inline bool may_be_formula(const uint8_t *at) {
    return is_space(at) || *at == '=' || *at == '+' || *at == '-' || *at == '@' || (*at == 0xEF && at[1] == 0xBC);
}

static inline Outcome write_csv_string(Output *out, Cursor text, bool is_binary, int style) {
    const uint8_t *last = text.at;
    bool needs_quotes = text.at == text.end;
    for (Cursor rest = text; rest.at < rest.end;) {
        last = rest.at;
        uint8_t byte = *rest.at++;
        if (byte >= 0x80 && !skip_character(&rest, byte)) return DECLINED;
        needs_quotes |= byte == '"' || byte == ',' || byte == '\r' || byte == '\n';
    }
    if (text.at < text.end) {
        if (style == SPREADSHEET_CSV && may_be_formula(text.at)) return DECLINED;
        /* Bytes that look like the base64 form of other bytes are encoded themselves. */
        if (is_binary && text.end - text.at >= 9 && memcmp(text.at, "{\"base64\"", 9) == 0) return DECLINED;
        needs_quotes |= is_space(text.at) || is_space(last);
    }
    uint8_t *to = out->at;
    if (needs_quotes) {
        *to++ = '"';
        for (; text.at < text.end; text.at++)
            if ((*to++ = *text.at) == '"') *to++ = '"';
        *to++ = '"';
    } else {
        to = put(to, text.at, (size_t)(text.end - text.at));
    }
    out->at = to;
    return DONE;
}

static inline Outcome write_text(Output *out, const ResultColumn *column, Py_ssize_t item, int style) {
    int64_t index = column->width ? get_integer(&column->values, column->width, item) : item;
    if (index < 0 || index >= (column->offsets.len >> (column->unit == 4 ? 2 : 3)) - 1) return OUT_OF_BOUNDS;
    int64_t start = get_integer(&column->offsets, column->unit, index);
    int64_t end = get_integer(&column->offsets, column->unit, index + 1);
    if (start < 0 || start > end || end > column->text.len) return OUT_OF_BOUNDS;
    size_t bytes = (size_t)(end - start);
    if (bytes > out->bytes_max) return TOO_LARGE;
    Outcome outcome = reserve(out, bytes * ESCAPE_BYTES_MAX + CELL_BYTES_MAX);
    if (outcome != DONE) return outcome;
    const uint8_t *data = bytes ? (const uint8_t *)column->text.buf + start : (const uint8_t *)"";
    Cursor text = {data, data + bytes};
    if (column->kind == CELLS) return out->at = put(out->at, data, bytes), DONE;
    return style < CSV ? write_json_string(out, text) : write_csv_string(out, text, column->kind == BINARY, style);
}

static inline Outcome write_value(Output *out, ResultColumn *column, Py_ssize_t item, int style) {
    const Py_buffer *values = &column->values;
    int width = column->width;
    switch (column->kind) {
    case SIGNED: out->at = put_signed(out->at, get_integer(values, width, item)); break;
    case UNSIGNED:
        out->at = put_unsigned(out->at, (uint64_t)get_integer(values, width, item) & UINT64_MAX >> (64 - 8 * width));
        break;
    case BOOLEAN:
    case FLAG: out->at = get_bit(values, item) ? put(out->at, "true", 4) : put(out->at, "false", 5); break;
    case DECIMAL:
        out->at = put_decimal(out->at, (uint64_t)get_integer(values, 8, 2 * item),
                              (uint64_t)get_integer(values, 8, 2 * item + 1), column->unit);
        break;
    case DATE:
    case LOCAL_TIME:
    case UTC_TIME: return write_time(out, column, get_integer(values, width, item), style < CSV);
    case NUMBERS: return write_number(out, &column->numbers);
    default: return write_text(out, column, item, style);
    }
    return DONE;
}

/* Write a column's label, its value and a comma. JSON omits a FLAG that is null. */
static inline Outcome write_cell(Output *out, ResultColumn *column, Py_ssize_t row, int style) {
    Py_ssize_t item = column->first + row;
    bool is_null = column->validity.buf && !get_bit(&column->validity, item);
    if (is_null && column->kind == FLAG && style < CSV) return DONE;
    Outcome outcome = reserve(out, (size_t)column->label.len + CELL_BYTES_MAX);
    if (outcome != DONE) return outcome;
    uint8_t *value = out->at = put(out->at, column->label.buf, (size_t)column->label.len);
    /* NUMBERS has an entry for each null too, which must be skipped. */
    if (!is_null || column->kind == NUMBERS) outcome = write_value(out, column, item, style);
    if (is_null) out->at = put(value, "null", style < CSV ? 4 : 0);
    *out->at++ = ',';
    column->is_declined |= outcome == DECLINED;
    return outcome == DECLINED ? DONE : outcome;
}

static Outcome write_rows(Output *out, ResultColumn *columns, Py_ssize_t column_count, Py_ssize_t rows, int style) {
    for (Py_ssize_t row = 0; row < rows; row++) {
        Outcome outcome = reserve(out, CELL_BYTES_MAX);
        if (outcome != DONE) return outcome;
        if (style == JSON_ITEMS) *out->at++ = ',';
        if (style < CSV) *out->at++ = '{';
        Py_ssize_t before = out->at - out->start;
        for (Py_ssize_t number = 0; number < column_count; number++)
            if ((outcome = write_cell(out, &columns[number], row, style)) != DONE) return outcome;
        out->at -= out->at - out->start > before; /* the last comma */
        *out->at++ = style < CSV ? '}' : '\r';
        if (style != JSON_ITEMS) *out->at++ = '\n';
    }
    return (size_t)(out->at - out->start) > out->bytes_max ? TOO_LARGE : DONE;
}

static bool is_valid_column(const ResultColumn *column, Py_ssize_t rows) {
    int width = column->width, unit = column->unit;
    if (column->first < 0 || column->first > PY_SSIZE_T_MAX / 2 - rows) return false;
    Py_ssize_t items = column->first + rows, bitmap_bytes = (items + 7) / 8;
    if (column->validity.buf && column->validity.len < bitmap_bytes) return false;
    bool has_integers = (width == 1 || width == 2 || width == 4 || width == 8) && column->values.len / width >= items;
    switch (column->kind) {
    case SIGNED:
    case UNSIGNED:
    case DATE: return has_integers;
    case BOOLEAN:
    case FLAG: return column->values.len >= bitmap_bytes;
    case DECIMAL: return column->values.len / 16 >= items && unit >= 0 && unit < DECIMAL_DIGITS_MAX;
    case LOCAL_TIME:
    case UTC_TIME: return has_integers && unit > 0 && 1000000000 % unit == 0;
    case NUMBERS: return column->text.buf != NULL;
    case STRING:
    case BINARY:
    case CELLS: return (width == 0 || has_integers) && (unit == 4 || unit == 8);
    default: return false;
    }
}

static bool get_column(PyObject *tuple, Py_ssize_t rows, ResultColumn *column) {
    if (!PyTuple_Check(tuple)) return PyErr_SetString(PyExc_TypeError, "a column must be a tuple"), false;
    ResultColumn found = {.last_day = INT64_MIN};
    if (!PyArg_ParseTuple(tuple, "y*inz*z*iiz*z*:format_rows", &found.label, &found.kind, &found.first, &found.validity,
                          &found.values, &found.width, &found.unit, &found.offsets, &found.text))
        return false;
    *column = found;
    if (!is_valid_column(column, rows))
        return PyErr_Format(PyExc_ValueError, "a column of kind %d lacks %zd valid rows", found.kind, rows), false;
    const uint8_t *text = found.text.buf;
    if (text) column->numbers = (Cursor){text, text + found.text.len};
    return true;
}

/* Return the numbers of the declined columns if there are any, and otherwise the output. */
static PyObject *make_result(const Output *out, const ResultColumn *columns, Py_ssize_t column_count) {
    PyObject *declined = PyList_New(0);
    for (Py_ssize_t number = 0; declined && number < column_count; number++) {
        if (!columns[number].is_declined) continue;
        PyObject *item = PyLong_FromSsize_t(number);
        if (!item || PyList_Append(declined, item)) Py_CLEAR(declined);
        Py_XDECREF(item);
    }
    if (!declined || PyList_Size(declined)) return declined;
    Py_DECREF(declined);
    return PyBytes_FromStringAndSize((const char *)out->start, out->at - out->start);
}

static PyObject *format_columns(ResultColumn *columns, Py_ssize_t column_count, Py_ssize_t rows, int style,
                                size_t bytes_max) {
    /* Start with a typical size, because growing copies the output. */
    size_t row_bytes = 0;
    for (Py_ssize_t number = 0; number < column_count; number++) row_bytes += (size_t)columns[number].label.len + 24;
    size_t size_max = bytes_max < GUESS_BYTES_MAX ? bytes_max : GUESS_BYTES_MAX;
    size_t size = ((size_t)rows > size_max / row_bytes ? size_max : row_bytes * (size_t)rows) + CELL_BYTES_MAX;
    uint8_t *start = malloc(size);
    if (!start) return PyErr_NoMemory();
    Output out = {start, start, start + size, bytes_max};
    /* Another thread may be computing the next batch meanwhile. */
    bool is_short = rows < SHORT_VALUES_END / column_count && bytes_max <= TURN_BYTES;
    PyThreadState *state = is_short ? NULL : PyEval_SaveThread();
    Outcome outcome = write_rows(&out, columns, column_count, rows, style);
    if (state) PyEval_RestoreThread(state);
    PyObject *result = outcome == DONE        ? make_result(&out, columns, column_count)
                       : outcome == TOO_LARGE ? Py_NewRef(Py_None)
                       : outcome == NO_MEMORY ? PyErr_NoMemory()
                                              : PyErr_Format(PyExc_ValueError, "a value lies outside of its buffer");
    free(out.start);
    return result;
}

PyObject *kernel_format_rows(PyObject *module, PyObject *args) {
    PyObject *tuples, *result = NULL;
    Py_ssize_t rows, bytes_max;
    int style;
    (void)module;
    if (!PyArg_ParseTuple(args, "O!nin:format_rows", &PyTuple_Type, &tuples, &rows, &style, &bytes_max)) return NULL;
    Py_ssize_t column_count = PyTuple_Size(tuples), parsed = 0;
    if (!column_count || rows < 0 || style < JSON_LINES || style > SPREADSHEET_CSV || bytes_max < 0)
        return PyErr_Format(PyExc_ValueError, "cannot format %zd rows of %zd columns in style %d within %zd bytes",
                            rows, column_count, style, bytes_max);
    ResultColumn *columns = allocate(column_count, sizeof *columns);
    if (!columns) return NULL;
    while (parsed < column_count && get_column(PyTuple_GetItem(tuples, parsed), rows, &columns[parsed])) parsed++;
    /* The limit keeps the products with ESCAPE_BYTES_MAX from overflowing. */
    if (bytes_max > PY_SSIZE_T_MAX / 16) bytes_max = PY_SSIZE_T_MAX / 16;
    if (parsed == column_count) result = format_columns(columns, column_count, rows, style, (size_t)bytes_max);
    for (ResultColumn *column = columns; column < columns + column_count; column++) {
        Py_buffer *buffers[] = {&column->label, &column->validity, &column->values, &column->offsets, &column->text};
        for (size_t index = 0; index < sizeof buffers / sizeof *buffers; index++) PyBuffer_Release(buffers[index]);
    }
    PyMem_Free(columns);
    return result;
}
