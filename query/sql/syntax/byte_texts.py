r"""The conversions between text and the bytes of a key, a value or a header (docs/decisions/0137). Pure.

Bytes become text as UTF-8, in which backslashes, control characters and invalid bytes are escapes such as `\x5C`. Text
becomes its UTF-8, in which each such escape is one byte. Bytes therefore survive the round trip.

The expressions are plain SQL, because the templates of materialized views store them. Each has a general form that
reads its operand once, and a column also gets a shortcut for values without escapes.
"""

import re
from copy import deepcopy
from typing import Final

from .constant_times import get_arguments
from .expressions import get_function, make_call, make_case, make_cast, make_string
from .syntax_tree import Json, get_node, get_nodes, walk

_ESCAPES: Final = re.compile(r"(?:\\x[0-9A-Fa-f]{2})+")
_PATTERN_ESCAPES: Final = re.compile(r"(?:\\\\x(?:2[27]|[89A-F][0-9A-F]))+")
"""DuckDB's escapes of quotes and of bytes beyond ASCII, in a pattern that doubles their backslashes."""
_UNPRINTABLE: Final = re.compile(r"[\\\x00-\x1f\x7f-\x9f\udc80-\udcff]")
_MAY_NEED_ESCAPE: Final = r"[?\\\x00-\x1f\x7f-\x9f]"
"""DuckDB's `decode` replaces an invalid byte with a question mark."""
_TAIL: Final = r"\\x([89AB].)"
_PRINTABLE_ESCAPES: Final = (
    (r"\\x(2[27])", r"%\1"),
    (r"\\x(?:(C2)\\x([AB].)|(C[3-9A-F]|D.)" + _TAIL + ")", r"%\1\3%\2\4"),
    (r"\\x(?:(E0)\\x([AB].)|(ED)\\x([89].)|(E[1-9ABCEF])" + _TAIL + ")" + _TAIL, r"%\1\3\5%\2\4\6%\7"),
    (r"\\x(?:(F0)\\x([9AB].)|(F4)\\x(8.)|(F[123])" + _TAIL + ")" + _TAIL * 2, r"%\1\3\5%\2\4\6%\7%\8"),
)
"""DuckDB's escapes of quotes and of the valid sequences of 2, 3 and 4 bytes (RFC 3629), with their URL encodings."""


def format_bytes(data: bytes) -> str:
    text = data.decode(errors="surrogateescape")
    return _UNPRINTABLE.sub(lambda found: escape_bytes(found[0].encode(errors="surrogateescape")), text)


def parse_bytes(text: str) -> bytes:
    data, start = bytearray(), 0
    for found in _ESCAPES.finditer(text):
        data += text[start : found.start()].encode(errors="surrogateescape")
        data += bytes.fromhex(found[0].replace("\\x", ""))
        start = found.end()
    return bytes(data) + text[start:].encode(errors="surrogateescape")


def escape_bytes(data: bytes) -> str:
    return "".join(f"\\x{byte:02X}" for byte in data)


def resolve_printable_escapes(text: str) -> str:
    """Replace the escapes that the text of a key does not have by their characters."""
    return _ESCAPES.sub(lambda found: format_bytes(parse_bytes(found[0])), text)


def resolve_pattern_escapes(pattern: str) -> str:
    """Do the same in a pattern that has two backslashes for one, such as a regular expression."""

    def resolve(found: re.Match[str]) -> str:
        text = resolve_printable_escapes(found[0].replace("\\\\", "\\"))
        return text.replace("\\", "\\\\")

    return _PATTERN_ESCAPES.sub(resolve, pattern)


def make_text(blob: Json) -> Json:
    """Return the expression that computes `format_bytes`."""
    encoded = _make_replace(make_cast(blob, "VARCHAR"), "%", "%25")
    for pattern, replacement in _PRINTABLE_ESCAPES:
        encoded = _make_regexp_replace(encoded, pattern, replacement)
    general = make_call("url_decode", encoded)
    if blob["class"] == "STAR":
        is_blob = make_call("starts_with", make_call("typeof", deepcopy(blob)), make_string("BLOB"))
        return make_case(is_blob, general, make_cast(deepcopy(blob), "VARCHAR"))
    if blob["class"] != "COLUMN_REF":
        return general
    decoded = make_call("decode", deepcopy(blob), make_string("replace"))
    needs_general = make_call("regexp_matches", deepcopy(decoded), make_string(_MAY_NEED_ESCAPE))
    return make_case(needs_general, general, decoded)


def make_bytes(text: Json) -> Json:
    """Return the expression that computes `parse_bytes`."""
    encoded = _make_regexp_replace(make_call("url_encode", text), "%5Cx([0-9A-Fa-f]{2})", r"%\1")
    general = make_cast(_make_replace(encoded, "%", r"\x"), "BLOB")
    if text["class"] != "COLUMN_REF":
        return general
    needs_general = make_call("contains", deepcopy(text), make_string("\\"))
    return make_case(needs_general, general, make_call("encode", deepcopy(text)))


def has_text_conversion(sql: str) -> bool:
    """Return whether the SQL that DuckDB has formatted contains an expression of `make_text`."""
    pattern, _ = _PRINTABLE_ESCAPES[0]
    return pattern in sql


def find_converted_column(expression: Json) -> Json | None:
    """Return the reference from which `make_text` or `make_bytes` has built an expression, if one of them has."""
    shortcut = get_node(expression, "else_expr")
    make = {"decode": make_text, "encode": make_bytes}.get(get_function(shortcut))
    if make is None or not get_nodes(shortcut, "arguments"):
        return None
    column = get_arguments(shortcut)[0]
    return column if _outline(make(column)) == _outline(expression) else None


def _outline(expression: Json) -> list[str]:
    """Return the calls, names and literals of an expression, which stay the same when it is formatted and parsed."""
    fields = ("function_name", "column_names", "text")
    return sorted(str(node[name]) for node in walk(expression) for name in fields if name in node)


def _make_replace(text: Json, old: str, new: str) -> Json:
    return make_call("replace", text, make_string(old), make_string(new))


def _make_regexp_replace(text: Json, pattern: str, replacement: str) -> Json:
    return make_call("regexp_replace", text, make_string(pattern), make_string(replacement), make_string("g"))
