"""A topic's description has its schema with plain types, and the exact declarations separately."""

import httpx

from tests.support.time_nodes import time_nodes


async def test_a_dotted_name_becomes_a_path_that_only_the_declarations_show(tmp_path):
    schema = {"device.id": "string", "sku": "string from items[0].sku"}
    async with (
        time_nodes(tmp_path, 1, has_listeners=True) as nodes,
        httpx.AsyncClient(base_url=f"http://{nodes.addresses[1][1]}/api/v1", timeout=60, trust_env=False) as client,
    ):
        found = (await client.post("/topics", json={"name": "t", "partitions": 1, "schema": schema})).json()
    assert found["schema"] == {"device.id": "string", "sku": "string"}
    assert found["declarations"] == schema | {"device.id": "string from device.id"}


async def test_settings_are_listed_with_their_defaults_and_a_text_value_is_stored_without_quotes(tmp_path):
    async with (
        time_nodes(tmp_path, 1, has_listeners=True) as nodes,
        httpx.AsyncClient(base_url=f"http://{nodes.addresses[1][1]}/api/v1", timeout=60, trust_env=False) as client,
    ):
        await client.post("/topics", json={"name": "t", "partitions": 1, "configs": {"idle.ms": 300}})
        configs = {one["name"]: one for one in (await client.get("/topics/t/configs")).json()["configs"]}
        records = [{"value": value, "value_format": "text"} for value in ('say "é"', "", None)] + [{"value": "a"}]
        await client.post("/topics/t/records", json={"records": records})
        rejected = await client.post("/topics/t/records", json={"records": [{"value": 1, "value_format": "text"}]})
        rows = (await client.get("/topics/t/events?format=json")).json()["rows"]
    fields = ("value", "default", "is_default", "has_effect")
    assert [configs["idle.ms"][one] for one in fields] == ["300", "5000", False, True]
    assert [configs["preallocate"][one] for one in fields] == ["false", "false", True, False]
    assert [row["_value"] for row in rows] == ['say "é"', "", None, '"a"']
    assert rejected.status_code == 400
    assert "must be a string" in rejected.json()["detail"]
