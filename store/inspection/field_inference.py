"""Finds the fields of documents and their types, for proposals, for undeclared names in SQL and for loading files.

A field has the type that a writer schema, Kafka Connect's JSON envelope or line protocol states. Only in plain JSON is
it guessed from the values and the name. Objects are entered. Lists become `json`, and so do objects whose member names
vary like those of a map.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import Final, NamedTuple, cast

from ..decoding.connect_types import ENVELOPE_SCHEMA, find_envelope_type, parse_decimal
from ..decoding.python_json_fields import INT64_MAX
from ..decoding.stated_types import NUMBERS, OWN_TYPES, StatedType, combine_types, find_finest_unit
from ..model.field_paths import FieldPath, Step
from ..model.fields import AttributeType, Field, TimeUnit
from ..model.schema import ATTRIBUTE_COUNT_MAX
from ..model.time_formats import infer_time_format
from .column_facts import CellKind, ColumnFacts
from .column_types import QuotedNumbers, TypeRules, choose_declaration
from .documents import DEPTH_MAX, MEMBERS_MAX, as_list, as_number, as_object, parse_number
from .samples import Sample
from .schema_types import PROTOBUF_TIMESTAMP

PATHS_MAX: Final = 5_000
# An object is a map if it has had more member names than this, and a typical record has under half of them.
MAP_NAMES_MIN: Final = 20
FILE_MAP_NAMES_MIN: Final = 100
# The share of a field's values that must be numbers or times, and of the records that must have the time field.
AGREEMENT_MIN: Final = 0.9
# A number whose name has only a weak hint of a time, or says nothing, is taken for one only between 2010 and 2040.
LIKELY_SECONDS: Final = range(1_262_304_000, 2_208_988_800)

_WORD: Final = re.compile(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])")
_TIME_WORDS: Final = frozenset(("ts", "time", "timestamp", "datetime", "date", "epoch", "at", "created", "updated"))
_WEAK_TIME_WORDS: Final = frozenset({
    "end", "expires", "micros", "millis", "modified", "nanos", "now", "received", "seen", "sent", "since", "stamp",
    "start", "started", "until", "when",
})  # fmt: skip
_ABBREVIATION_LETTERS_MAX: Final = 2
_TIME_ABBREVIATIONS: Final = frozenset(("t", "e", "dt", "et", "tm"))
_IDENTIFIER_WORDS: Final = frozenset(("id", "code", "zip", "phone", "version", "serial", "sku", "key", "lsn", "imei"))
# These patterns are matched against the words of a name, with spaces between them.
_INSTANT: Final = re.compile(
    r"\b(ts|timestamp|stamp|datetime|epoch|unix|(?<!to )date|(at|on|until|since)( [mun]?s| utc)?$"
    r"|(start|end|sent|received|created?|updated?) time|(last|next) (\w+ )*(time|sent|received|seen|updated))\b"
)
_SIZE: Final = re.compile(r"\b(bytes?|octets|bits|packets|pkts|size|counters?|[kmgt]i?b)\b")
# A noun before "time" only says what the time belongs to, as in `size_changed_time`.
_QUANTITY: Final = re.compile(
    rf"^([rt]x|n|sz|in|io|up)$|\b(({_SIZE.pattern}|count|cnt|num|amount|length)(?!.* time\b)|total|sum|avg|mean|elapsed"
    r"|(duration|latency|uptime|lag|delay)(?! .+ time\b)|\w{3,}[^su\W]s (sent|received|seen)(?! time\b)"
    r"|(rows|records|tuples|threads|objects|connections) (created|updated|modified|started)"
    r"|(response|cpu|gc|io|idle|busy|wait|trip|(^|(sys|system|host|server|process|device) )up) time"
    r"|time (spent|taken|(to|since|in) (?!([mun]?s|utc|local)$|sec|milli|micro|nano)\w+))\b"
)
_INSTANT_OR_DURATION: Final = re.compile(
    r"\b(request|processing|exec|execution|run|query|load|read|write|connect|render|queue|service|user|system) time\b"
)
_RECENT_SECONDS_MAX: Final = 2 * 365 * 86_400
_VERSION: Final = re.compile(r"(firmware|release|revision|build|(\b|_)(fw|ver))$", re.IGNORECASE)
SAMPLE_RULES: Final = TypeRules(agreement=AGREEMENT_MIN, quoted_numbers=QuotedNumbers.ALWAYS)
_ALL_VALUES: Final = TypeRules()
_ONLY_NUMBERS: Final = TypeRules(quoted_numbers=QuotedNumbers.ALWAYS)
_POINT_TIME: Final = FieldPath(("time",))


class FoundField(NamedTuple):
    """How to read a field, its non-null values, and its stated type, which is None if `field` is a guess.

    There are no values if only a schema has the field. Those of a `logical` decimal have been converted. The
    field of a file has `facts` instead of values.
    """

    field: Field
    values: Sequence[object]
    stated: StatedType | None = None
    facts: ColumnFacts | None = None


@dataclass(slots=True)
class _Node:
    """The non-null values that one path has had, and the paths below it. `last_stated` was combined last."""

    values: list[object] = field(default_factory=list[object])
    children: dict[Step, "_Node"] = field(default_factory=dict[Step, "_Node"])
    facts: ColumnFacts | None = None
    object_count: int = 0
    count: int = 0
    member_count: int = 0
    stated: StatedType | None = None
    last_stated: StatedType | None = None
    is_collapsed: bool = False
    is_wanted: bool = True


def find_fields(
    sample: Sample, rows: Iterable[int] | None = None, is_wanted: Callable[[Step], bool] | None = None
) -> list[FoundField]:
    """Return each field of the values of a sample, or of some of its rows, whose steps are all wanted."""
    survey, has_points = FieldSurvey(is_wanted=is_wanted), False
    for row in range(len(sample)) if rows is None else rows:
        if is_document(document := sample.read(row)):
            is_point = sample.reads_lines and sample.is_point(row)
            survey.add(document, OWN_TYPES if is_point else sample.find_writer_type(row))
            has_points |= is_point
    return [*map(_choose_for_point, survey.list_fields())] if has_points else survey.list_fields()


def is_document(value: object) -> bool:
    return as_object(value) is not None or bool(as_list(value))


class FieldSurvey:
    """Merges documents into one tree of fields.

    With `file_rules`, there may be any number of documents, because only the facts about their values are kept. The
    values must be as `ColumnFacts.add_exact_value` expects them.
    """

    def __init__(self, *, file_rules: TypeRules | None = None, is_wanted: Callable[[Step], bool] | None = None) -> None:
        self._is_wanted = is_wanted
        self._file_rules = file_rules
        self._root = _Node()
        self._path_count = 0

    def add(self, document: object, stated: StatedType | None = None) -> None:
        """Add a document, given the type that its writer schema states. A list stands for its first element."""
        if items := as_list(document):
            self._add_members(self._root, {0: items[0]}, stated, 1)
            return
        members = as_object(document) or {}
        if stated is None and (stated := find_envelope_type(members)) is not None:
            members = {name: value for name, value in members.items() if name != ENVELOPE_SCHEMA}
        _add_type(self._root, stated)
        self._add_members(self._root, members, stated, 1)

    def list_fields(self) -> list[FoundField]:
        self._add_unset_members(self._root, ())
        return [*self._iter_fields((), self._root)]

    def _add_members(
        self, node: _Node, members: Mapping[str, object] | Mapping[int, object], stated: StatedType | None, depth: int
    ) -> None:
        for step, written in islice(members.items(), MEMBERS_MAX):
            if written is None or (child := node.children.get(step) or self._add_child(node, step)) is None:
                continue
            node.member_count += 1
            child.count += 1
            if not child.is_wanted:
                continue
            value, child_type = written, stated and stated.find_child(step)
            if child_type is not None:
                _add_type(child, child_type)
                if child_type.is_logical and child_type.kind in NUMBERS:
                    value = parse_decimal(written, child_type)
            child.object_count += isinstance(value, dict)
            if child.facts is None:
                child.values.append(value)
            else:
                _add_to_facts(child, child.facts, value)
            if depth < DEPTH_MAX and isinstance(value, dict):
                self._add_members(child, cast("dict[str, object]", value), child_type, depth + 1)

    def _add_child(self, node: _Node, step: Step) -> _Node | None:
        # The names of a large map must not use up the paths.
        if node is not self._root and len(node.children) >= ATTRIBUTE_COUNT_MAX and self._is_map(node):
            self._path_count -= _count_paths(node)
            node.children, node.is_collapsed = {}, True
        if node.is_collapsed or self._path_count >= PATHS_MAX:
            return None
        self._path_count += 1
        child = node.children[step] = _Node(is_wanted=self._is_wanted is None or self._is_wanted(step))
        if self._file_rules is not None:
            child.facts = ColumnFacts()
        return child

    def _add_unset_members(self, node: _Node, ancestors: tuple[StatedType | None, ...]) -> None:
        """Add the members that a schema states but that have had no value, except within a recursive type."""
        if node.stated is not None and len(ancestors) < DEPTH_MAX and (node.count or node.stated not in ancestors):
            for name, member in node.stated.members.items():
                if name not in node.children and (child := self._add_child(node, name)) is not None:
                    child.stated = member
        for child in node.children.values():
            self._add_unset_members(child, (*ancestors, node.stated))

    def _is_map(self, node: _Node) -> bool:
        if node.stated is not None and node.stated.members:
            return False
        name_count, names_min = len(node.children), FILE_MAP_NAMES_MIN if self._file_rules else MAP_NAMES_MIN
        return name_count > names_min and 2 * node.member_count < name_count * node.count

    def _iter_fields(self, steps: tuple[Step, ...], node: _Node) -> Iterator[FoundField]:
        for step, child in node.children.items():
            if not child.is_wanted:
                continue
            path, is_entered = FieldPath((*steps, step)), bool(child.children) and not self._is_map(child)
            if not is_entered or child.object_count < child.count:
                yield self._choose_field(path, child)
            if is_entered:
                yield from self._iter_fields(path.steps, child)

    def _choose_field(self, path: FieldPath, node: _Node) -> FoundField:
        if node.stated is not None:
            return FoundField(apply_type(path, node.values, node.stated), node.values, node.stated, node.facts)
        if node.facts is not None and self._file_rules is not None:
            node.facts.is_label = has_label_name(path) and CellKind.NUMBER not in node.facts.kinds
            return FoundField(choose_field(path, node.facts, self._file_rules), (), None, node.facts)
        return FoundField(guess_field(path, node.values), node.values)


def choose_field(path: FieldPath, facts: ColumnFacts, rules: TypeRules) -> Field:
    declaration = choose_declaration(facts, rules)
    return Field(declaration.kind, path, declaration.unit)


def fit_field(path: FieldPath, values: Sequence[object]) -> Field:
    """Return the narrowest field that reads all values. Quoted numbers are text, unless others have no quotes."""
    return choose_field(path, replace(ColumnFacts.of(values), has_codes=False), _ALL_VALUES)


def fit_numbers(path: FieldPath, values: Sequence[object]) -> Field | None:
    """Return the field that reads the numbers among the values, in quotes or not, or None if there is no such field."""
    return fit_known_numbers(path, ColumnFacts.of(values))


def fit_known_numbers(path: FieldPath, facts: ColumnFacts) -> Field | None:
    """Do the same as `fit_numbers` for a column that is known to be numeric, whatever its name and spellings."""
    counts = facts.counts.copy()
    for kind in facts.kinds - {CellKind.NUMBER, CellKind.QUOTED_NUMBER}:
        del counts[kind]
    found = choose_field(path, replace(facts, counts=counts, has_codes=False, is_label=False), _ONLY_NUMBERS)
    return found if found.kind in NUMBERS else None


def guess_field(path: FieldPath, values: Sequence[object], *, is_query: bool = False) -> Field:
    """Return the field that most values and the name suggest, such as a timestamp for numbers that look like one."""
    return choose_field(path, describe_sample(path, values, is_query=is_query), SAMPLE_RULES)


def describe_sample(path: FieldPath, values: Sequence[object], *, is_query: bool = False) -> ColumnFacts:
    """Return what the sampled values and the name of a field show.

    Existing queries depend on a name of two letters counting as a hint of a time, which `is_query` allows.
    """
    is_identifier = has_identifier_name(path)
    # The strings of an identifier say nothing about its numbers.
    is_ignored = [is_identifier and parse_number(value) is not None for value in values]
    counted = [value for value, ignored in zip(values, is_ignored, strict=True) if not ignored]
    facts = ColumnFacts.of(counted)
    facts.counts[CellKind.TEXT] += sum(is_ignored)
    facts.is_label = is_identifier
    numbers = _list_numbers(counted)
    facts.has_only_zeros = not any(numbers)
    if facts.counts[CellKind.TIME] > len(numbers):
        facts.epoch_unit = find_number_unit(values)
    elif numbers and not is_identifier:
        facts.epoch_unit = _find_epoch_unit(numbers, path, is_query=is_query)
    return facts


def find_number_unit(values: Sequence[object]) -> TimeUnit | None:
    """Return the unit that most numbers among these values would have as times."""
    return None if (found := infer_time_format(_list_numbers(values))) is None else TimeUnit(found.value)


def has_identifier_name(path: FieldPath) -> bool:
    return not _IDENTIFIER_WORDS.isdisjoint(_list_words(path)[-1:])


def has_label_name(path: FieldPath) -> bool:
    """Return whether the name is that of an identifier or a version, in which 2.1 and 2.10 are different values."""
    return has_identifier_name(path) or _VERSION.search(path.text) is not None


def has_time_name(path: FieldPath) -> bool:
    return not _TIME_WORDS.isdisjoint(_list_words(path))


def apply_type(path: FieldPath, values: Sequence[object], stated: StatedType) -> Field:
    """Return the field for a stated type, widened for values that a producer wrote without that schema."""
    if stated.kind is AttributeType.TIMESTAMP:
        text_unit = ColumnFacts.of(values).time_unit
        unit = find_finest_unit([stated.unit, None if text_unit is TimeUnit.ms else text_unit])
        # A Protobuf time is sampled as milliseconds. Nanoseconds cannot hold a year such as 9999.
        if stated.name == PROTOBUF_TIMESTAMP and any(abs(one) * 10**6 > INT64_MAX for one in _list_numbers(values)):
            unit = TimeUnit.us
        return Field(stated.kind, path, unit, is_logical=stated.is_logical)
    # Text alone is not taken for numbers, because the base64 of a decimal can consist of digits.
    is_all_text = bool(values) and all(isinstance(one, str) for one in values)
    if stated.kind in NUMBERS and not is_all_text and (numbers := fit_numbers(path, values)) is not None:
        kind = numbers.kind if stated.kind is AttributeType.LONG else stated.kind
        return replace(numbers, kind=kind, is_logical=stated.is_logical)
    fitted = fit_field(path, values)
    if stated.kind is AttributeType.JSON or (stated.kind is not None and (stated.is_logical or not values)):
        is_logical = stated.is_logical and stated.kind is not AttributeType.JSON
        return Field(stated.kind, path, is_logical=is_logical)
    if is_all_text or (stated.kind is AttributeType.STRING and fitted.kind is not AttributeType.JSON):
        return Field(AttributeType.STRING, path)
    return fitted


def _choose_for_point(found: FoundField) -> FoundField:
    """Read a point's time in the unit of its digits, and keep numbers numeric if another measurement has text."""
    path, values = found.field.path, found.values
    if path == _POINT_TIME and values:
        return FoundField(guess_field(path, values), values)
    if found.field.kind is AttributeType.JSON:
        return found
    numbers = fit_numbers(path, [one for one in values if as_number(one) is not None])
    return found if numbers is None else found._replace(field=numbers)


def _add_type(node: _Node, stated: StatedType | None) -> None:
    if stated is not None and stated is not node.last_stated:
        node.stated, node.last_stated = combine_types([node.stated or stated, stated]), stated


def _add_to_facts(node: _Node, facts: ColumnFacts, value: object) -> None:
    """Add a value of a file. A field with a stated type also keeps the few values that may widen that type."""
    if node.stated is None:
        facts.add_exact_value(value)
        return
    before = (facts.kinds, facts.has_point, facts.exceeds_long, facts.time_unit)
    facts.add_exact_value(value)
    if before != (facts.kinds, facts.has_point, facts.exceeds_long, facts.time_unit):
        node.values.append(value)


def _count_paths(node: _Node) -> int:
    return sum(1 + _count_paths(one) for one in node.children.values())


def _list_numbers(values: Iterable[object]) -> list[int | float]:
    found = (parse_number(one) if isinstance(one, str) else as_number(one) for one in values)
    return [one for one in found if one is not None]


def _list_words(path: FieldPath) -> list[str]:
    return [word.lower() for word in _WORD.findall(str(path.steps[-1]))]


def _find_epoch_unit(numbers: Sequence[float], path: FieldPath, *, is_query: bool) -> TimeUnit | None:
    """Return the unit of numbers that are times. The size alone proves nothing, since amounts and bytes have it too."""
    if (unit := find_number_unit(numbers)) is None:
        return None
    name = " ".join(words := _list_words(path))
    is_likely = all(int(one // unit.per_second) in LIKELY_SECONDS for one in numbers)
    if not _INSTANT.search(name):
        if _QUANTITY.search(name):
            return None
        # A few seconds in nanoseconds have as many digits as a time in seconds, but vary far more.
        if unit is TimeUnit.s and _INSTANT_OR_DURATION.search(name):
            times = [*filter(None, numbers)]
            return unit if max(times) - min(times) < _RECENT_SECONDS_MAX and int(max(times)) in LIKELY_SECONDS else None
    if has_time_name(path) or (is_likely and name in _TIME_ABBREVIATIONS):
        return unit
    has_hint = (is_query and len("".join(words)) <= _ABBREVIATION_LETTERS_MAX) or not _WEAK_TIME_WORDS.isdisjoint(words)
    is_size = len(words) <= 1 and any(_SIZE.fullmatch(str(one).lower()) for one in path.steps[-2:-1])
    return unit if has_hint and is_likely and not is_size else None
