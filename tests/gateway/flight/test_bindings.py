"""Binding Flight SQL parameters: accepted values, and input that could allocate more memory than its size."""

from datetime import UTC, datetime

import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.flight.bindings import decode_parameters
from gateway.flight.errors import FlightWireError
from gateway.flight.ipc_header import is_compressed
from gateway.flight.protocol.handle_pb2 import StatementHandle
from store.errors import InvalidQueryError


def stream(*columns: pa.Array, compression: str | None = None) -> bytes:
    batch = pa.record_batch([*columns], [str(index) for index, _ in enumerate(columns)])
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, batch.schema, options=pa.ipc.IpcWriteOptions(compression=compression)) as writer:
        writer.write_batch(batch)
    return sink.getvalue().to_pybytes()


def test_values_are_converted_to_python_by_position_or_by_name() -> None:
    at = pa.array([1_700_000_000_123_456_789], pa.timestamp("ns", "UTC"))
    values = stream(pa.array(["a"]), at, pa.array([None], pa.int64()))
    expected = ["a", datetime(2023, 11, 14, 22, 13, 20, 123456, tzinfo=UTC), None]
    assert decode_parameters(StatementHandle(names=("1", "2", "3"), values=values)) == expected
    assert decode_parameters(StatementHandle(names=("x", "at", "n"), values=values)) == {
        "x": expected[0],
        "at": expected[1],
        "n": expected[2],
    }


@pytest.mark.parametrize(
    ("values", "fragment"),
    [
        (b"", "No values are bound"),
        (b"no arrow", "not valid Arrow"),
        (stream(pa.array(["a", "b"])), "one row"),
        (stream(pa.array(["a"]), pa.array(["b"])), "1 parameters, but 2 values"),
        (stream(pa.array(["a" * 10_000]), compression="zstd"), "compressed"),
        (stream(pa.array(["a"]).dictionary_encode()), "dictionary"),
        (stream(pa.array(["a"]))[:-60], "not valid Arrow|one row"),
        (stream(pa.array([1 << 62], pa.timestamp("us", "UTC"))), "pass it as a string"),
        (stream(pa.array([1 << 30], pa.date32())), "pass it as a string"),
        (stream(pa.array([0], pa.timestamp("us", "No/Where"))), "No/Where"),
    ],
)
def test_invalid_bindings_are_rejected(values: bytes, fragment: str) -> None:
    with pytest.raises(InvalidQueryError, match=fragment):
        decode_parameters(StatementHandle(names=("1",), values=values))


@given(place=st.integers(0, 70), byte=st.integers(0, 255), end=st.integers(0, 80))
def test_any_ipc_header_is_parsed_or_rejected(place: int, byte: int, end: int) -> None:
    head = bytearray(pa.schema([("a", pa.int64())]).serialize().to_pybytes()[8:])
    head[place] = byte
    try:
        assert is_compressed(bytes(head[:end])) in {True, False}
    except FlightWireError as error:
        assert "header is invalid" in str(error)  # noqa: PT017 - both outcomes are valid
