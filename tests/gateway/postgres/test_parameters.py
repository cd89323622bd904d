"""Parameters in PostgreSQL's text and binary formats become the values that they stand for."""

import json
import random
import struct
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from uuid import UUID

import duckdb
import pytest

from gateway.postgres.errors import PostgresError
from gateway.postgres.parameters import ELEMENTS_MAX, decode_parameter, decode_untyped
from query.sql.binding.parameter_types import ParameterType
from query.sql.binding.postgres import types
from query.sql.binding.postgres.dialect import PostgresDialect
from query.sql.engine.parameters import encode_parameter

from .encodings import RECORDING, list_expressions

RECORDED = json.loads(RECORDING.read_text())


@pytest.fixture(scope="module")
def database():
    with duckdb.connect(config={"threads": 1}) as one:
        one.sql("SET TimeZone = 'UTC'")
        yield one


@pytest.mark.parametrize(("kind", "expressions"), list_expressions().items(), ids=list_expressions())
def test_what_postgresql_encodes_is_decoded_to_the_same_value(database, kind, expressions):
    oid = RECORDED[kind]["oid"]
    for expression, (text, data) in zip(expressions[1:], RECORDED[kind]["values"][1:], strict=True):
        for encoded in ((text.encode(), oid, False), (bytes.fromhex(data), oid, True)):
            if "20000-" in text or " BC" in text:
                with pytest.raises(PostgresError):
                    decode_parameter(*encoded)
            else:
                value = decode_parameter(*encoded)
                same = database.execute(f"SELECT $1::{kind} IS NOT DISTINCT FROM {expression}", [value]).fetchall()
                assert same == [(True,)], (encoded, value)


@pytest.mark.parametrize(
    ("text", "kind", "value"),
    [
        (" TRUE ", types.BOOL, True),
        ("1E+3", types.NUMERIC, Decimal(1000)),
        ("a\\000\\\\", types.BYTEA, b"a\0\\"),
        ("2026-01-05 +01", types.DATE, date(2026, 1, 5)),
        ("2026-01-05 09:30:00+01", types.TIMESTAMP, datetime(2026, 1, 5, 9, 30)),  # noqa: DTZ001
        ("2026-01-05T09:30:00+01:00", types.TIMESTAMPTZ, datetime(2026, 1, 5, 8, 30, tzinfo=UTC)),
        ("-1 day 2:00:00", types.INTERVAL, timedelta(hours=-22)),
        (str(UUID(int=1)), types.UUID, UUID(int=1)),
        (' { a b , "NULL", null ,\\, } ', types.VARCHAR.array, ["a b", "NULL", None, ","]),
        ("{{1,2},{3,4}}", types.INT2.array, [[1, 2], [3, 4]]),
    ],
)
def test_the_spellings_of_drivers_are_understood(text, kind, value):
    assert repr(decode_parameter(text.encode(), kind.oid, False)) == repr(value)


def test_a_timestamp_keeps_its_nanoseconds():
    assert decode_parameter(b"2026-01-05 09:30:00.12345678", types.TIMESTAMP.oid, False).nanosecond == 780


def test_a_binary_array_keeps_its_dimensions():
    data = struct.pack("!7i", 2, 0, types.INT4.oid, 2, 1, 1, 1) + struct.pack("!4i", 4, 7, 4, 8)
    assert decode_parameter(data, types.INT4.array_oid, True) == [[7], [8]]


@pytest.mark.parametrize(
    ("data", "oid", "is_binary", "state"),
    [
        *(
            (one, types.INT4.array_oid, False, "22P02")
            for one in (b"", b"1", b"{1", b"{1,}", b"{,1}", b"{1}{2}", b"{a}")
        ),
        (b"32768", types.INT2.oid, False, "22P02"),
        (b"1e999999999", types.NUMERIC.oid, False, "22P02"),
        (b"\xff", 0, False, "22P02"),
        (b"\0\0\0\1", types.INT8.oid, True, "22P03"),
        (b"\0", 600, True, "0A000"),
        (b"{" * 9, types.INT4.array_oid, False, "54000"),
        (struct.pack("!5i", 1, 0, types.INT4.oid, ELEMENTS_MAX + 1, 1), types.INT4.array_oid, True, "54000"),
    ],
)
def test_an_invalid_parameter_is_rejected(data, oid, is_binary, state):
    with pytest.raises(PostgresError) as caught:
        decode_parameter(data, oid, is_binary)
    assert caught.value.state == state


def test_a_damaged_parameter_is_rejected_or_becomes_a_value_that_sql_takes():
    chance, accepted = random.Random(1), 0
    for recorded in RECORDED.values():
        for _ in range(200):
            text, data = chance.choice(recorded["values"][1:])
            is_binary = chance.random() < 0.5
            damaged = bytearray.fromhex(data) if is_binary else bytearray(text.encode())
            at = chance.randint(0, len(damaged))
            damaged[at : at + chance.randint(0, 2)] = chance.choices(
                b'\0\x01\x7f\xff019-{},"\\e', k=chance.randint(0, 2)
            )
            with suppress(PostgresError):
                encode_parameter(decode_parameter(bytes(damaged), recorded["oid"], is_binary))
                accepted += 1
    assert 1_000 < accepted < 5_000


def test_the_error_about_a_word_for_a_number_names_the_cast_that_accepts_it():
    with pytest.raises(PostgresError, match=r"'timeout'.*::text") as caught:
        decode_untyped(b"timeout", ParameterType.DECIMAL, PostgresDialect("al"), is_binary=False)
    assert caught.value.state == "22P02"
