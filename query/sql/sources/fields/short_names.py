"""Binds names such as `after.amount` in Kafka Connect's JSON to attributes such as `payload.after.amount`. Pure.

The caller must know that the records have Connect's envelope. In other JSON, these are two different fields.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from store.decoding.connect_types import ENVELOPE_PAYLOAD
from store.model.schema import Schema

from ...binding.bindings import Candidate, Need, Reference
from ...binding.statement import Statement
from ...syntax.syntax_tree import Json, fold_name, get_nodes, get_text, set_path, walk

_PREFIX = f"{ENVELOPE_PAYLOAD}."


class ShortName(NamedTuple):
    node: Json
    candidate: Candidate
    column: str


def find_short_name(reference: Reference, candidate: Candidate, schema: Schema | None) -> ShortName | None:
    """Return the attribute that a reference abbreviates, if it is an expression that reads the topic directly."""
    if schema is None or reference.need is Need.OPTIONAL:
        return None
    if not candidate.item.relation.table or "class" not in reference.node:
        return None
    name = fold_name(_PREFIX + candidate.name)
    return next(
        (ShortName(reference.node, candidate, one) for one in schema.attributes if fold_name(one) == name), None
    )


def bind_short_names(statement: Statement, names: Sequence[ShortName]) -> Statement:
    """Rewrite the statement's tree in place. A selected column keeps its short name."""
    if not names:
        return statement
    scopes = [one for one in walk(statement.tree) if get_text(one, "type") in {"SELECT_NODE", "JOIN"}]
    selected = {id(item) for one in scopes for item in get_nodes(one, "select_list")}
    for node, candidate, column in names:
        if id(node) in selected and node["class"] == "COLUMN_REF" and not node.get("alias"):
            node["alias"] = column[len(_PREFIX) :]
        set_path(node, [candidate.item.alias, column] if len(scopes) > 1 else [column])
    return replace(statement, text=None)
