"""Creates an app's operators for its pinned types and behaviour, and warns where their results differ from SQL's.

With the corrected behaviour, expressions convert their operands (`conversions`), `count`, `min`, `max` and `sum` accept
values other than numbers, and a table join decodes its keys. An app that an earlier release started keeps its operators
as they were. *Probes* test a few events of each step, and report the first that a new version would treat differently.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from ..model.events import Batch
from ..model.group_keys import to_values
from ..model.reading_words import strip_reading
from ..model.time_units import is_number
from ..operators.operator import Operator
from ..operators.table_join import TableJoin
from .app_warnings import OUTDATED, AppWarnings, QuotingWarning
from .column_types import ANY_SCALAR, ColumnTypes
from .graph import StreamNode, infer_column_types
from .operator_context import OperatorContext, describe_unit

PROBED_EVENTS: Final = 32
SHOWN_CHARS_MAX: Final = 80


class Semantics:
    """The behaviour of one task. `topics` has the types that SQL gives the pinned attributes of each topic."""

    def __init__(
        self,
        topics: Mapping[str, ColumnTypes],
        warnings: AppWarnings,
        *,
        is_corrected: bool,
        updates_from_ms: int | None = None,
    ) -> None:
        self._topics = topics
        self._warnings = warnings
        self._is_corrected = is_corrected
        self._updates_from_ms = updates_from_ms
        self._contexts: dict[StreamNode, OperatorContext] = {}
        self._tables: dict[StreamNode, TableJoin] = {}

    def make_operator(self, node: StreamNode) -> Operator:
        assert node.make is not None, "The source has no operator."
        inputs = [infer_column_types(one, self._topics) for one in node.inputs]
        if len(inputs) > 1:
            self._check_join_keys(node, inputs)
        if node.written.make_with is None:
            return node.make()
        context = OperatorContext(
            inputs[0],
            self._topics,
            self._warnings.add,
            is_corrected=self._is_corrected,
            updates_from_ms=self._updates_from_ms,
        )
        operator = node.written.make_with(context)
        if context.probes:
            self._contexts[node] = context
        if isinstance(operator, TableJoin):
            self._tables[node] = operator
        return operator

    def inspect(self, get_batch: Callable[[StreamNode], Batch]) -> None:
        """Run the probes on the latest step, and report the table joins that find no rows."""
        for node, context in self._contexts.items():
            events = get_batch(node.inputs[0]).events
            probed = [event[4] for event in events[:: len(events) // PROBED_EVENTS | 1]]
            for warning in [text for text, test in context.probes.items() if any(map(test, probed))]:
                self._warnings.add(warning)
                del context.probes[warning]
        for node, table in self._tables.items():
            if table.misses_encoded_keys:
                self._warnings.add(f"{node.written.code} does not decode the keys of its table. {OUTDATED}")
            elif table.unmatched is not None:
                group, key = (repr(to_values(one))[1:-1][:SHOWN_CHARS_MAX] for one in table.unmatched)
                problem = f"{node.written.code} found no row for any of its first events, although its table has rows."
                advice = "If the keys differ, group the table by an attribute: table_join(table.group_by(…))."
                warning = QuotingWarning(
                    f"{problem} An event has {group}, and a row {key}. {advice}", f"{problem} {advice}"
                )
                self._warnings.add(warning, "unmatched", node.name)

    def _check_join_keys(self, node: StreamNode, inputs: Sequence[ColumnTypes]) -> None:
        for names in zip(*node.written.reads, strict=False):
            kinds = [types.get(name) for types, name in zip(inputs, names, strict=True)]
            units, has_number = {*map(describe_unit, kinds)}, any(map(is_number, kinds))
            plain = [strip_reading(kind) for kind in kinds if kind != ANY_SCALAR]
            is_text_and_number = "string" in plain and (has_number or "boolean" in plain)
            if is_text_and_number or (len(units) > 1 and (None not in units or not has_number)):
                shown = [strip_reading(kind) or "undeclared" for kind in kinds]
                left, right = (f"{name!r} ({kind})" for name, kind in zip(names, shown, strict=True))
                self._warnings.add(
                    f"ROWS MAY BE WRONG: {node.written.code} joins {left} with {right} without converting them."
                    " Declare the same type for both."
                )
