"""Previews of a file or its first part over HTTP. A preview stores nothing, and requires write permission."""

import io
import json
from decimal import Decimal
from pathlib import Path
from urllib.parse import urlencode

import httpx
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from sharding.access.interfaces import Operation
from sharding.topics.configs import TEXT_NUMBERS
from tests.gateway.http.test_app import API, ApiHarness, assert_problem, run
from tests.gateway.http.test_authorization import BOB, make_secured_api
from tests.sharding.access.samples import acl
from tests.support.asgi import AsgiResponse
from tests.support.time_nodes import time_nodes

PREVIEW = f"{API}/preview"
CSV = b"at,place,n\n1767605400,Roof,1\n1767605460,Yard,x\n1767605520,Roof,3\n1767605580,Roof,4\n"


def preview(body: bytes, **params: str) -> AsgiResponse:
    return run(lambda client: client.request("POST", PREVIEW, [body], query=urlencode(params)), ApiHarness())


def test_columns_types_and_times_are_proposed() -> None:
    found = preview(CSV, name="My trips.csv", time="at", mixed="n").json()
    assert (found["topic"], found["format"], found["records"]) == ("My-trips", "table", 4)
    assert (found["time"], found["unit"], found["questions"]) == ("at", "s", [])
    assert found["schema"] == {"place": "string", "n": "long"}
    at, place, n = found["columns"]
    assert (at["has_times"], place["values"], place["misfits"]) == (True, ["Roof", "Yard", "Roof"], None)
    assert n["misfits"] == {"count": 1, "place": "line 3", "text": "x"}
    assert (found["times"]["first"], sum(found["times"]["counts"])) == (1_767_605_400_000, 4)


@pytest.mark.parametrize(
    ("content", "names"),
    [
        (b'{"id":18446744073709551615,"a":{"b":18446744073709551615}}\n{"id":9,"a":{"b":9}}\n', ["id", "a.b"]),
        (b"id;place\n1234567890123456789,01;Roof\n1234567890123456789,02;Yard\n", ["id"]),
    ],
)
def test_long_numbers_are_proposed_as_marked_strings(content: bytes, names: list[str]) -> None:
    found = preview(content, time="now").json()
    assert (found["text_numbers"], found["columns"][0]["type"], found["warnings"]) == (names, "string", [])
    assert all(found["schema"][name].startswith("string(numeric)") for name in names)
    assert preview(content, time="now", schema=json.dumps(found["schema"])).json()["schema"] == found["schema"]

    plain = {name: text.replace("(numeric)", "") for name, text in found["schema"].items()}
    assert preview(content, time="now", text_numbers="true").json() == found | {"schema": plain}


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16le", "utf-16be"])
@pytest.mark.parametrize("part", ["false", "true"])
def test_the_encoding_of_a_text_without_a_byte_order_mark_is_an_open_decision(encoding: str, part: str) -> None:
    content = "time,Größe\n2026-01-05,3\n".encode(encoding)
    (question,) = preview(content, name="sizes.csv", part=part).json()["questions"]
    assert question["answers"] == [{"option": "encoding", "value": encoding}]


def write_parquet(table: pa.Table) -> bytes:
    content = io.BytesIO()
    pq.write_table(table, content)
    return content.getvalue()


async def test_a_topic_with_the_proposed_schema_keeps_all_digits_and_does_not_order_them_as_text(
    tmp_path: Path,
) -> None:
    ids = ["18446744073709551615", "18446744073709551614", "9"]
    amounts = ["1234567890123456789.01", "1234567890123456789.02", "9.50"]
    german = "n;place\n" + "".join(f"{one.replace('.', ',')};Roof\n" for one in amounts)
    lines, parquet = "application/x-ndjson", "application/vnd.apache.parquet"
    files = [
        ("text/csv", "\n".join(["n", *ids]).encode(), "n", ids),
        ("text/csv", "\n".join(["n", *amounts]).encode(), "n", amounts),
        ("text/csv", german.encode(), "n", amounts),
        (lines, "".join(f'{{"n":{one}}}\n' for one in ids).encode(), "n", ids),
        (lines, "".join(f'{{"n":{one}}}\n' for one in amounts).encode(), "n", amounts),
        (lines, "".join(f'{{"n":"{one}"}}\n' for one in ids).encode(), "n", ids),
        (lines, "".join(f'{{"a":{{"n":{one}}}}}\n' for one in ids).encode(), "a.n", ids),
        (parquet, write_parquet(pa.table({"n": pa.array(map(int, ids), pa.uint64())})), "n", ids),
        (parquet, write_parquet(pa.table({"n": pa.array(map(Decimal, amounts))})), "n", amounts),
    ]
    async with (
        time_nodes(tmp_path, 1, has_listeners=True) as nodes,
        httpx.AsyncClient(base_url=f"http://{nodes.addresses[1][1]}{API}", timeout=60, trust_env=False) as client,
    ):
        for index, (media_type, content, column, expected) in enumerate(files):
            proposal = (await client.post("/preview?time=now", content=content)).json()
            topic = {"name": f"t{index}", "partitions": 1, "schema": proposal["schema"]}
            (await client.post("/topics", json=topic)).raise_for_status()

            path, headers = f"/topics/t{index}", {"Content-Type": media_type}
            (await client.post(f"{path}/records?time=now", content=content, headers=headers)).raise_for_status()
            rows = (await client.get(f"{path}/events?format=json&strict=true")).json()["rows"]
            assert [row[column] for row in rows] == expected, (content, proposal["schema"])

            configs = (await client.get(path)).json()["configs"]
            assert json.loads(configs[TEXT_NUMBERS]) == [column]

        query = {"where": "n > 10", "format": "json"}
        rows = (await client.get("/topics/t0/events", params=query)).json()["rows"]
        assert [row["n"] for row in rows] == ids[:2]


def test_ambiguities_are_returned_with_their_options() -> None:
    found = preview(CSV, time="at").json()
    assert found["questions"] == [
        {
            "detail": "line 3, column n: 'x' is not of the same type as the other values (number)",
            "column": "n",
            "answers": [{"option": "text", "value": "n"}, {"option": "mixed", "value": "n"}],
        }
    ]


def test_a_partial_file_ends_at_its_last_complete_record() -> None:
    cut = CSV[:-8]
    found = preview(cut, time="at", mixed="n", part="true").json()
    part = found["part"]
    assert (found["records"], part["head"], part["is_last"]) == (3, "at,place,n\n", False)
    assert cut[part["next"] :] == b"1767605580"[: len(cut) - part["next"]]


def test_parquet_is_previewed_as_a_whole() -> None:
    content = write_parquet(pa.table({"time": pa.array([1_767_605_400_000], pa.timestamp("ms")), "n": [1]}))
    found = preview(content).json()
    assert (found["format"], found["time"], found["part"]) == ("parquet", "time", None)
    assert_problem(preview(content[:100], part="true"), 400, "parquet format cannot be read in parts")


@pytest.mark.parametrize(
    ("params", "fragment"),
    [
        ({"form": "csv"}, "Unknown parameter 'form'"),
        ({"clock_change": "s"}, "before"),
        ({"unit": "h", "time": "at"}, "unit: 'h' must be one of 'ns', 'us', 'ms', 's'"),
        ({"text_numbers": "yes"}, "true or false"),
        ({"schema": "[1]"}, "schema: "),
        ({"schema": '{"n": "number"}'}, "number"),
        ({"time": "when"}, "there is no column 'when'"),
    ],
)
def test_invalid_preview_parameters_are_rejected(params: dict[str, str], fragment: str) -> None:
    assert_problem(preview(CSV, **params), 400, fragment)


async def test_write_permission_on_any_topic_allows_a_preview() -> None:
    api = await make_secured_api()
    client, access = api.client(), api.node.access
    assert (await client.request("POST", PREVIEW, [CSV], query="time=at", authorization=BOB)).status == 403
    await access.add_acls([acl("User:bob", Operation.WRITE, "t")])
    assert (await client.request("POST", PREVIEW, [CSV], query="time=at", authorization=BOB)).status == 200
    assert (await client.request("POST", PREVIEW, [CSV], query="topic=t", authorization=BOB)).status == 200
    assert (await client.request("POST", PREVIEW, [CSV], query="topic=hidden", authorization=BOB)).status == 403


def test_a_body_can_be_loaded_in_row_ranges() -> None:
    api = ApiHarness()

    def load(rows: str) -> AsgiResponse:
        query, headers = urlencode({"time": "at", "mixed": "n", "rows": rows}), {"content-type": "text/csv"}
        return run(lambda client: client.request("POST", f"{API}/topics/t/records", [CSV], query=query, **headers), api)

    assert len(load("0-3").json()["records"]) == 3
    assert len(load("3-6").json()["records"]) == 1
    assert_problem(load("0-100001"), 400, "rows: '0-100001' must be a range such as 0-100000")
    assert_problem(load("3-3"), 400, "rows")


def test_the_response_is_valid_json_for_any_file_content() -> None:
    assert json.loads(preview('{"time": 1767605400000, "é\u2028": [1]}'.encode()).body)["columns"][1]["type"] is None


def test_members_around_the_rows_are_named_in_a_warning() -> None:
    document = json.dumps({"id": 1, "rows": [{"n": 1}, {"n": 2}], "customer": "x"}, indent=1).encode()
    found = preview(document).json()
    assert found["records"] == 2
    assert "'id', 'customer'" in found["warnings"][0]
    enclosed = preview(b"[" + document + b"]").json()
    assert (enclosed["records"], enclosed["warnings"]) == (1, [])


@pytest.mark.parametrize("zone", ["+02:00", " 02:00", "UTC 2", "Europe/Athens"])
def test_a_zone_applies_even_if_its_plus_sign_was_not_escaped(zone: str) -> None:
    assert preview(b"time,n\n2026-01-05 11:30,1\n", tz=zone).json()["times"]["first"] == 1_767_605_400_000
