/* Reads JSON tokens and converts numbers. This is a header so that the loops in `json_fields.c` can inline it. */
#pragma once
#include "kernel.h"

#ifdef __SSE2__
#include <emmintrin.h>
#endif

/* The maximum nesting depth of objects and arrays, including the outermost one. */
enum { DEPTH_MAX = 512 };

typedef enum { ABSENT, NULL_WORD, TRUE_WORD, FALSE_WORD, NUMBER, TEXT, NOT_FINITE, CONTAINER, CELL } Kind;

/* The contents of a JSON string. It is "sound" if it can be encoded as UTF-8. */
typedef struct {
    Cursor span;
    bool is_escaped, is_sound;
} Text;

/* A parsed JSON value. `text.span` is the contents of a string, or the text of a number, NaN, an array or an object. */
typedef struct {
    Kind kind;
    bool is_negative, is_whole, is_long; /* long: `digits` overflowed */
    uint64_t digits;
    union { int64_t exponent, cell; }; /* a CELL comes from a binary format, and needs no conversion */
    Text text;
} Value;

static inline bool is_blank(int byte) { return byte == ' ' || byte == '\n' || byte == '\r' || byte == '\t'; }

/* Consume and return the next byte that is not whitespace. */
static inline int take_token(Cursor *from) {
    int byte;
    do byte = take(from);
    while (is_blank(byte));
    return byte;
}

/* Read four hexadecimal digits, or return END. */
static int take_unit(Cursor *from) {
    int unit = 0;
    for (int i = 0; i < 4; i++) {
        int byte = take(from), letter = byte | 0x20;
        if (byte >= '0' && byte <= '9')
            unit = unit * 16 + byte - '0';
        else if (byte != END && letter >= 'a' && letter <= 'f')
            unit = unit * 16 + letter - 'a' + 10;
        else
            return END;
    }
    return unit;
}

static inline bool is_half(int character) { return character >= 0xD800 && character <= 0xDFFF; }

/* Read the escape after \u: a character, a surrogate pair or a lone surrogate. Return END if it is malformed. */
static int take_escaped_character(Cursor *from) {
    int high = take_unit(from);
    if (high < 0xD800 || high > 0xDBFF) return high;
    Cursor behind = *from;
    if (take(&behind) != '\\' || take(&behind) != 'u') return high;
    int low = take_unit(&behind);
    if (low < 0xDC00 || low > 0xDFFF) return high;
    *from = behind;
    return 0x10000 + (high - 0xD800) * 0x400 + (low - 0xDC00);
}

/* Return the character for the byte after a backslash, or 0 if that is not a valid escape. */
static int unescaped(int byte) {
    switch (byte) {
    case '"': case '\\': case '/': return byte;
    case 'b': return '\b';
    case 'f': return '\f';
    case 'n': return '\n';
    case 'r': return '\r';
    case 't': return '\t';
    default: return 0;
    }
}

/* Skip 16 or 8 bytes at a time to the next quote, backslash, control character or non-ASCII byte. */
static inline void skip_plain(Cursor *from) {
#ifdef __SSE2__
    for (; from->end - from->at >= 16; from->at += 16) {
        __m128i bytes = _mm_loadu_si128((const __m128i *)from->at);
        /* The comparison is signed, so non-ASCII bytes are less than a space too. */
        int found = _mm_movemask_epi8(_mm_cmplt_epi8(bytes, _mm_set1_epi8(' ')) |
                                      _mm_cmpeq_epi8(bytes, _mm_set1_epi8('"')) |
                                      _mm_cmpeq_epi8(bytes, _mm_set1_epi8('\\')));
        if (found) {
            from->at += __builtin_ctz((unsigned)found);
            return;
        }
    }
#endif
    const uint64_t ones = 0x0101010101010101;
    uint64_t word;
    for (; from->end - from->at >= 8; from->at += 8) {
        memcpy(&word, from->at, 8);
        /* Subtracting sets the top bit of each smaller byte. Only the first match is free of borrows. */
        uint64_t found = word | (word - ones * ' ') | ((word ^ ones * '"') - ones) | ((word ^ ones * '\\') - ones);
        if (found &= ones * 0x80) {
            if (__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__) from->at += __builtin_ctzll(found) / 8;
            return;
        }
    }
}

/* Read the rest of a string from any position, through its closing quote. */
__attribute__((noinline)) static bool finish_text(Cursor *from, Text *text) {
    for (;;) {
        if (from->at < from->end && *from->at < 0x80) skip_plain(from);
        int byte = take(from);
        if (byte == END) return false;
        if (byte == '"') {
            text->span.end = from->at - 1;
            return true;
        }
        if (byte == '\\') {
            text->is_escaped = true;
            byte = take(from);
            int character = byte == 'u' ? take_escaped_character(from) : unescaped(byte) ? byte : END;
            if (character == END) return false;
            if (is_half(character)) text->is_sound = false;
        } else if (byte >= 0x80) {
            Cursor behind = *from;
            if (skip_character(&behind, byte))
                *from = behind;
            else
                text->is_sound = false;
        }
    }
}

/* Read a string from after its opening quote through its closing quote. */
static inline bool read_text(Cursor *from, Text *text) {
    Cursor rest = *from;
    skip_plain(&rest);
    *text = (Text){.span = {from->at, rest.at}, .is_sound = true};
    from->at = rest.at;
    return take_if(from, '"') || finish_text(from, text);
}

/* Write a sound string with its escapes resolved. The output is never longer than the input. */
static Py_ssize_t unescape(Cursor text, uint8_t *into) {
    uint8_t *to = into;
    while (text.at < text.end) {
        int byte = take(&text);
        if (byte == '\\') {
            byte = take(&text);
            if (byte == 'u') {
                int character = take_escaped_character(&text);
                int more = character < 0x80 ? 0 : character < 0x800 ? 1 : character < 0x10000 ? 2 : 3;
                static const uint8_t FIRST[] = {0, 0xC0, 0xE0, 0xF0};
                *to++ = (uint8_t)(FIRST[more] | character >> 6 * more);
                while (more--) *to++ = (uint8_t)(0x80 | (character >> 6 * more & 0x3F));
                continue;
            }
            byte = unescaped(byte);
        }
        *to++ = (uint8_t)byte;
    }
    return to - into;
}

/* Read a sequence of digits, or return false if there is none. Overflow of `digits` is flagged. */
static inline bool read_digits(Cursor *from, Value *number, bool is_fraction) {
    /* Local copies stay in registers, although the bytes that are read could alias the originals. */
    const uint8_t *first = from->at, *at = first;
    uint64_t digits = number->digits;
    for (; at < from->end && is_digit(*at) && digits <= (UINT64_MAX - 9) / 10; at++)
        digits = digits * 10 + (uint64_t)(*at - '0');
    number->digits = digits;
    if (is_fraction) number->exponent -= at - first;
    for (; at < from->end && is_digit(*at); at++) number->is_long = true;
    from->at = at;
    return at > first;
}

/* Read a number's exponent after the letter e. */
static bool read_exponent(Cursor *from, int64_t *exponent) {
    const uint64_t most = (uint64_t)1 << 40; /* too large for the mantissa to offset */
    Value power = {0};
    bool is_down = take_if(from, '-');
    if (!is_down) take_if(from, '+');
    if (!read_digits(from, &power, false)) return false;
    int64_t size = (int64_t)(power.digits < most ? power.digits : most);
    *exponent += is_down ? -size : size;
    return true;
}

static inline bool finish_number(Cursor *from, Value *number) {
    if (take_if(from, 'e') || take_if(from, 'E')) {
        number->is_whole = false;
        if (!read_exponent(from, &number->exponent)) return false;
    }
    number->text.span.end = from->at;
    return true;
}

/* Read a number by its grammar alone. Its range is checked only if it belongs to a declared attribute. */
static bool read_number(Cursor *from, Value *number) {
    *number = (Value){.kind = NUMBER, .is_whole = true, .text.span = {from->at, NULL}};
    number->is_negative = take_if(from, '-');
    if (take_if(from, '0')) {
        if (from->at < from->end && is_digit(*from->at)) return false;
    } else if (!read_digits(from, number, false))
        return false;
    if (take_if(from, '.')) {
        number->is_whole = false;
        if (!read_digits(from, number, true)) return false;
    }
    return finish_number(from, number);
}

static Cursor trim(Cursor text) {
    while (text.at < text.end && is_blank(*text.at)) text.at++;
    while (text.at < text.end && is_blank(text.end[-1])) text.end--;
    return text;
}

/* Read the contents of a string as a number. Unlike JSON, this allows +5, 007, .5 and 5. */
static bool read_quoted_number(Cursor text, Value *number) {
    text = trim(text);
    *number = (Value){.kind = NUMBER, .is_whole = true, .text.span = {text.at, NULL}};
    number->is_negative = take_if(&text, '-');
    if (!number->is_negative) take_if(&text, '+');
    bool has_digits = read_digits(&text, number, false);
    if (take_if(&text, '.')) {
        number->is_whole = false;
        has_digits |= read_digits(&text, number, true);
    }
    return has_digits && finish_number(&text, number) && text.at == text.end;
}

/* Return whether the contents of a string are this lower-case word, ignoring case and surrounding whitespace. */
static bool is_quoted_word(Cursor text, const char *word) {
    for (text = trim(text); *word; word++) {
        int byte = take(&text);
        if ((byte >= 'A' && byte <= 'Z' ? byte | 0x20 : byte) != (uint8_t)*word) return false;
    }
    return text.at == text.end;
}

static bool skip_word(Cursor *from, const char *rest) {
    while (*rest)
        if (take(from) != *rest++) return false;
    return true;
}

/* Read NaN, Infinity or -Infinity after its first byte. */
static bool read_not_finite(Cursor *from, const char *rest, Value *found) {
    found->kind = NOT_FINITE;
    found->text.span.at = from->at - 1;
    if (!skip_word(from, rest)) return false;
    found->text.span.end = from->at;
    return true;
}

/* Read a scalar value that begins with `first`. NaN and Infinity are accepted, because producers write them. */
static inline bool read_scalar(Cursor *from, int first, Value *found) {
    switch (first) {
    case '"': found->kind = TEXT; return read_text(from, &found->text);
    case 't': found->kind = TRUE_WORD; return skip_word(from, "rue");
    case 'f': found->kind = FALSE_WORD; return skip_word(from, "alse");
    case 'n': found->kind = NULL_WORD; return skip_word(from, "ull");
    case 'N': return read_not_finite(from, "aN", found);
    case 'I': return read_not_finite(from, "nfinity", found);
    case END: return false;
    default:
        if (first == '-' && from->at < from->end && *from->at == 'I') return read_not_finite(from, "Infinity", found);
        from->at--;
        return read_number(from, found);
    }
}

/* Skip the rest of an array or object after its opening bracket, without recursion. `outer_depth` containers enclose
 * it, which must be fewer than DEPTH_MAX. */
static bool skip_container(Cursor *from, int opening, int outer_depth) {
    uint8_t open[DEPTH_MAX]; /* the enclosing brackets, from open[outer_depth] inwards */
    int depth = outer_depth + 1;
    bool is_behind_opening = true;
    Value ignored;
    open[outer_depth] = (uint8_t)opening;
    for (;;) {
        int byte = take_token(from), closing = open[depth - 1] + 2; /* in ASCII, for both kinds */
        if (is_behind_opening && byte == closing)
            from->at--; /* empty: the closing bracket is read again below */
        else {
            if (closing == '}') {
                if (byte != '"' || !read_text(from, &ignored.text)) return false;
                if (take_token(from) != ':') return false;
                byte = take_token(from);
            }
            if ((is_behind_opening = byte == '{' || byte == '[')) {
                if (depth == DEPTH_MAX) return false;
                open[depth++] = (uint8_t)byte;
                continue;
            }
            if (!read_scalar(from, byte, &ignored)) return false;
        }
        is_behind_opening = false;
        while ((byte = take_token(from)) == open[depth - 1] + 2)
            if (--depth == outer_depth) return true;
        if (byte != ',') return false;
    }
}

/* Convert an integer to int64, or return false if it does not fit. */
static inline bool to_long(const Value *number, int64_t *value) {
    uint64_t most = (uint64_t)INT64_MAX + number->is_negative;
    if (!number->is_whole || number->is_long || number->digits > most) return false;
    *value = number->is_negative ? (int64_t)(0 - number->digits) : (int64_t)number->digits;
    return true;
}

/* Convert to the nearest double, or return false on overflow. `scratch` must fit the text and a NUL. */
static bool to_double(const Value *number, uint8_t *scratch, double *value) {
    static const double POWERS[] = {1e0,  1e1,  1e2,  1e3,  1e4,  1e5,  1e6,  1e7,  1e8,  1e9,  1e10, 1e11,
                                    1e12, 1e13, 1e14, 1e15, 1e16, 1e17, 1e18, 1e19, 1e20, 1e21, 1e22};
    int64_t whole, power = number->exponent;
    if (to_long(number, &whole)) {
        *value = (double)whole;
        return true;
    }
    /* Clinger's fast path: two exact doubles and a single rounding. */
    bool is_exact = FLT_EVAL_METHOD == 0 && !number->is_long && number->digits <= (uint64_t)1 << 53;
    if (is_exact && power >= -22 && power <= 22) {
        double digits = number->is_negative ? -(double)number->digits : (double)number->digits;
        *value = power < 0 ? digits / POWERS[-power] : digits * POWERS[power];
        return true;
    }
    size_t size = (size_t)(number->text.span.end - number->text.span.at);
    memmove(scratch, number->text.span.at, size); /* a quoted number with escapes is already in `scratch` */
    scratch[size] = 0;
    *value = PyOS_string_to_double((const char *)scratch, NULL, NULL);
    return isfinite(*value) && !(*value == -1 && PyErr_Occurred()); /* out of memory */
}

/* Convert `number * 10^scale` to int64 exactly, rounding down. Return false if it does not fit. */
static bool to_scaled_long(const Value *number, int scale, int64_t *value) {
    if (number->is_whole) {
        bool is_in_range = to_long(number, value);
        while (is_in_range && scale--) is_in_range = !__builtin_mul_overflow(*value, 10, value);
        return is_in_range;
    }
    /* `digits` holds at most 20 digits, but a later one can decide the rounding, so the text is read again. */
    Cursor digits = number->text.span, rest = digits;
    int64_t places = scale; /* the number of digits before the decimal point of the result */
    if (!take_if(&rest, '-')) take_if(&rest, '+');
    for (digits.at = rest.at; rest.at < rest.end && is_digit(*rest.at); rest.at++) places++;
    while (rest.at < rest.end && (*rest.at | 0x20) != 'e') rest.at++;
    digits.end = rest.at;
    if (take(&rest) != END) read_exponent(&rest, &places);

    const uint64_t most = (uint64_t)INT64_MAX + number->is_negative;
    uint64_t whole = 0;
    bool has_fraction = false;
    while (digits.at < digits.end || (whole && places > 0)) {
        int byte = take(&digits);
        if (byte == '.') continue;
        unsigned digit = byte == END ? 0 : (unsigned)(byte - '0');
        if (places-- <= 0)
            has_fraction |= digit != 0;
        else if (whole > (most - digit) / 10)
            return false;
        else
            whole = whole * 10 + digit;
    }
    whole += number->is_negative && has_fraction;
    *value = number->is_negative ? (int64_t)(0 - whole) : (int64_t)whole;
    return whole <= most;
}

/* Return a value as it is written. */
static Cursor written_text(const Value *value) {
    static const uint8_t WORDS[] = "truefalse";
    switch (value->kind) {
    case TRUE_WORD: return (Cursor){WORDS, WORDS + 4};
    case FALSE_WORD: return (Cursor){WORDS + 4, WORDS + 9};
    case TEXT: return (Cursor){value->text.span.at - 1, value->text.span.end + 1};
    default: return value->text.span;
    }
}

/* `write_strict_json` may exceed the limit by one step before it stops, and needs that much spare room. */
enum { JSON_BYTES_MAX = 64 << 10, JSON_SPARE_BYTES = 16 };

/* Copy an already validated value as strict JSON without whitespace: control characters are escaped, and NaN and
 * Infinity are quoted. Return the size, or -1 if it exceeds JSON_BYTES_MAX or a string is not sound. */
static Py_ssize_t write_strict_json(Cursor from, uint8_t *into) {
    uint8_t *to = into, *limit = into + JSON_BYTES_MAX;
    for (int byte; to <= limit && (byte = take_token(&from)) != END;) {
        if (byte != '"' && byte != 'N' && byte != 'I' && !(byte == '-' && from.at < from.end && *from.at == 'I')) {
            *to++ = (uint8_t)byte;
            continue;
        }
        Value token;
        if (!read_scalar(&from, byte, &token) || (token.kind == TEXT && !token.text.is_sound)) return -1;
        *to++ = '"';
        for (Cursor text = token.text.span; to <= limit && (byte = take(&text)) != END;) {
            if (byte < ' ') {
                memcpy(to, byte < 16 ? "\\u000" : "\\u001", 5);
                to += 5, byte = "0123456789abcdef"[byte % 16];
            }
            *to++ = (uint8_t)byte;
        }
        *to++ = '"';
    }
    return to <= limit ? to - into : -1;
}
