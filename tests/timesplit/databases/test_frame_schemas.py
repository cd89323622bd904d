"""The types of Arrow, pandas and Polars become attribute declarations."""

from datetime import date
from decimal import Decimal

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from gateway.files.options import ReadOptions
from gateway.files.reader import read_file
from gateway.files.schema_proposal import propose_schema
from timesplit.databases.frame_schemas import read_schema_argument
from timesplit.errors import InvalidSchemaError

T0 = 1_700_000_000_000
FRAME = pa.table(
    {
        "at": pa.array([T0 * 1_000 + 7], pa.timestamp("us", "UTC")),
        "temp": [21.0],
        "count": pa.array([3], pa.int32()),
        "station": pa.array(["2026-01-05"]).dictionary_encode(),
        "is_ok": [True],
    }
)
FRAME_TYPES = {"at": "timestamp(us)", "temp": "double", "count": "long", "station": "string", "is_ok": "boolean"}


@pytest.mark.parametrize(
    "make_schema",
    [
        lambda: FRAME,
        lambda: FRAME.schema,
        FRAME.to_reader,
        FRAME.to_pandas,
        lambda: FRAME.to_pandas().set_index("at"),
        lambda: FRAME.to_pandas().dtypes,
        lambda: dict(FRAME.to_pandas().astype({"count": "Int32", "is_ok": "boolean"}).dtypes),
        lambda: pl.DataFrame(FRAME),
        lambda: pl.DataFrame(FRAME).lazy(),
        lambda: pl.DataFrame(FRAME).schema,
        lambda: {"at": pl.Datetime, "temp": np.float32, "count": pa.int8(), "station": pl.String, "is_ok": "boolean"},
    ],
)
def test_frames_and_their_schemas_state_the_attribute_types(make_schema):
    assert read_schema_argument(make_schema()).by_name == FRAME_TYPES


def test_a_frame_declares_the_attributes_that_its_parquet_file_does():
    table = pa.table(
        {"n": [1], "day": [date(2026, 1, 5)], "cost": [Decimal("1.5")], "tags": [["a"]], "device": [{"id": "a"}]}
    )
    content = pa.BufferOutputStream()
    pq.write_table(table, content)
    flat, _ = propose_schema([read_file(content.getvalue().to_pybytes(), ReadOptions(time="now"))])
    assert read_schema_argument(table).by_name == {**flat, "device.id": "string from device.id"}


@pytest.mark.parametrize(
    ("schema", "fact"),
    [
        ({"tags": pl.List(pl.String)}, "'tags'.*'json'"),
        (pd.DataFrame({"note": [{}]}).dtypes, "object of note"),
        (pd.DataFrame({"mixed": [1, "a"]}), "'mixed'.*several types"),
        (pa.schema({"blob": pa.binary()}), "blob"),
        (["a"], "not list"),
    ],
)
def test_a_schema_without_usable_types_is_rejected(schema, fact):
    with pytest.raises(InvalidSchemaError, match=fact):
        read_schema_argument(schema)
