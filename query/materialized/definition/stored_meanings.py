"""Finds the stored queries to which an earlier release gave a meaning that makes their rows wrong.

A template has the rewrites of the release that defined it. Adding a missing correction in silence would leave wrong
rows beside right ones, so such a view is blocked until its owner replaces it. The corrections are tried on the stored
query, so a view that none of them concerns keeps running, however old it is.
"""

from typing import Final

from sharding.api.materialized import ViewDefinition
from sharding.api.node import NodeApi
from sharding.api.turns import VIEWS
from store.errors import InvalidQueryError
from store.model.events import TimeRange

from ...sql.passes.draft import Draft
from ...sql.passes.header_members import remove_header_objects
from ...sql.passes.json_subscripts import check_subscripts
from ...sql.passes.local_times import resolve_zone_names
from ...sql.passes.numeric_text import keep_fractions, reject_rounded_text
from ...sql.passes.record_texts import convert_record_texts
from ...sql.service import SqlService
from ...sql.syntax.byte_texts import has_text_conversion
from ..step_sql import format_range_query
from .definitions import choose_dialect, restore_dialect
from .pins import list_pins

_SAME_QUERY: Final = "The query itself needs no change."


async def find_wrong_meaning(node: NodeApi, sql: SqlService, definition: ViewDefinition) -> str | None:
    """Return why a view must not compute rows, with the remedy. The topics that it reads must exist.

    Raises: the errors of the SQL worker.
    """
    pins = repr(list_pins(definition))
    key = (definition.text, definition.query.template, pins, definition.keeps_fractions)
    cause = sql.view_faults.get(key)
    if cause is None:
        change_count = node.topics.change_count
        # Every step needs the result, so the check must not wait for the turns of users.
        with sql.admission.open(VIEWS):
            cause = await _find_cause(sql, definition)
        # The result is for the pinned types, which a change of a schema may have replaced for a while.
        if node.topics.change_count == change_count:
            sql.view_faults.put(key, cause, len(definition.text) + len(definition.query.template) + len(pins))
    if not cause:
        return None
    return (
        f"An earlier release defined the materialized view, and its rows can be wrong. {cause} To continue, run CREATE"
        " OR REPLACE MATERIALIZED VIEW. Then correct the stored rows with REFRESH MATERIALIZED VIEW."
    )


async def _find_cause(sql: SqlService, definition: ViewDefinition) -> str:
    template = format_range_query(definition.query, TimeRange(first_ms=0, end_ms=1))
    try:
        if _reads_json(definition):
            # The template may have further calls on JSON text, which a rewrite has added on purpose.
            dialect = choose_dialect(definition.text, restore_dialect(definition))
            await sql.inspect(definition.text, dialect, check_subscripts)
        if not has_text_conversion(template):
            await sql.inspect(template, None, _check_escapes)
        # Every release that sets this flag also has these rewrites.
        if not definition.keeps_fractions:
            await sql.inspect(template, None, _check_numbers_and_zones)
    except InvalidQueryError as error:
        return str(error)
    return ""


def _reads_json(definition: ViewDefinition) -> bool:
    """Return whether the query has a `json` attribute, or may make JSON with an arrow, a cast or a function."""
    has_attribute = any("=json" in pin for pins in list_pins(definition).values() for pin in pins.values())
    return has_attribute or "->" in definition.text or "json" in definition.text.lower()


def _check_escapes(draft: Draft) -> None:
    """Raise InvalidQueryError for a cast that release 0.3 left to DuckDB (docs/decisions/0137)."""
    # The expansion of `_headers->>'name'` has such casts too, but it decodes their escapes itself.
    remove_header_objects(draft)
    if convert_record_texts(draft) and has_text_conversion(draft.parser.format_sql(draft.connection, draft.tree)):
        raise InvalidQueryError(
            r"It casts a key, a value or a header to text with escapes, so that 'Köln' becomes 'K\xC3\xB6ln'."
            f" {_SAME_QUERY}"
        )


def _check_numbers_and_zones(draft: Draft) -> None:
    """Raise InvalidQueryError for the text that release 0.2 let DuckDB misread."""
    if keep_fractions(draft):
        raise InvalidQueryError(f"It rounds text that meets a whole number, so that '6.5' equals 7. {_SAME_QUERY}")
    reject_rounded_text(draft)
    if resolve_zone_names(draft):
        raise InvalidQueryError(f"It gives a time zone such as 'BST' or 'UTC+05:30' a wrong offset. {_SAME_QUERY}")
