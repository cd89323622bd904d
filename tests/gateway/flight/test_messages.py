"""Flight messages: invalid ones are rejected, handles stay compatible, and another copy of the messages can coexist."""

import pytest
from google.protobuf import any_pb2, descriptor_pool, empty_pb2

from gateway.flight.errors import FlightWireError, NotOfferedError
from gateway.flight.messages import (
    REPEATED_MAX,
    SQL,
    decode_command,
    decode_message,
    encode_command,
    encode_flight_data,
)
from gateway.flight.protocol import flight_pb2, flight_sql_pb2
from gateway.flight.protocol.handle_pb2 import StatementHandle


def pack(name, value=b""):
    return any_pb2.Any(type_url=SQL + name, value=value).SerializeToString()


def test_a_command_is_packed_as_a_protobuf_any():
    command = flight_sql_pb2.CommandStatementQuery(query="SELECT 1")
    assert encode_command(command) == pack("CommandStatementQuery", b"\x0a\x08SELECT 1")
    assert decode_command(encode_command(command)) == command


def test_a_handle_from_a_released_node_is_understood():
    released = b"\x0a\x08SELECT ?\x12\x011\x1a\x06values"
    assert decode_message(StatementHandle, released) == StatementHandle(text="SELECT ?", names=["1"], values=b"values")
    assert decode_message(StatementHandle, released).SerializeToString() == released


@pytest.mark.parametrize("size", [1, 127, 128, 1 << 20])
def test_flight_data_is_encoded_as_the_generated_class_encodes_it(size):
    expected = flight_pb2.FlightData(data_header=b"header", data_body=b"x" * size)
    assert encode_flight_data(b"header", memoryview(b"x" * size)) == expected.SerializeToString()


INVALID = {
    "empty": b"",
    "truncated": b"\x0a\x05abc",
    "long varint": b"\x08" + b"\xff" * 11,
    "another package": encode_command(empty_pb2.Empty()),
    "not UTF-8": pack("CommandStatementQuery", b"\x0a\x01\xff"),
    "too many values": encode_command(flight_sql_pb2.CommandGetSqlInfo(info=range(REPEATED_MAX + 1))),
}


@pytest.mark.parametrize("fault", INVALID)
def test_an_invalid_command_is_rejected(fault):
    with pytest.raises(FlightWireError):
        decode_command(INVALID[fault])


@pytest.mark.parametrize("name", ["CommandOfTheFuture", "SqlInfo", "load_definitions"])
def test_a_name_that_is_not_a_message_is_unsupported(name):
    with pytest.raises(NotOfferedError, match=name):
        decode_command(pack(name))


def test_the_default_descriptor_pool_stays_free_for_another_copy_of_the_messages():
    for message in (flight_pb2.Ticket, flight_sql_pb2.CommandGetTables):
        with pytest.raises(KeyError):
            descriptor_pool.Default().FindMessageTypeByName(message.DESCRIPTOR.full_name)
