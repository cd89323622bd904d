"""Values that a result format lacks, such as NaN in JSON."""

from math import inf, nan

import httpx
import pyarrow as pa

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


async def test_a_type_that_parquet_lacks_is_rejected_with_its_column() -> None:
    interval = pa.MonthDayNano((0, 0, 1))
    for values in ([interval], [[interval]]):
        response = await fetch("parquet", values)
        assert (response.status_code, "'x'" in response.text) == (400, True)
    assert (await fetch("parquet", [[1]])).status_code == 200


async def test_json_has_null_for_a_number_that_is_not_finite() -> None:
    response = await fetch("json", [inf, nan, 1.0])
    assert response.json()["rows"] == [{"x": None}, {"x": None}, {"x": 1.0}]
    assert "x-warnings" not in response.headers
