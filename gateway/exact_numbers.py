"""Gives a number whose type the client has not chosen the result of its literal (docs/decisions/0138).

JSON has one type for all fractions, and some drivers convert any number to the double that the node has described. The
literal of such a fraction is a decimal.
"""

# pyarrow has incomplete type stubs:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

import math
import re
from collections.abc import AsyncGenerator, Awaitable, Callable, Container, Mapping
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from query.batched_result import BatchedResult
from query.number_texts import DECIMAL_DIGITS_MAX
from query.sql.binding.result_schema import Parameters, SqlPlan
from query.sql.stages.decimal_overflows import UncheckedDecimalsError
from store.errors import InvalidQueryError

if TYPE_CHECKING:
    import pyarrow as pa

_DECIMAL_FAULT: Final = re.compile("DECIMAL|HUGEINT|INT128|overflow", re.IGNORECASE)
"""Matches DuckDB's errors about decimals, some of which name only the integers that hold their digits."""


def parse_fraction(text: str) -> Decimal | float:
    """Return the value of a JSON number with a point or an exponent, with the type of that literal."""
    is_double = "e" in text.lower() or sum(map(str.isdigit, text)) > DECIMAL_DIGITS_MAX
    return float(text) if is_double else Decimal(text)


def restore_fractions(parameters: Parameters, untyped: Container[str]) -> Parameters:
    """Convert the fractions among the `untyped` parameters from doubles to the decimals that they were written as."""

    def restore(name: str, value: object) -> object:
        if name not in untyped or not isinstance(value, float) or not math.isfinite(value) or value.is_integer():
            return value
        return parse_fraction(f"{Decimal(repr(value)):f}")

    if isinstance(parameters, Mapping):
        return {name: restore(name, value) for name, value in parameters.items()}
    return [restore(str(number), value) for number, value in enumerate(parameters, 1)]


async def query_exactly(
    query: Callable[..., Awaitable[BatchedResult]], exact: Parameters, doubles: Parameters
) -> BatchedResult:
    """Start a statement with exact numbers, or with doubles if a decimal overflows or does not fit a function.

    `query` is `SqlService.query` with all arguments except the parameters and `checks_overflow`.
    """
    if not has_decimals(exact, doubles):
        return await query(exact)
    try:
        return await query(exact, checks_overflow=True)
    except InvalidQueryError as error:
        if not isinstance(error, UncheckedDecimalsError) and not _DECIMAL_FAULT.search(str(error)):
            raise
    return await query(doubles)


def has_decimals(exact: Parameters, doubles: Parameters) -> bool:
    """Return whether two forms of the same parameters differ. `==` would take Decimal("0.5") for 0.5."""
    return repr(exact) != repr(doubles)


async def keep_doubles(
    result: BatchedResult, plan_with_doubles: Callable[[], Awaitable[SqlPlan]], *, may_round: bool = False
) -> BatchedResult:
    """Convert the decimals that exact parameters have put into a result to the doubles that the client expects.

    Without `may_round`, an integer that a double would round is an error, because the client may have bound integers.
    """
    import pyarrow as pa

    if not any(_replace_decimals(kind) != kind for kind in result.schema.types):
        return result
    try:
        expected = (await plan_with_doubles()).schema
    except InvalidQueryError:
        return result  # The statement is valid only with exact numbers.
    except BaseException:
        await result.batches.aclose()
        raise
    if expected is None or len(expected) != len(result.schema):
        return result
    fields = [
        field if _replace_decimals(field.type) == field.type else field.with_type(kind)
        for field, kind in zip(result.schema, expected.types, strict=True)
    ]
    schema = pa.schema(fields)
    return replace(result, schema=schema, batches=_ConvertedBatches(result.batches, schema, may_round=may_round))


class _ConvertedBatches(AsyncGenerator["pa.RecordBatch"]):
    """Unlike a generator function, this closes its source even if it has not started."""

    def __init__(self, source: AsyncGenerator[pa.RecordBatch], schema: pa.Schema, *, may_round: bool) -> None:
        self._source = source
        self._schema = schema
        self._may_round = may_round

    async def asend(self, value: None) -> pa.RecordBatch:
        import pyarrow as pa

        batch = await self._source.asend(value)
        try:
            pairs = zip(batch.columns, self._schema, strict=True)
            columns = [_convert(column, field, may_round=self._may_round) for column, field in pairs]
        except BaseException:
            await self.aclose()
            raise
        return pa.RecordBatch.from_arrays(columns, schema=self._schema)

    async def athrow(self, *error: Any) -> pa.RecordBatch:  # noqa: ANN401 - as a generator has it
        return await self._source.athrow(*error)

    async def aclose(self) -> None:
        await self._source.aclose()


def rounds_bigint(exact: pa.Array[Any], doubles: pa.Array[Any]) -> bool:
    """Return whether the conversion of whole decimals to doubles has changed one between 2^53 and 2^63."""
    import numpy as np
    import pyarrow as pa

    if getattr(exact.type, "scale", 0):
        return False
    sizes = np.abs(doubles.to_numpy(zero_copy_only=False))
    large = pa.array((sizes >= 2.0**53) & (sizes <= 2.0**63))
    return exact.filter(large).to_pylist() != doubles.filter(large).to_pylist()  # pyright: ignore[reportArgumentType] - the mask is boolean


def _convert(column: pa.Array[Any], field: pa.Field[Any], *, may_round: bool) -> pa.Array[Any]:
    import pyarrow as pa

    if column.type == field.type:
        return column
    converted = column.cast(_replace_decimals(column.type)).cast(field.type)
    if not may_round and pa.types.is_floating(field.type) and rounds_bigint(column, converted):
        raise InvalidQueryError(
            f"The column {field.name!r} is a double, which would round an integer beyond 2^53. Cast it to BIGINT."
        )
    return converted


def _replace_decimals(kind: pa.DataType) -> pa.DataType:
    """Return a type with text in place of decimals, which Arrow's direct cast to a double would round wrongly."""
    import pyarrow as pa

    if pa.types.is_decimal(kind):
        return pa.string()
    if pa.types.is_struct(kind):
        return pa.struct([member.with_type(_replace_decimals(member.type)) for member in kind])
    if pa.types.is_map(kind):
        return pa.map_(_replace_decimals(kind.key_type), _replace_decimals(kind.item_type))
    if pa.types.is_list(kind) or pa.types.is_large_list(kind) or pa.types.is_fixed_size_list(kind):
        element = _replace_decimals(kind.value_type)
        return kind if element == kind.value_type else pa.large_list(element)
    return kind
