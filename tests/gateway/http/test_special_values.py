"""A value that a result format lacks, such as NaN in JSON, causes a warning or an error."""

import json
from math import inf, nan

import httpx
import numpy as np
import pyarrow as pa
import pytest
from gateway.http.non_finite import NonFiniteCounter

from gateway.http.app import build_app
from query.batched_result import BatchedResult
from sharding.api.streams import ResultMetadata
from tests.support.fake_node import FakeNode


async def fetch(form: str, *columns: list) -> httpx.Response:
    """Return the response for a result that has one batch for each list of values."""

    class FixedSqlService:
        async def query(self, *_, **__):
            async def make_batches():
                for values in columns:
                    yield pa.record_batch({"x": values})

            meta = ResultMetadata(as_of="", watermark_ms=None, live_splits=0, historic_splits=0, served_by=1, plan={})
            return BatchedResult(schema=pa.table({"x": columns[0]}).schema, batches=make_batches(), meta=meta)

    app = build_app(FakeNode(), is_ready=bool, render_metrics=bytes, now_ms=int, sql_service=FixedSqlService())
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost") as client:
        return await client.get("/api/v1/sql", params={"q": "SELECT 1", "format": form})


@pytest.mark.parametrize(
    ("column", "count"),
    [
        (pa.array([inf, 1.0, -inf, nan, None], pa.float32()), 2),
        (pa.array(np.array([nan, nan, inf]), mask=np.array([False, True, False])), 1),
        (pa.array([[inf], None, [nan, 1.0]]), 1),
        (pa.array([{"a": inf, "b": "x"}, {"a": nan, "b": "y"}, None]), 1),
        (pa.array([[("a", inf)], [("a", nan), ("b", 1.0)]], pa.map_(pa.string(), pa.float64())), 1),
        (pa.array(["inf", "nan"]), 0),
    ],
)
def test_values_are_counted_at_any_depth_except_nulls_and_rows_outside_the_slice(column, count) -> None:
    batch = pa.record_batch({"x": column}).slice(1)
    counter = NonFiniteCounter(batch.schema)
    counter.add(batch)
    assert counter.count == count


async def test_a_type_that_parquet_lacks_is_rejected_with_its_column() -> None:
    interval = pa.MonthDayNano((0, 0, 1))
    for values in ([interval], [[interval]]):
        response = await fetch("parquet", values)
        assert (response.status_code, "'x'" in response.text) == (400, True)
    assert (await fetch("parquet", [[1]])).status_code == 200


async def test_only_formats_that_write_null_have_the_warning() -> None:
    found = (await fetch("json", [inf, nan, 1.0])).json()
    [warning] = found["meta"]["warnings"]
    assert (found["rows"], "warnings" in found) == ([{"x": None}, {"x": None}, {"x": 1.0}], False)
    assert [warning[name] for name in ("problem", "columns", "count", "total")] == ["non_finite", ["x"], 2, 3]
    assert json.loads((await fetch("jsonl", [inf, nan, 1.0])).headers["x-warnings"]) == [warning["message"]]
    assert "x-warnings" in (await fetch("csv", [[inf]])).headers
    for form, values in (("csv", [inf]), ("arrow", [inf]), ("json", [1.0, None])):
        assert "x-warnings" not in (await fetch(form, values)).headers


async def test_a_streamed_json_result_reports_later_values_after_its_rows() -> None:
    [warning] = (await fetch("json", [1.0] * 8_192, [inf])).json()["warnings"]
    assert (warning["count"], warning["total"]) == (1, 8_193)
