"""Advises the readers of a materialized view whose template has DuckDB's own cast of a key, a value or a header.

Release 0.3 stored such templates, and they keep their meaning until they are replaced (docs/decisions/0137).
"""

import re
from functools import lru_cache
from typing import Final

from sharding.api.node import NodeApi
from store.inspection.topic_warnings import TopicWarning, make_warning
from store.inspection.warning_codes import WarningCode

from .reads import ReadDescription

CACHED_TEMPLATES: Final = 1_024
_STRING: Final = re.compile(r"'(?>[^']|'')*+'")
_BYTES: Final = r"""(?:(?:\w+\.|"[^"]+"\.)?\b_(?:key|value)\b|_headers\[[^]]*\]\)?\."?value\b"?)"""
_CHOSEN: Final = rf"""(?:"?(?:min|max|first|last|any_value)"?)?\(?{_BYTES}(?: ORDER BY [^()]*)?\)?"""
_CAST: Final = re.compile(
    rf"""CAST\({_CHOSEN} AS "?(?:VARCHAR|TEXT|STRING)"""
    rf"""|\b(?:CAST|to_json|array_to_string)"?\("?(?:list|array_agg)"?\((?:DISTINCT )?{_BYTES}"""
    rf"""|{_BYTES} \|\| '|'\)? \|\| {_BYTES}"""
    rf"""|\b(?:concat|concat_ws|format|printf|string_agg)"?\((?:[^()]*, )?{_BYTES}[,)]""",
    re.IGNORECASE,
)
"""Matches the explicit and implicit casts in DuckDB's formatting of a statement whose literals are emptied."""


async def check_escaping_view(node: NodeApi, read: ReadDescription) -> list[TopicWarning]:
    topic = node.topics.find(read.topic)
    if read.is_step or topic is None or not topic.is_materialized:
        return []
    definition = node.materialized.list_definitions().get(read.topic)
    if definition is None or not _has_escaping_cast(definition.query.template):
        return []
    return [_make_advice(read.topic)]


def has_conversion(template: str) -> bool:
    """Return whether a template has an expression of `make_bytes` or `make_text` (`query/sql/syntax/byte_texts.py`)."""
    return "'%5Cx(" in template or r"\\x(2[27])" in template


@lru_cache(maxsize=CACHED_TEMPLATES)
def _has_escaping_cast(template: str) -> bool:
    if has_conversion(template):
        return False
    return _CAST.search(_STRING.sub("''", template)) is not None


def _make_advice(view: str) -> TopicWarning:
    return make_warning(
        WarningCode.VIEW_ESCAPED_BYTES,
        topic=view,
        cause="the materialized view casts bytes to text with escapes",
        message=f"The materialized view {view!r} was created by an earlier release, and casts a key, a value or a"
        r" header to text with escapes, so that 'Köln' becomes 'K\xC3\xB6ln'. To get UTF-8 in new rows, run CREATE OR"
        " REPLACE MATERIALIZED VIEW with the same query. To correct the stored rows too, then refresh the view.",
        affects_result=False,
    )
