"""Every way of choosing a column's type keeps its values distinct, its numbers in order and its times precise.

The reference is Python's `Decimal` and integer arithmetic on the generated values.
"""

import io
import json
import re
from collections.abc import Callable
from decimal import Decimal
from random import Random
from typing import NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import timesplit
from gateway.files.nested_attributes import propose_nested
from gateway.files.options import ReadOptions, required_types
from gateway.files.reader import read_file
from gateway.files.schema_proposal import list_text_numbers, propose_schema
from sharding.api.topics import NewTopic
from sharding.services.alter_topic import TopicChanges, alter_topic
from sharding.topics.text_numbers import mark_text_numbers
from store.decoding.schema_cache import SchemaCache
from store.errors import InvalidQueryError
from store.inspection.located_records import SampledRecord
from store.inspection.proposal import propose
from store.inspection.samples import Sample
from store.model.declarations import expand_names
from store.model.events import TIMESTAMP_MS_MAX, Record
from store.model.schema import Schema
from tests.support.partitions import append_with_retry
from tests.support.registry_fixtures import decode_cells, make_record
from tests.support.view_node import START_MS, view_node
from timesplit.databases.frame_schemas import read_schema_argument
from timesplit.databases.records import encode_json
from timesplit.databases.tables import iter_table_rows
from timesplit.errors import InvalidArgumentError

ROW_COUNT = 12
T0_NS = 1_767_605_400 * 10**9


class Column(NamedTuple):
    """Distinct values as text. `is_text` means that no numeric type holds them, so SQL may reject their order."""

    texts: list[str]
    arrow_type: pa.DataType
    is_quoted: bool = False
    is_text: bool = False

    @property
    def is_time(self) -> bool:
        return pa.types.is_timestamp(self.arrow_type)

    def to_json(self, row: int) -> str:
        return json.dumps(self.texts[row]) if self.is_quoted or self.is_time else self.texts[row]

    def to_arrow(self) -> pa.Array:
        return pa.array(self.texts).cast(self.arrow_type)


def make_columns(random: Random) -> dict[str, Column]:
    def draw(first: int, count: int, write: Callable[[int], str] = str) -> list[str]:
        return [write(first + step) for step in random.sample(range(count), ROW_COUNT)]

    def write_time(time_ns: int) -> str:
        return f"{np.datetime64(time_ns, 'ns')}Z"

    large = random.randrange(2**60, 2**62)
    return {
        "small": Column(draw(-50, 200), pa.int32()),
        "large": Column(draw(large, 40), pa.int64()),
        "unsigned": Column(draw(2**63 + large, 40), pa.uint64(), is_text=True),
        "huge": Column(draw(large * 10**6, 40), pa.decimal128(30, 0), is_text=True),
        "whole": Column(draw(large, 40), pa.decimal128(20, 0)),
        "ids": Column(["9", str(2**64 - 1), *draw(2**63, 40)[2:]], pa.uint64(), is_text=True),
        "ratio": Column([repr(random.uniform(-20, 20)) for _ in range(ROW_COUNT)], pa.float64()),
        "cents": Column(draw(950, 200, lambda n: f"{n // 100}.{n % 100:02}"), pa.decimal128(9, 2)),
        "fine": Column(draw(large, 40, lambda n: f"0.{n}1"), pa.decimal128(38, 20), is_text=True),
        "beside": Column(["0.5", *draw(large, 40)[1:]], pa.decimal128(30, 1), is_text=True),
        "price": Column(draw(5, 14, lambda n: f"{n}.50"), pa.decimal128(9, 2), is_quoted=True),
        "quantity": Column(draw(3, 14), pa.int64(), is_quoted=True),
        "padded": Column(["01234", "1234", *draw(2_000, 99)[2:]], pa.string(), is_quoted=True, is_text=True),
        "millis": Column(draw(0, 999, lambda n: write_time(T0_NS + n * 10**6)), pa.timestamp("ns", "UTC")),
        "micros": Column(draw(0, 999, lambda n: write_time(T0_NS + n * 10**3)), pa.timestamp("ns", "UTC")),
        "nanos": Column(draw(0, 999, lambda n: write_time(T0_NS + n)), pa.timestamp("ns", "UTC")),
    }


def to_json_values(columns: dict[str, Column]) -> list[bytes]:
    """Return a record for each row, with each column at the top and in the object `part`."""
    values = []
    for row in range(ROW_COUNT):
        members = ",".join(f'"{name}":{column.to_json(row)}' for name, column in columns.items())
        values.append(f'{{"n":{row},{members},"part":{{{members}}}}}'.encode())
    return values


def to_csv(columns: dict[str, Column]) -> bytes:
    rows = zip(map(str, range(ROW_COUNT)), *(column.texts for column in columns.values()), strict=True)
    return "\n".join(map(",".join, [("n", *columns), *rows])).encode()


def to_table(columns: dict[str, Column]) -> pa.Table:
    arrays = {name: column.to_arrow() for name, column in columns.items()}
    nested = pa.StructArray.from_arrays(list(arrays.values()), list(arrays))
    return pa.table({"n": range(ROW_COUNT), **arrays, "part": nested})


def to_parquet(table: pa.Table) -> bytes:
    file = io.BytesIO()
    pq.write_table(table, file)
    return file.getvalue()


def load(*contents: bytes) -> tuple[dict[str, str], list[bytes]]:
    """Return the schema and the values that `load --create` makes of some files."""
    options = ReadOptions(time="now")
    files = [read_file(content, options) for content in contents]
    flat, _ = propose_schema(files)
    nested = propose_nested(files, flat, options, lambda _: None).declarations
    return {**flat, **nested}, [value for file in files for piece in file.records() for value in piece.values]


def find_text_numbers(content: bytes) -> list[str]:
    """Return the attributes that `load --create` marks as numbers in text."""
    options = ReadOptions(time="now")
    files = [read_file(content, options)]
    flat, _ = propose_schema(files)
    return [*list_text_numbers(files, flat), *propose_nested(files, flat, options, lambda _: None).text_numbers]


def list_marks(columns: dict[str, Column]) -> dict[str, list[str]]:
    table = to_table(columns)
    return {
        "json_created": find_text_numbers(b"\n".join(to_json_values(columns))),
        "csv_created": find_text_numbers(to_csv(columns)),
        "parquet_created": find_text_numbers(to_parquet(table)),
        "frame": read_schema_argument(table).text_numbers,
    }


def append(content: bytes, schema: dict[str, str]) -> list[bytes]:
    file = read_file(content, ReadOptions(time="now", types=required_types(Schema.of(schema))))
    assert file.warnings() == []
    return [value for piece in file.records() for value in piece.values]


def list_topics(columns: dict[str, Column]) -> dict[str, tuple[dict[str, str] | None, list[bytes]]]:
    """Return the schema and the values of a topic for each way of choosing types."""
    values = to_json_values(columns)
    table = to_table(columns)
    files = {"json": b"\n".join(values), "csv": to_csv(columns), "parquet": to_parquet(table)}
    topics = {}
    for name, content in files.items():
        topics[f"{name}_created"] = schema, _ = load(content)
        topics[f"{name}_appended"] = schema, append(content, schema)
    topics["frame"] = (
        read_schema_argument(table).by_name,
        [encode_json(row) for row, _ in iter_table_rows(table, None, None)],
    )
    sample = Sample([SampledRecord(0, make_record(value)) for value in values], SchemaCache())
    proposed = {attribute.name: attribute.declaration for attribute in propose("t", None, sample).attributes}
    topics["proposed"] = expand_names(proposed), values
    topics["undeclared"] = None, values
    return topics


async def produce(node, topic: str, schema: dict[str, str] | None, values: list[bytes], marks=()) -> None:
    configs = {"lateness.ms": str(TIMESTAMP_MS_MAX)} | (mark_text_numbers(marks) if marks else {})
    declared = None if schema is None else Schema.of(schema)
    request = NewTopic(name=topic, partitions=1, configs=configs, schema=declared, is_from_kafka=schema is None)
    created = await node.node.topic_admin.create_topic(request)
    records = [Record(row, START_MS + row, None, value) for row, value in enumerate(values)]
    await append_with_retry(lambda: node.node.partitions.get(created, 0), records, node.node.now_ms)


async def check_columns(node, topic: str, columns: dict[str, Column]) -> None:
    selected = [f'epoch_ns("{name}")' if column.is_time else f'"{name}"' for name, column in columns.items()]
    rows = await node.query(f"SELECT {', '.join(selected)} FROM {topic} ORDER BY n")
    for (name, column), cells in zip(columns.items(), zip(*rows, strict=True), strict=True):
        place = (topic, name, cells)
        assert len(set(cells) - {None}) == ROW_COUNT, place
        if column.is_time:
            assert list(cells) == column.to_arrow().cast(pa.int64()).to_pylist(), place
        elif pa.types.is_string(column.arrow_type):
            assert list(cells) == column.texts, place
        else:
            assert [Decimal(str(cell)) for cell in cells] == [Decimal(text) for text in column.texts], place
            # SQL rejects an ambiguous order of undeclared quoted numbers, as `test_text_order.py` shows.
            may_be_text = column.is_text or (column.is_quoted and topic.startswith("undeclared"))
            assert may_be_text or not isinstance(cells[0], str), place


async def check_order(node, topic: str, name: str, column: Column) -> None:
    """Assert that the rows have the order of numbers, at once or with the cast that the error names."""
    expected = sorted(range(ROW_COUNT), key=lambda row: Decimal(column.texts[row]))
    key = f'"{name}"'
    try:
        await node.query(f"SELECT n FROM {topic} ORDER BY {key}")
    except InvalidQueryError as error:
        key = re.findall(r"Write (TRY_CAST.*?) for the order of numbers", str(error))[0]
    assert name in key
    assert [row for (row,) in await node.query(f"SELECT n FROM {topic} ORDER BY {key}")] == expected, (topic, name)


async def check_view(node, view: str, columns: dict[str, Column], closed_ms: int) -> None:
    names = ", ".join(f'"{name}"' for name in columns)
    await node.define(f"SELECT _ts, n, {names} FROM undeclared", view)
    await node.close_before(closed_ms, "undeclared")
    await node.catch_up(view)
    await check_columns(node, view, columns)


@pytest.mark.system
@pytest.mark.virtual_time
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.evidence) for seed in range(1, 14))])
async def test_every_path_keeps_values_distinct_ordered_and_precise(tmp_path, seed):
    flat = make_columns(Random(seed))
    nested = {f"part.{name}": column for name, column in flat.items()}
    marks = list_marks(flat)
    async with view_node(tmp_path) as node:
        for topic, (schema, values) in list_topics(flat).items():
            columns = flat if topic.startswith("csv") else flat | nested
            assert schema is None or schema.keys() == {"n", *columns}, topic
            await produce(node, topic, schema, values, marks.get(topic, ()))
            await check_columns(node, topic, columns)
            if topic in marks:
                texts = [name for name, column in columns.items() if column.is_text and not column.is_quoted]
                assert sorted(marks[topic]) == sorted(texts), topic
                for name in texts if seed else texts[2::5]:  # Each check runs its statement several times.
                    await check_order(node, topic, name, columns[name])

        # A view guesses the attributes of a topic that has none. It may leave numbers in text to the user.
        columns = flat | nested
        doubtful = [name for name, column in columns.items() if column.is_text or column.is_quoted]
        await check_view(
            node, "undeclared_view", {name: columns[name] for name in columns if name not in doubtful}, 1_000
        )
        name = doubtful[seed % len(doubtful)]
        rejection = None
        try:
            await check_view(node, "undeclared_text", {name: columns[name]}, 2_000)
        except InvalidQueryError as error:
            rejection = str(error)
        assert rejection is None or f"field {name} " in rejection
        await check_columns(node, "undeclared", columns)


@pytest.mark.system
@pytest.mark.virtual_time
@pytest.mark.parametrize("texts", [["9", str(2**64 - 1), str(2**63 + 1)], ['"1e3"', '"1000"', '"2"']])
async def test_numbers_in_a_string_are_not_ordered_as_text_until_the_user_declares_it(tmp_path, texts):
    content = "\n".join(f'{{"v":{text}}}' for text in texts).encode()
    as_text = sorted(text.strip('"') for text in texts)
    statements = [
        "SELECT max(v) FROM ids",
        "SELECT v, count(*) FROM ids GROUP BY v ORDER BY v",
        "SELECT count(*) FROM ids WHERE v > '5'",
        "SELECT * FROM ids ORDER BY v DESC LIMIT 1",
        "SUMMARIZE ids",
        "SELECT max(w) FROM (SELECT v AS w FROM ids)",
    ]
    async with view_node(tmp_path) as node:
        await produce(node, "ids", *load(content), find_text_numbers(content))
        for statement in statements * 2:  # The second round finds cached plans.
            with pytest.raises(InvalidQueryError, match=r"TRY_CAST\(.?v.? AS"):
                await node.query(statement)
        with pytest.raises(InvalidQueryError, match=r"TRY_CAST\(.?v.? AS"):
            await node.define(
                "SELECT time_bucket(INTERVAL 1 MINUTE, _ts) AS m, max(v) AS top FROM ids GROUP BY m", "top"
            )
        assert await node.query(f"SELECT count(*) FROM ids WHERE v = '{as_text[0]}'") == [(1,)]
        assert await node.query("SELECT max(CAST(v AS VARCHAR)) FROM ids") == [(as_text[-1],)]

        await alter_topic(node.node, "ids", TopicChanges(schema={"v": "string"}))
        assert await node.query("SELECT max(v) FROM ids") == [(as_text[-1],)]


@pytest.mark.parametrize(
    "cells",
    [
        ["1234567890123456789,01", "1234567890123456789,02", "-9,5", "NA"],
        ["1.234.567.890.123.456.789,01", "1.234.567.890.123.456.789,02", "\u22129,5", "NA"],
        ["1,234,567,890,123,456,789.01", "1'234'567'890'123'456'789.02", "-9.5", "NA"],
    ],
)
def test_numbers_in_a_string_are_stored_in_canonical_spelling(cells):
    content = "\n".join(["v;n", *(f"{cell};1" for cell in cells)]).encode()
    expected = ["1234567890123456789.01", "1234567890123456789.02", "-9.5", None]

    def append_cells(content: bytes, declaration: str, *marks: str) -> list[str | None]:
        types = required_types(Schema.of({"v": declaration}))
        file = read_file(content, ReadOptions(time="now", types=types, text_numbers=frozenset(marks)))
        return [json.loads(value)["v"] for piece in file.records() for value in piece.values]

    assert find_text_numbers(content) == ["v"]
    assert [json.loads(value)["v"] for value in load(content)[1]] == expected
    assert append_cells(content, "string", "v") == append_cells(content, "string", "v") == expected
    assert append_cells(content + b"\nnone yet;1", "string", "v") == [*expected, "none yet"]
    assert append_cells(content, "string") == cells


@pytest.mark.system
@pytest.mark.virtual_time
async def test_a_marked_attribute_with_other_text_has_no_order(tmp_path):
    async with view_node(tmp_path) as node:
        await produce(node, "commas", {"v": "string"}, [b'{"v":"9,5"}', b'{"v":"10,5"}'], ["v"])
        with pytest.raises(InvalidQueryError, match=r"attribute v .*not numbers"):
            await node.query("SELECT max(v) FROM commas")
        assert await node.query("SELECT max(CAST(v AS VARCHAR)) FROM commas") == [("9,5",)]
        await produce(node, "gaps", {"v": "string"}, [b'{"v":"9.5"}', b"{}"], ["v"])
        assert await node.query("SELECT max(v) FROM gaps") == [("9.5",)]


@pytest.mark.parametrize(
    "content",
    [b"v,n\n007,1\n12,2\n", b'{"v":"007"}\n{"v":"12"}', b'{"zip":"9"}\n{"zip":"10"}', b'{"v":"a"}\n{"v":"9"}'],
)
def test_codes_and_names_are_not_marked_as_numbers(content):
    assert find_text_numbers(content) == []


@pytest.mark.system
def test_a_frame_with_large_ids_is_rejected_by_a_long_and_marked_as_a_string(tmp_path):
    ids = pa.array([9, 2**64 - 1, 2**63 + 1], pa.uint64())
    frames = {"ids": pa.table({"ids": ids}), "part.ids": pa.table({"part": pa.StructArray.from_arrays([ids], ["ids"])})}
    with timesplit.open(tmp_path) as database:
        for number, (name, frame) in enumerate(frames.items()):
            database.create_topic(f"long{number}", schema=frame.schema)
            with pytest.raises(InvalidArgumentError, match=name):
                database.insert(f"long{number}", frame)
            database.insert(f"long{number}", frame.slice(0, 1))
            assert database.sql(f'SELECT "{name}" FROM long{number}')[0].to_pylist() == [9]

            database.create_topic(f"text{number}", schema=frame)
            database.insert(f"text{number}", frame)
            with pytest.raises(InvalidQueryError, match=name):
                database.sql(f'SELECT max("{name}") FROM text{number}')


@pytest.mark.parametrize(
    ("name", "values", "declaration"),
    [
        ("v", ['"10115"', '"20095"'], "string"),
        ("zip", ['"9"', '"10"'], "string"),
        ("firmware", ['"1.9"', '"1.10"'], "string"),
        ("v", ['"2.1"', '"2.10"'], "string"),
        ("v", ['"12E3"', '"7"'], "string"),
        ("v", ['"9"', '"10"'], "long"),
        ("v", ["3.3333333333333333333", "16.6666666666666666667"], "double"),
        ("v", ["0.5", "0.50000000000000000001"], "string"),
        ("v", ["1.5", "0.1234567890123456789012e-99999999999999999999"], "double"),
        ("v", ["-1", "18446744073709551615"], "string"),
        ("v", ["1e300", "100000000000000000000"], "double"),
        ("v", ['"9999-12-31T00:00:00Z"', '"2026-01-05T00:00:00.000001Z"'], "timestamp(us)"),
        ("v", ['"9999-12-31T00:00:00Z"', '"2026-01-05T00:00:00.000000001Z"'], "string"),
    ],
)
def test_a_json_column_has_the_same_type_at_the_top_and_nested(name, values, declaration):
    schema, _ = load("\n".join(f'{{"{name}":{value},"part":{{"{name}":{value}}}}}' for value in values).encode())
    assert schema[name] == schema[f"part.{name}"].replace(f" from part.{name}", "") == declaration


def test_the_strings_of_typed_formats_stay_text():
    table = pa.table({"v": ["9", "10"], "part": [{"v": "9"}, {"v": "10"}]})
    assert load(to_parquet(table))[0] == {"v": "string", "part.v": "string from part.v"}


def test_files_with_different_precisions_share_one_attribute():
    coarse = b"at,n\n2026-01-05 09:30:00.001,0.5\n"
    fine = b"at,n\n05 Jan 2026 09:30:00.000000002,9007199254740993\n"
    schema, values = load(coarse, fine)
    cells = decode_cells(schema, [make_record(value) for value in values], SchemaCache())
    assert cells == {"at": [T0_NS + 10**6, T0_NS + 2], "n": ["0.5", "9007199254740993"]}


@pytest.mark.parametrize("encode", [to_csv, lambda columns: b"\n".join(to_json_values(columns))])
def test_appending_warns_of_the_attributes_that_round(encode):
    schema = Schema.of({"large": "double", "cents": "double", "micros": "timestamp", "millis": "timestamp"})
    file = read_file(encode(make_columns(Random(0))), ReadOptions(time="now", types=required_types(schema)))
    large, micros = file.warnings()
    assert "column large" in large
    assert "column micros" in micros
    assert "timestamp(us)" in micros


def test_a_dictionary_column_of_nulls_is_loaded():
    table = pa.table({"n": [1], "note": pa.array([None], pa.string()).dictionary_encode("encode")})
    file = io.BytesIO()
    with pa.ipc.new_file(file, table.schema) as writer:
        writer.write(table)
    assert load(file.getvalue()) == ({"n": "long"}, [b'{"n":1,"note":null}'])
