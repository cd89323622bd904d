"""Shortcuts for decoding the attributes of records that have only values."""

from collections.abc import Sequence

from store.decoding.attributes import AttributeDecoder
from store.model.blocks import Column
from store.model.byte_spans import Spans, make_spans


def decode_values(decoder: AttributeDecoder, values: Sequence[bytes | None]) -> tuple[dict[str, Column], int]:
    """Return the columns and `not_json_count`."""
    return decode_spans(decoder, [make_spans(values)])


def decode_spans(
    decoder: AttributeDecoder, parts: Sequence[Spans], *, is_brief: bool = False
) -> tuple[dict[str, Column], int]:
    """Do the same as `decode_values` for values in pieces."""
    found = decoder.decode_records(parts, None, None, is_brief=is_brief)
    return found.columns, found.not_json_count
