"""Chooses an undeclared field's type from its usual values, so that no marker or stray decides it. Pure.

A sample gives the first type (`choose_usual_field`). The counts of the queried range can then correct it, because a
sample overrates a burst of strays and misses rare values. See docs/decisions/0183.
"""

import math
import re
from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from store.decoding.markers import is_marker
from store.inspection.documents import as_number, as_object, parse_number
from store.inspection.field_inference import guess_field, has_identifier_name
from store.inspection.verdicts import are_strays
from store.model.field_paths import FieldPath
from store.model.fields import AttributeType, Field
from store.model.timestamps import parse_timestamp_ms

from ....decoding.fidelity import Fidelity
from ....decoding.field_uses import Use
from ....number_texts import NUMBER

_TYPED_USES: Final = Use.ORDER | Use.NUMBER | Use.CAST | Use.TRY_CAST | Use.SPELLING
_LABEL_SHARE_MIN: Final = 0.1


class ValueCounts(NamedTuple):
    """What a check of some records has found in one field. Markers are in none of the counts of values."""

    record_count: int
    value_count: int
    converted_count: int
    """How many of the values had another type, such as the numbers in a field of text."""
    mistyped_count: int
    """How many further values have no reading."""


def omit_markers(values: Sequence[object]) -> list[object]:
    return [value for value in omit_nan(values) if not (isinstance(value, str) and is_marker(value))]


def omit_nan(values: Sequence[object]) -> list[object]:
    """Omit the only marker that a field of text has."""
    return [value for value in values if not (isinstance(value, float) and math.isnan(value))]


def is_word(value: object) -> bool:
    """Return whether a value is no number, in quotes or not."""
    return re.match(NUMBER, value) is None if isinstance(value, str) else as_number(value) is None


def has_labels(values: Sequence[object]) -> bool:
    """Return whether words are a usual part of a field, both of its values and of the distinct ones."""
    known = omit_markers(values)
    distinct = {*map(str, known)}
    return min(_compute_word_share(known), _compute_word_share(distinct)) >= _LABEL_SHARE_MIN


def has_mostly_words(values: Sequence[object]) -> bool:
    return has_labels(values) and 2 * _compute_word_share(omit_markers(values)) > 1


def _compute_word_share(values: Collection[object]) -> float:
    return sum(map(is_word, values)) / len(values) if values else 0.0


def choose_usual_field(path: FieldPath, values: Sequence[object]) -> Field:
    """Return the field that reads most of the sampled values. Numbers that are all in quotes are text."""
    known = omit_markers(values)
    if not known:
        return Field(AttributeType.STRING, path)
    guessed = guess_field(path, known, is_query=True)
    if guessed.kind is AttributeType.TIMESTAMP:
        return guessed

    bare = [number for number in map(as_number, known) if number is not None]
    quoted = [number for number in map(parse_number, known) if number is not None]
    # Identifiers in quotes are text, and a few without quotes must not change their order.
    bare_count_min = len(quoted) + 1 if has_identifier_name(path) else 1
    if len(bare) >= bare_count_min and 2 * (len(bare) + len(quoted)) > len(known):
        return guess_field(path, [*bare, *quoted], is_query=True)

    times = [value for value in known if _is_time(value)]
    if 2 * len(times) > len(known):
        return guess_field(path, [*times, *bare], is_query=True)
    if 2 * sum(isinstance(value, bool) for value in known) > len(known):
        return Field(AttributeType.BOOLEAN, path)
    is_json = guessed.kind is AttributeType.JSON and not _has_only_strays_beside_text(values)
    return Field(AttributeType.JSON if is_json else AttributeType.STRING, path)


def list_mixed_examples(values: Sequence[object]) -> list[object]:
    """Return a value of each type if a field of text is really mixed, and otherwise none.

    Times are a type if they are at least half of the distinct strings.
    """
    values = omit_nan(values)
    examples = {_classify(value): value for value in values}
    if not _has_only_strays_beside_text(values):
        return [*examples.values()] if len(examples) > 1 else []
    texts = [*dict.fromkeys(value for value in omit_markers(values) if isinstance(value, str))]
    times = [text for text in texts if _is_time(text)]
    others = [text for text in texts if not _is_time(text)]
    return [times[0], others[0]] if 0 < len(others) <= len(times) else []


def is_really_mixed(counts: ValueCounts) -> bool:
    """Return whether the numbers and booleans in a field of text are more than strays."""
    return not _are_few(counts.converted_count, counts.value_count, counts.record_count)


def needs_numbers(fidelity: Fidelity, counts: ValueCounts, *, has_words: bool, is_mixed: bool) -> bool:
    """Return whether a field whose sample is text is read as numbers.

    `has_words` says that the sample has other values than numbers and markers, and `is_mixed` that it has many numbers
    without quotes.
    """
    if Use.ARITHMETIC not in fidelity.use:
        has_bare_numbers = counts.converted_count > 0 and not has_words
        return has_bare_numbers and not fidelity.is_identifier and not fidelity.needs_text
    if is_mixed or is_really_mixed(counts) or not counts.value_count:
        return True
    has_mostly_numbers = fidelity.longest is not None or not has_words
    # A statement that compares numbers in quotes and also returns them gets them as they are written.
    rejects_text = Use.OPERAND in fidelity.use and not fidelity.use & (Use.TEXT | Use.DOCUMENT)
    return has_mostly_numbers and (fidelity.is_only_computed or rejects_text or counts.converted_count > 0)


def needs_text(fidelity: Fidelity, counts: ValueCounts) -> bool:
    """Return whether a field of numbers, times or booleans has so many other values that it is read as text.

    A statement that depends on the type keeps it, and then fails with the counts unless those values are strays.
    """
    if not counts.mistyped_count:
        return False
    if Use.ARITHMETIC in fidelity.use:
        return not counts.value_count
    if counts.mistyped_count >= counts.value_count:
        return True
    return not fidelity.use & _TYPED_USES and not are_strays(counts.mistyped_count, counts.record_count)


def _has_only_strays_beside_text(values: Sequence[object]) -> bool:
    values = omit_nan(values)
    other_count = sum(not isinstance(value, str) for value in values)
    return _are_few(other_count, len(values), len(values))


def _are_few(count: int, value_count: int, record_count: int) -> bool:
    """Return whether some values are strays. In a sparse field, they must also be fewer than the others."""
    return not count or (2 * count < value_count and are_strays(count, record_count))


def _is_time(value: object) -> bool:
    return isinstance(value, str) and parse_number(value) is None and parse_timestamp_ms(value) is not None


def _classify(value: object) -> type:
    if as_number(value) is not None:
        return float
    if as_object(value) is not None:
        return list
    return type(value)
