"""The options of one comparison between a reader schema and a writer schema."""

from typing import NamedTuple


class Comparison(NamedTuple):
    """`reader` and `writer` are the words for the two schemas in messages, such as "the new schema"."""

    reader: str
    writer: str
    is_lenient: bool = False
