r"""Substring search in a record's key, value, and header names and values.

ASCII letters match in either case. The JSON-escaped form of the text, such as `K\u00f6ln`, matches too.
"""

# pyarrow's type stubs are incomplete, so these checks are off. This module's own signatures are fully typed.
# pyright: reportMissingTypeArgument=false, reportUnknownParameterType=false, reportUnknownArgumentType=false
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Final, cast

import numpy as np

from ..errors import InvalidQueryError
from .format import column_to_spans, to_int64

if TYPE_CHECKING:
    import pyarrow as pa

    from ..model.blocks import BoolArray
    from ..model.byte_spans import Spans

COLUMNS: Final = ("_key", "_value", "_headers")


class TextSearch:
    """A compiled search for one text."""

    def __init__(self, text: str) -> None:
        """Compile the search. Raises InvalidQueryError if the text is empty."""
        if not text:
            raise InvalidQueryError("The search text of `find` must not be empty.")
        forms = dict.fromkeys((text, json.dumps(text)[1:-1], json.dumps(text, ensure_ascii=False)[1:-1]))
        self._pattern = re.compile(b"|".join(re.escape(form.encode()) for form in forms), re.IGNORECASE)

    def in_rows(self, rows: pa.Table) -> BoolArray:
        """Return a mask of the rows that contain the text. The table must have the columns in `COLUMNS`."""
        key, value, headers = (rows.column(name) for name in COLUMNS)
        found = self._in_spans(column_to_spans(key)) | self._in_spans(column_to_spans(value))
        lists = cast("pa.ListArray", headers.combine_chunks())
        if len(entries := cast("pa.StructArray", lists.flatten())):
            names, values = (self._in_spans(column_to_spans(entries.field(one))) for one in ("key", "value"))
            found[to_int64(lists.value_parent_indices())[names | values]] = True
        return found

    def _in_spans(self, spans: Spans) -> BoolArray:
        """Search contiguous rows in one pass over their buffer, skipping to the next row after each match."""
        found, at = np.zeros(len(spans.starts), np.bool_), 0
        ends = np.maximum.accumulate(spans.ends)
        while (match := self._pattern.search(spans.data, at)) is not None:
            row = int(ends.searchsorted(match.start(), "right"))
            # Ignore a match that crosses a row boundary.
            found[row] |= match.end() <= ends[row]
            at = int(ends[row])
        return found
