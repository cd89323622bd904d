"""Chooses the attributes that can replace the undeclared fields of a statement. It blocks.

All later queries read an attribute instead of its field, so it is checked against every record. Afterwards, only a
`long` can widen (`widening.py`).
"""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from collections.abc import Collection, Iterator
from dataclasses import replace
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from store.errors import InvalidQueryError
from store.inspection.fix_commands import declare, topics_command
from store.inspection.proposal import EXACT_INTEGER_MAX
from store.model.blocks import Column
from store.model.events import ALL_TIME
from store.model.fields import AttributeType, Field
from store.query.column_arrays import to_arrow_array
from store.query.planner import ScanPlan
from store.query.record_blocks import RecordBlock

from ....decoding.edge_scan import UNLIMITED, EdgeScan
from ....decoding.fidelity import Fidelity, to_text
from ....decoding.field_uses import Use
from ...analysis.lineage import iter_values, list_stored
from ...binding.bindings import Binding
from ...syntax.constant_times import get_arguments
from ...syntax.expressions import get_function
from ...syntax.syntax_tree import get_node
from .messages import to_attribute
from .search import FieldSearch

_SUMS: Final = frozenset(("sum", "fsum", "kahan_sum", "sumkahan", "avg", "favg", "mean"))
_TERMS: Final = frozenset(("+", "-", "*", "abs", "round"))
_CONVERTED: Final = (AttributeType.TIMESTAMP, AttributeType.JSON)


class NewAttributes(NamedTuple):
    fields: dict[str, Field]
    reads_lines: bool
    summed_longs: Collection[str] = ()
    """The summed fields that a `double` holds exactly. They need that type where an attribute cannot widen."""


def iter_summed(binding: Binding, *, is_postgresql: bool) -> Iterator[tuple[str, str]]:
    """Yield the table and name of each summed or averaged column. An integer division must keep its operands."""
    terms = _TERMS if is_postgresql else _TERMS | {"/"}
    pending = [one for call in binding.expressions if get_function(call) in _SUMS for one in get_arguments(call)]
    for node in pending:
        yield from list_stored([node], binding)
        for one in (value for value in iter_values([node]) if isinstance(value, dict)):
            pending.extend(get_arguments(one) if get_function(one) in terms else filter(None, [get_node(one, "child")]))


def choose_attributes(  # noqa: C901 - one scan serves all checks
    search: FieldSearch, scan: ScanPlan, names: Collection[str], summed: Collection[str]
) -> NewAttributes:
    """Raises InvalidQueryError if only the user can choose a field's type."""
    search.verify(scan, ALL_TIME, names, is_exhaustive=True)
    decoder, fields = search.decoder, dict(search.found[one] for one in names)
    chosen = {name: to_attribute(decoder, one) for name, one in fields.items()}
    converted = {name: one for name, one in chosen.items() if one.kind in _CONVERTED}
    cleared = {name: one for name, one in fields.items() if decoder.fidelities[one.path].clears_markers(one)}
    doubles, unset = {search.found[one].name for one in summed}, {*fields}
    uses = {name: decoder.fidelities[one.path].use for name, one in fields.items()}
    for one in fields.values():  # A later query may select a field with which this one only computes.
        decoder.fidelities[one.path].use = Use.OTHER

    def make_error(name: str, reason: str, *choices: Field) -> InvalidQueryError:
        command = topics_command("alter", decoder.topic.name, ["--attribute", f"{name}=TYPE"])
        examples = f", such as {' or '.join(repr(declare(name, one)) for one in choices)}," if choices else ""
        return InvalidQueryError(
            f"The field {name} of topic {decoder.topic.name!r} {reason}. Choose its type{examples} with: {command}"
        )

    for reading in EdgeScan(decoder, scan, ALL_TIME, UNLIMITED).read(fields):
        for one in reading.misfits:
            reason = f"has no type that suits every query, because {one.cause} {one.value!r:.80}"
            raise make_error(one.name, reason, chosen[one.name], to_text(chosen[one.name]))
        for name, column in (columns := reading.columns).items():
            if len(values := column.values if column.is_null is None else column.values[~column.is_null]):
                unset.discard(name)
                if fields[name].kind is not AttributeType.LONG or abs(values.astype(float)).max() >= EXACT_INTEGER_MAX:
                    doubles.discard(name)
        if converted or cleared:
            batch = reading.records.fetch() if isinstance(reading.records, RecordBlock) else reading.records
            for name, column in decoder.decode(batch, converted | cleared).columns.items():
                if name in cleared and to_arrow_array(column).null_count != to_arrow_array(columns[name]).null_count:
                    reason = 'has numbers in text and markers such as "N/A", which a string would keep as values'
                    raise make_error(name, reason, replace(chosen[name], kind=AttributeType.DOUBLE), chosen[name])
                if name in converted and not _is_unchanged(fields[name], columns[name], chosen[name], column):
                    reason = "mixes types or units, or has finer digits than an attribute in its unit keeps"
                    raise make_error(name, reason, chosen[name], to_text(chosen[name]))
    summed_longs: list[str] = []
    for name, field in fields.items():
        facts = decoder.fidelities[field.path]
        if field.kind.is_text and _is_quantity(facts, uses[name]):
            number = replace(field, kind=AttributeType.DOUBLE)
            raise make_error(
                name, "has numbers in text, which keep either their order or their spelling", number, field
            )
        if facts.stated is None and name in doubles:
            chosen[name] = replace(field, kind=AttributeType.LONG)
            summed_longs.append(name)
        elif facts.stated is None and name in unset:
            raise make_error(name, "has had no value yet")
    return NewAttributes(chosen, decoder.reads_lines, summed_longs)


def _is_quantity(facts: Fidelity, use: Use) -> bool:
    """Return whether text holds numbers whose order matters, unlike labels such as the status "404"."""
    if facts.longest is None or facts.is_identifier:
        return False
    return bool(use & (Use.ORDER | Use.CAST | Use.TRY_CAST | Use.ARITHMETIC)) or not facts.longest.isdigit()


def _is_unchanged(field: Field, before: Column, attribute: Field, after: Column) -> bool:
    old, new = to_arrow_array(before), to_arrow_array(after)
    if field.kind is AttributeType.JSON or old.null_count != new.null_count:
        return old.equals(new)
    is_same = _split_times(field, before) == _split_times(attribute, after)
    return bool(np.all(is_same | (False if before.is_null is None else before.is_null)))


def _split_times(field: Field, column: Column) -> NDArray[np.int64]:
    """Return the milliseconds and the remaining nanoseconds, which cannot overflow."""
    whole_ms, rest = np.divmod(column.values.view(np.int64), cells_per_ms := field.column_type.cells_per_ms)
    return np.stack([whole_ms, rest * (1_000_000 // cells_per_ms)])
