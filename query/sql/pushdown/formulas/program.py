"""The compiled formulas of a plan, which add columns to the store's rows and apply HAVING to them."""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from decimal import localcontext
from itertools import compress
from typing import TYPE_CHECKING, Any, Final

from store.limits.nonblocking import before_long_work

from ....decimals import EXACT_CONTEXT
from ...syntax.constant_times import StatementInputs
from ...syntax.expressions import make_call, make_string
from ...syntax.quoting import quote_name
from ...syntax.syntax_tree import Json
from ..plans import Formula, Output
from ..results import ResultLayout, StoreRows
from . import values
from .compiler import Evaluate, FormulaCompiler, Row
from .reader import list_nodes, name_input
from .values import InexactError, Value, ValueType

if TYPE_CHECKING:
    import pyarrow as pa

STEPS_MAX: Final = 100_000
"""The maximum product of rows and operations. DuckDB needs less time for more, although it must get the rows first."""
INLINE_STEPS_MAX: Final = 10_000
"""The maximum that is computed on the event loop, which takes a few milliseconds."""
BYTES_MAX: Final = 8 << 20
"""The size of the rows beyond which no further batch is collected."""
TEXT_CHARACTERS_MAX: Final = 2 << 20
"""The maximum length of all computed text, because formulas can repeat a long literal or value many times."""
SKIPPED_RUNS: Final = 8
"""A run that is declined makes the store compute its rows twice. Skipping the next ones limits that cost."""
_TYPE_SEPARATOR: Final = ";"

EvaluateText = Callable[[Json, str], str]
"""Evaluates an expression in DuckDB, with the given FROM clause."""


@dataclass(slots=True)
class Program:
    """`inputs` has the position in the store's result and the type of each value in a row of the formulas."""

    inputs: Sequence[tuple[int, ValueType]]
    having: Evaluate | None
    formulas: Sequence[Formula]
    functions: Sequence[Evaluate]
    types: Sequence[pa.DataType]
    step_count: int
    skipped_runs_left: int = 0

    def should_skip(self) -> bool:
        """Return whether the next run goes to DuckDB at once, because the program has declined a recent one."""
        if not self.skipped_runs_left:
            return False
        self.skipped_runs_left -= 1
        return True

    def apply(self, rows: StoreRows) -> StoreRows:
        """Compute all rows at once, because DuckDB cannot take over after the first. Raises: InexactError."""
        try:
            arrays = self._collect(rows)
            batches = [self._compute(arrays)] if arrays else []
        except InexactError:
            self.skipped_runs_left = SKIPPED_RUNS
            raise
        return StoreRows([*rows.fields, *self.formulas], [*rows.types, *self.types], iter(batches), rows.sorted_by)

    def _collect(self, rows: StoreRows) -> Sequence[pa.Array[Any]]:
        import pyarrow as pa

        batches: list[Sequence[pa.Array[Any]]] = []
        row_count = size_bytes = 0
        for arrays in rows.batches:
            batches.append(arrays)
            row_count += len(arrays[0])
            if row_count * self.step_count > STEPS_MAX or size_bytes > BYTES_MAX:
                raise InexactError("the result is too large for expressions in the node")
            size_bytes += sum(array.get_total_buffer_size() for array in arrays)
        if row_count * self.step_count > INLINE_STEPS_MAX:
            before_long_work()
        if len(batches) == 1:
            return batches[0]
        return [pa.concat_arrays(parts) for parts in zip(*batches, strict=True)]

    def _compute(self, arrays: Sequence[pa.Array[Any]]) -> list[pa.Array[Any]]:
        import pyarrow as pa

        columns = [_read_values(arrays[position], kind) for position, kind in self.inputs]
        rows: list[Row] = [*zip(*columns, strict=True)] if columns else [()] * len(arrays[0])
        try:
            with localcontext(EXACT_CONTEXT):
                if self.having is not None:
                    is_kept = [self.having(row) is True for row in rows]
                    rows = [*compress(rows, is_kept)]
                    mask = pa.array(is_kept, pa.bool_())
                    arrays = [array.filter(mask) for array in arrays]
                results = [[*map(function, rows)] for function in self.functions]
        except ArithmeticError as error:
            raise InexactError("an expression divides by zero or overflows") from error
        self._check_text_length(results)
        return [*arrays, *map(pa.array, results, self.types)]

    def _check_text_length(self, results: Sequence[Sequence[Value]]) -> None:
        """Decline too much text before Arrow copies it. Until then, the rows share their strings."""
        import pyarrow as pa

        character_count = 0
        for column, kind in zip(results, self.types, strict=True):
            if pa.types.is_string(kind):
                character_count += sum(len(text) for text in column if text is not None)
        if character_count > TEXT_CHARACTERS_MAX:
            raise InexactError("the result has too much text for expressions in the node")


def compile_program(
    output: Output, layout: ResultLayout, evaluate_text: EvaluateText, session: StatementInputs
) -> Program:
    """Compile the formulas of an output, with the types that DuckDB gives their parts. Blocks. Raises: InexactError."""
    formulas = output.formulas
    all_formulas = [*formulas] if output.having is None else [*formulas, output.having]
    fields = [*dict.fromkeys(field for formula in all_formulas for field in formula.inputs)]
    positions = [layout.fields.index(field) for field in fields]
    input_types = [_name_type(layout.types[position]) for position in positions]
    step_count = len(fields)

    def prepare(formula: Formula) -> tuple[FormulaCompiler, Json]:
        nonlocal step_count
        nodes = list_nodes(formula)
        step_count += len(nodes)
        places = {name_input(number): fields.index(field) for number, field in enumerate(formula.inputs)}
        stand_ins = [f"NULL::{input_types[place]} AS {quote_name(name)}" for name, place in places.items()]
        types = _fetch_types(nodes, ", ".join(stand_ins) or "NULL", evaluate_text)
        return FormulaCompiler(types, places, session), nodes[0]

    with localcontext(EXACT_CONTEXT):
        terms = [compiler.compile(root) for compiler, root in map(prepare, formulas)]
        having = None
        if output.having is not None:
            compiler, root = prepare(output.having)
            having = compiler.compile_condition(root)
    return Program(
        inputs=[*zip(positions, map(values.parse_type, input_types), strict=True)],
        having=having,
        formulas=formulas,
        functions=[term.evaluate for term in terms],
        types=[_make_arrow_type(term.kind) for term in terms],
        step_count=step_count,
    )


def _fetch_types(nodes: Sequence[Json], stand_ins: str, evaluate_text: EvaluateText) -> dict[int, str]:
    """Return DuckDB's type for each expression, by its id."""
    types = make_call("list_value", *(make_call("typeof", node) for node in nodes))
    text = evaluate_text(
        make_call("array_to_string", types, make_string(_TYPE_SEPARATOR)), f"FROM (SELECT {stand_ins})"
    )
    return dict(zip(map(id, nodes), text.split(_TYPE_SEPARATOR), strict=True))


def _list_arrow_types() -> dict[str, pa.DataType]:
    import pyarrow as pa

    return {
        "SMALLINT": pa.int16(),
        "INTEGER": pa.int32(),
        "BIGINT": pa.int64(),
        "HUGEINT": pa.decimal128(38, 0),
        values.DOUBLE: pa.float64(),
        values.BOOLEAN: pa.bool_(),
        values.TEXT: pa.string(),
        values.TIMESTAMP: pa.timestamp("us", "UTC"),
        values.DATE: pa.date32(),
    }


def _name_type(arrow_type: pa.DataType) -> str:
    """Return DuckDB's type for a field of the store."""
    for name, known in _list_arrow_types().items():
        if known == arrow_type:
            return name
    raise InexactError(f"the node does not compute with values of the type {arrow_type}")


def _make_arrow_type(kind: ValueType) -> pa.DataType:
    import pyarrow as pa

    if kind.name == values.NULL:
        raise InexactError("a column is null without a type")
    return pa.decimal128(kind.precision, kind.scale) if kind.name == values.DECIMAL else _list_arrow_types()[kind.name]


def _read_values(array: pa.Array[Any], kind: ValueType) -> list[Value]:
    import pyarrow as pa

    if kind.name == values.TIMESTAMP:
        array, convert = array.view(pa.int64()), values.check_time
    elif kind.name == values.DOUBLE:
        convert = values.check_finite
    elif kind.name == "HUGEINT":
        convert = int
    else:
        return array.to_pylist()
    return [None if value is None else convert(value) for value in array.to_pylist()]  # pyright: ignore[reportArgumentType] - the stubs assume structs
