"""Decoding and validation of the Flight and Flight SQL messages that clients send. It does no I/O.

Commands arrive as `google.protobuf.Any`. The message classes are in `protocol/`.
"""

# protobuf has no type stubs:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from collections.abc import Sized
from typing import Final, TypeVar

from google.protobuf.any_pb2 import Any as AnyMessage
from google.protobuf.message import DecodeError, Message

from ..wire.primitives import unsigned
from .errors import FlightWireError, NotOfferedError
from .protocol import flight_sql_pb2
from .protocol.flight_pb2 import FlightData, FlightDescriptor, FlightEndpoint, FlightInfo, Ticket

SQL: Final = "type.googleapis.com/arrow.flight.protocol.sql."
UNKNOWN_COUNT: Final = -1
DATA_BODY_TAG: Final = b"\xc2\x3e"
"""The start of `FlightData.data_body`: field 1000, length-delimited."""
NONCE_TAG: Final = b"\x7a\x10"
"""The start of a field of 16 bytes that `Any` does not have. It makes a ticket unique without changing its command."""
REPEATED_MAX: Final = 10_000
"""The limit on the values of a repeated field. Handling more would block the event loop for too long."""

M = TypeVar("M", bound=Message)


def decode_message(kind: type[M], data: bytes) -> M:
    """Decode a message. Raises FlightWireError if it is malformed or has too many values."""
    message = kind()
    try:
        message.ParseFromString(data)
    except (DecodeError, UnicodeDecodeError) as error:
        raise FlightWireError(f"The request is not a valid {kind.__name__} message: {error}") from error
    for field, value in message.ListFields():
        # `field.is_repeated` is missing from the older protobuf that an upgraded installation may still have.
        if isinstance(value, Sized) and not isinstance(value, str | bytes) and len(value) > REPEATED_MAX:
            raise FlightWireError(
                f"{kind.__name__}.{field.name} has {len(value)} values, but the limit is {REPEATED_MAX}."
            )
    return message


def decode_command(data: bytes) -> Message:
    """Decode a Flight SQL command from a `google.protobuf.Any`. Raises FlightError if it is not one."""
    try:
        packed = decode_message(AnyMessage, data)
    except FlightWireError as error:
        raise FlightWireError(f"The request is not a Flight SQL command. {error}") from error
    url: str = packed.type_url
    if not url.startswith(SQL):
        raise FlightWireError(f"Only Flight SQL commands are supported, but the request has the type {url[:200]!r}.")
    name = url.removeprefix(SQL)
    kind = vars(flight_sql_pb2).get(name)
    if not isinstance(kind, type) or not issubclass(kind, Message):
        raise NotOfferedError(f"The Flight SQL command {name[:200]} is not supported. Use an SQL query instead.")
    return decode_message(kind, packed.value)


def encode_command(command: Message) -> bytes:
    packed = AnyMessage()
    packed.Pack(command)
    return packed.SerializeToString()


def extract_command(descriptor: FlightDescriptor) -> Message:
    """Return the command of a FlightDescriptor. Raises FlightError if it has none."""
    if descriptor.type != FlightDescriptor.CMD:
        raise FlightWireError("Path descriptors are not supported. Send a Flight SQL command.")
    return decode_command(descriptor.cmd)


def encode_flight_info(schema: bytes, descriptor: FlightDescriptor, ticket: bytes) -> bytes:
    """Encode a FlightInfo whose only endpoint is the node that got the request."""
    return FlightInfo(
        schema=schema,
        flight_descriptor=descriptor,
        endpoint=[FlightEndpoint(ticket=Ticket(ticket=ticket))],
        total_records=UNKNOWN_COUNT,
        total_bytes=UNKNOWN_COUNT,
    ).SerializeToString()


def encode_flight_data(header: bytes, body: memoryview) -> bytes:
    """Encode an Arrow IPC message as FlightData.

    The body is appended as a field, because the generated class would copy it several times (docs/decisions/0045).
    """
    start = FlightData(data_header=header).SerializeToString()
    return b"".join((start, DATA_BODY_TAG, unsigned(len(body)), body))
