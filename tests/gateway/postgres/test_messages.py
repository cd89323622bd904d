"""The codec of PostgreSQL's messages: exact bytes, and parsers that raise one error type for any input."""

import random
import struct
from contextlib import suppress

import pytest

from gateway.postgres import messages as m

BIND = b"p\0s\0" + struct.pack("!HHHi2siHHH", 1, 1, 2, 2, b"ab", -1, 2, 0, 1)
SAMPLES = [
    (m.parse_startup, b"\0\3\0\2user\0al\0\0", m.Startup(2, {"user": "al"})),
    (m.parse_startup, struct.pack("!ii4s", 80877102, 7, b"abcd"), m.CancelRequest(7, b"abcd")),
    (m.parse_sasl_initial_response, b"SCRAM\0\0\0\0\2hi", ("SCRAM", b"hi")),
    (m.parse_query, "SELECT 'é'\0".encode(), "SELECT 'é'"),
    (m.parse_parse, b"s\0SELECT $1\0\0\1\0\0\0\x14", m.Parse("s", "SELECT $1", (20,))),
    (m.parse_bind, BIND, m.Bind("p", "s", (True, True), (b"ab", None), (False, True))),
    (m.parse_target, b"Pp\0", m.Target(is_portal=True, name="p")),
    (m.parse_execute, b"p\0\0\0\0\5", m.Execute("p", 5)),
]


@pytest.mark.parametrize(("parse", "body", "expected"), SAMPLES)
def test_only_the_complete_message_is_parsed(parse, body, expected):
    assert parse(body) == expected
    for wrong in (*(body[:end] for end in range(len(body))), body + b"\0"):
        with pytest.raises(m.ProtocolError):
            parse(wrong)


def test_mutated_messages_raise_only_protocol_errors():
    rng, accepted = random.Random(67), 0
    for _ in range(20_000):
        parse, body, _ = rng.choice(SAMPLES)
        mutant = bytearray(body)
        for _ in range(rng.randint(1, 3)):
            start = rng.randrange(len(mutant) + 1)
            mutant[start : start + rng.randrange(5)] = rng.choice([b"", b"\0", b"\xff" * 4, rng.randbytes(2)])
        with suppress(m.ProtocolError):
            parse(bytes(mutant))
            accepted += 1
    assert 0 < accepted < 10_000


@pytest.mark.parametrize("length", [0, 3, 105, 2**31, 2**32 - 1])
def test_a_length_outside_the_limit_is_rejected(length):
    assert m.parse_length((104).to_bytes(4), 100) == 100
    with pytest.raises(m.ProtocolError, match="100 bytes"):
        m.parse_length(length.to_bytes(4), 100)


def test_formats_must_match_the_values():
    assert m.expand_formats((), 2) == (False, False)
    with pytest.raises(m.ProtocolError, match="2 formats for 3"):
        m.expand_formats((True, False), 3)


def test_a_nul_in_a_text_cannot_end_its_field():
    assert m.build_error("42601", "a\0b") == b"E\0\0\0\x20SERROR\0VERROR\0C42601\0Ma\\0b\0\0"
