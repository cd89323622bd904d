"""Keeps the digits of long decimals in JSON, which DuckDB reads as doubles whenever it parses a document.

Its parser keeps the text of a number that is too large for a double. So each decimal gets a huge exponent while a part
is read from the document, and loses it afterwards.
"""

import re
from typing import Final

from store.decoding.stated_types import EXACT_DIGITS_MAX

from .rules import Call
from .signatures import based_on

_EXPONENT: Final = "E+000098765"
"""The leading zeros keep it from occurring in a document's strings by chance."""
_LEXEME: Final = r'"(?:[^"\\]|\\.)*"|[-+.\w]+|[^"]'
_PROTECTED: Final = rf"""array_to_string(list_transform(regexp_extract_all($1::VARCHAR, '{_LEXEME}'),
    lambda _lexeme: if(_lexeme ~ '^-?\d+\.\d+$', _lexeme || '{_EXPONENT}', _lexeme)), '')::JSON"""


def has_long_decimal(call: Call) -> bool:
    """Return whether a document is built from a decimal that DuckDB would round, as it parses each part again."""
    types = call.rewriter.types
    for value, _ in types.trace(call.operands, based_on("DECIMAL", "JSON", "STRUCT", "TUPLE", "MAP"), "::DECIMAL"):
        precisions = re.findall(r"DECIMAL\((\d+)", types.find(value).sql)
        if any(int(precision) > EXACT_DIGITS_MAX for precision in precisions):
            return True
    return False


def _restore_decimals(part: str, *, is_text: bool) -> str:
    """Return a template for a part that was read from `_PROTECTED`, with its original numbers."""
    text = f"replace(({part})::VARCHAR, '{_EXPONENT}', '')"
    return text if is_text else f"{text}::JSON"


def read_part(call: Call, path: str, *, is_text: bool) -> str:
    """Return a template that reads the part at a path from the first operand."""
    function = "json_extract_string" if is_text else "json_extract"
    if not has_long_decimal(call):
        return f"{function}($1, {path})"
    return _restore_decimals(f"{function}({_PROTECTED}, {path})", is_text=is_text)


def list_elements(call: Call) -> str | None:
    """Return a template for the list that `json_array_elements` unnests, if its array has long decimals."""
    if call.read_text(call.operands[1]) != "$[*]" or not has_long_decimal(call):
        return None
    element = _restore_decimals("_element", is_text=call.name.endswith("string"))
    return f"list_transform({call.name}({_PROTECTED}, $2), lambda _element: {element})"
