"""Hints for DuckDB's errors about types and values. `statement.py` has the hints for syntax errors."""

import re
from typing import Final

OWN_ERROR_MARK: Final = "~error~"
"""Encloses the message of a check that a pass has added to the statement."""
_TIME: Final = r"TIMESTAMP(?: WITH TIME ZONE|_NS)?"
_NUMBER: Final = r"(?:INTEGER_LITERAL|INTEGER|U?BIGINT|HUGEINT|DOUBLE|DECIMAL\(\d+,\d+\))"
_ARITHMETIC: Final = r"[-+*/%]+|sum|avg|mean|abs|round|floor|ceil|quantile_cont|(?:stddev|var)\w*"
_TIME_AND_NUMBER: Final = (
    r"Binder Error: Cannot (?:compare|mix) values of type"
    r" (?:{time} and (?:type )?{number}|{number} and (?:type )?{time}) "
    r"|Conversion Error: Unimplemented type for cast \({number} -> {time}\)"
)
_BLOB_HINT: Final = "_key and _value are BLOBs. To use one as text here, write _key::VARCHAR."
HEADER_HINT: Final = (
    "_headers is a list. For the text of one header, write _headers->>'NAME', or declare an attribute:"
    " timesplit topics alter TOPIC --attribute 'NAME=string from _headers.NAME'"
)
_FIELD_HINT: Final = (
    "To read a field of an Avro or Protobuf value, use its name as a column. For a field of a key, declare an"
    " attribute: timesplit topics alter TOPIC --attribute 'NAME=long from _key.NAME'"
)
_MEMBER_OF: Final = r"Binder Error: Cannot extract field '[^']*' from expression \"(?:.*\.)?(?i:{})\""
_HINTS: Final = (
    (re.compile(_MEMBER_OF.format("_headers")), HEADER_HINT),
    (re.compile(_MEMBER_OF.format("_key|_value")), "For a field of JSON, write _key->>'NAME'. " + _FIELD_HINT),
    (re.compile(r"Conversion Error: Failure in decode: could not convert blob to UTF8"), _FIELD_HINT),
    (
        re.compile(r"Conversion Error: Invalid (?:byte|hex escape code) encountered in (?i:string -> blob)"),
        _BLOB_HINT + " If a materialized view of an earlier release compares one with text, run CREATE OR REPLACE"
        " MATERIALIZED VIEW with the same query.",
    ),
    (
        re.compile(r"Binder Error: No function matches [^']*'[^'(]*\((?:[^']*, )?BLOB[,)].*VARCHAR", re.DOTALL),
        _BLOB_HINT,
    ),
    (
        re.compile(
            _TIME_AND_NUMBER.format(time="TIMESTAMP_NS", number=_NUMBER)
            + rf"|Conversion Error: Unimplemented type for cast \((?:{_NUMBER}) -> TIMESTAMP (?s:.*)nanosecond_bound\("
        ),
        "To compare a timestamp(ns) column t with epoch nanoseconds, write epoch_ns(t) > 1792800000000000000.",
    ),
    (
        re.compile(_TIME_AND_NUMBER.format(time=_TIME, number=_NUMBER)),
        "To compare a timestamp with epoch milliseconds, write epoch_ms(_ts) > 1792800000000.",
    ),
    (
        re.compile(
            rf"Binder Error: No function matches [^']*'(?:date_trunc|date_part|time_bucket)\(\w+, {_NUMBER}[,)]"
            r"|Conversion Error: Could not convert string '\d{4}-\d\d-\d\d[^']*' to (?:INT64|DOUBLE)"
        ),
        "If t is an epoch time, write to_timestamp(t) for seconds, or to_timestamp(t / 1000.0) for milliseconds.",
    ),
    (
        re.compile(rf"Binder Error: No function matches [^']*'(?:to_timestamp\({_TIME}\)|/\({_TIME}, {_NUMBER}\))"),
        "The column is already a timestamp, so use it as it is. For its milliseconds since 1970, write epoch_ms(t).",
    ),
    (
        re.compile(r"Conversion Error: Could not convert string .* to (?:INT\d+|DOUBLE|DECIMAL)"),
        "To get null for text that is not a number, write TRY_CAST(x AS DOUBLE). To match a code, quote it: '10001'.",
    ),
    (
        re.compile(r"Conversion Error: Could not convert Timestamp to higher precision"),
        "Nanoseconds cover the years 1677 to 2262. To combine such a column t with other times, write t::TIMESTAMPTZ.",
    ),
    (re.compile(r"Catalog Error: .* name to_char "), "To format a time, write strftime(_ts, '%Y-%m-%d %H:%M')."),
    (re.compile(r"Catalog Error: .* name convert_from "), _BLOB_HINT),
    (
        re.compile(r"Catalog Error: .* name (?:i?rate|increase|time_bucket_gapfill|locf) "),
        'For counter rates and gaps, see "Recipes for metrics" in docs/guides/sql.md.',
    ),
    (
        re.compile(r"Binder Error: No function matches [^']*'(?:first|last)\([^']*, TIMESTAMP"),
        "Write last(x ORDER BY _ts) instead of last(x, _ts).",
    ),
    (
        re.compile(
            rf"Binder Error: No function matches [^']*'(?:{_ARITHMETIC})"
            rf"\((?:{_NUMBER}, )?VARCHAR(?:, (?:VARCHAR|{_NUMBER}))?\)"
            rf"|Binder Error: Cannot (?:compare|mix) values of type VARCHAR and (?:type )?{_NUMBER} "
        ),
        (
            'Quoted numbers, such as "9.50", are text. To compute with them, add a cast, as in sum(price::DOUBLE).'
            " A double keeps 15 digits, so cast longer numbers to HUGEINT or DECIMAL(38, 9)."
        ),
    ),
    (
        re.compile(r"Binder Error: UNNEST\(\) can only be applied to .* not (?:VARCHAR|JSON)"),
        "A list in a record is JSON text. Convert it first, as in unnest(tags::JSON::VARCHAR[]).",
    ),
    (
        re.compile(r"Binder Error: No function matches [^']*'(?:(?:list|array)_\w+|@>|&&)\((?:VARCHAR|JSON)[,)]"),
        "A list in a record is JSON text. Convert it first, as in list_contains(tags::JSON::VARCHAR[], 'red').",
    ),
    (
        re.compile(r"Invalid Input Error: Malformed JSON"),
        "To get null for a value that is not JSON, write TRY_CAST(_value AS JSON)->>'NAME'.",
    ),
    (re.compile(r"Catalog Error: .* name jsonb"), "Use json instead of jsonb, as in _value::json->>'NAME'."),
    (
        re.compile(r"Binder Error: LIMIT/OFFSET cannot be negative"),
        "For the newest rows, write ORDER BY _ts DESC LIMIT 5 instead of LIMIT -5.",
    ),
    (
        re.compile(r"Binder Error: (?:WHERE|HAVING) clause cannot contain window functions"),
        (
            "To filter by the result of OVER, move that condition to QUALIFY, which follows WHERE, GROUP BY and HAVING,"
            " as in QUALIFY rn <= 3."
        ),
    ),
    (
        # DuckDB reads IN without parentheses as a call of `contains`.
        re.compile(rf'Binder Error: [^"\']*["\']contains\((?:STRING_LITERAL|VARCHAR), {_TIME}\)'),
        "For the events of a day, write _ts >= '2026-10-24' AND _ts < '2026-10-25' instead of _ts IN '2026-10-24'.",
    ),
)


def find_error_hint(message: str) -> str | None:
    """Return advice for an error message of DuckDB, or None if there is none."""
    return next((hint for pattern, hint in _HINTS if pattern.match(message)), None)
