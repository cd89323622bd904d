"""The attributes whose types Timesplit has chosen (docs/decisions/0136 and 0181). Does no I/O.

The setting `schema.guessed` lists their keys: all that CREATE MATERIALIZED VIEW has declared, and the longs of a
proposal, a file or a frame. An attribute stays in the list until the user declares or drops it.
`schema.guessed.summed` lists those that views sum, and `schema.guessed.widened` those that have become doubles.
"""

from collections.abc import Collection, Mapping
from dataclasses import replace

import msgspec

from store.model.declarations import Declaration
from store.model.fields import AttributeType
from store.model.schema import parse_bound

from .configs import (
    BINDINGS,
    GUESSED,
    SUMMED,
    WIDENED,
    apply_config_changes,
    parse_declarations,
    parse_names,
    parse_topic_schema,
)


def list_guessed(configs: Mapping[str, str]) -> list[str]:
    return parse_names(configs, GUESSED) if GUESSED in configs else []


def list_summed(configs: Mapping[str, str]) -> list[str]:
    return parse_names(configs, SUMMED) if SUMMED in configs else []


def mark_summed(configs: Mapping[str, str], keys: Collection[str]) -> dict[str, str]:
    """Return the change that records that a view sums these guessed attributes."""
    return {SUMMED: _format_keys({*list_summed(configs), *keys})} if keys else {}


def mark_guessed(configs: Mapping[str, str], keys: Collection[str]) -> dict[str, str]:
    """Return the change that adds attributes to the list."""
    return {GUESSED: _format_keys({*list_guessed(configs), *keys})}


def mark_chosen_longs(configs: Mapping[str, str], declarations: Mapping[str, str]) -> dict[str, str]:
    """Return the change that lets the longs among declarations widen, because the user has not named their types."""
    keys = [key for key, text in declarations.items() if Declaration.parse(key, text).kind is AttributeType.LONG]
    return mark_guessed(configs, keys) if keys else {}


def mark_widened(configs: Mapping[str, str], keys: Collection[str]) -> dict[str, str]:
    """Return the change that records that these guessed attributes have become doubles."""
    return {WIDENED: _format_keys({*parse_names(configs, WIDENED), *keys})}


def keep_widenings(before: Mapping[str, str], changes: Mapping[str, str | None]) -> dict[str, str]:
    """Return the corrections for changes whose setting `schema` was read before some attributes widened.

    Raises InvalidConfigError if the changes are invalid.
    """
    schema = parse_topic_schema(before)
    if schema is None or WIDENED not in before:
        return {}
    after = apply_config_changes(before, changes)
    declared = parse_declarations(after.get("schema"))
    widened = {*parse_names(before, WIDENED)} & {*list_guessed(before)} & {*list_guessed(after)}
    current = {schema.key_of(column): schema.declaration(column) for column in schema.attributes}
    stale = {
        key: declaration
        for key, declaration in current.items()
        if key in widened and declared.get(key) == replace(declaration, kind=AttributeType.LONG).unbound().text
    }
    if not stale:
        return {}

    declared |= {key: declaration.unbound().text for key, declaration in stale.items()}
    corrections = {"schema": msgspec.json.encode(declared).decode(), **mark_widened(after, stale)}
    if BINDINGS in after:
        bound = {key: stale.get(key, declaration).text for key, declaration in parse_bound(after[BINDINGS]).items()}
        corrections[BINDINGS] = msgspec.json.encode(bound).decode()
    return corrections


def find_guess_changes(
    before: Mapping[str, str], changes: Mapping[str, str | None], declared_keys: Collection[str] | None = None
) -> dict[str, str | None]:
    """Return the further change that unmarks the attributes which valid changes declare or drop.

    `declared_keys` has the attributes that the user has named. With None, they are those whose declarations change.
    """
    if GUESSED not in before or "schema" not in changes:
        return {}
    old = parse_declarations(before.get("schema"))
    new = parse_declarations(changes["schema"])
    guessed = list_guessed({GUESSED: changes.get(GUESSED, before[GUESSED]) or "[]"})
    if declared_keys is None:
        declared_keys = [key for key, text in old.items() if new.get(key) != text]
    elif changes.get(GUESSED) is not None:
        declared_keys = ()  # The change itself says which of its attributes are guesses.
    kept = [key for key in guessed if key in new and key not in declared_keys]
    if kept == guessed == list_guessed(before):
        return {}
    unmarked = {GUESSED: _format_keys(kept) if kept else None}
    for setting in (SUMMED, WIDENED):
        if setting in before:
            listed = [key for key in parse_names(before, setting) if key in kept]
            unmarked[setting] = _format_keys(listed) if listed else None
    return unmarked


def _format_keys(keys: Collection[str]) -> str:
    return msgspec.json.encode(sorted(keys)).decode()
