"""Encoding of command results and errors between nodes: round trips and forward compatibility."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raft.configuration import Peer
from raft.interfaces import NodeId
from sharding import errors
from sharding.cluster.catalog import ShardRecord, TopicRecord
from sharding.cluster.router import PROPOSE
from sharding.errors import MemberIdRequiredError, NotLeaderError, OffsetOutOfRangeError, ShardingError
from sharding.shards.watermark_rules import FenceResult

CODEC = PROPOSE.response_codec
INT64 = st.integers(-(1 << 63), (1 << 63) - 1)
RESULTS = st.one_of(
    st.none(),
    st.booleans(),
    INT64,
    st.text(max_size=5),
    st.binary(max_size=5),
    st.builds(FenceResult, INT64, INT64, INT64, st.none() | INT64),
    st.builds(lambda name: TopicRecord(b"t" * 16, name, 3, {"a": "b"}, 5, (1, 2), 4), st.text(max_size=5)),
    st.builds(lambda number: ShardRecord(number, 3, (1, 2), (Peer(NodeId(1), "d"),), 2), st.integers(0, 99)),
)


def round_trip(outcome: object) -> object:
    return CODEC.decode(memoryview(b"".join(CODEC.encode(outcome))))


@given(RESULTS)
def test_a_result_survives_a_round_trip(result: object) -> None:
    decoded = round_trip(result)
    assert decoded == result
    assert type(decoded) is type(result)


@pytest.mark.parametrize(
    "result", [FenceResult(1, 2, 3), ShardRecord(1, 3, (1, 2)), TopicRecord(b"t", "t", 1, {}, 0, ())]
)
def test_a_field_that_a_newer_node_adds_is_ignored(result: msgspec.Struct) -> None:
    tag, fields = msgspec.msgpack.decode(b"".join(CODEC.encode(result)))
    assert CODEC.decode(memoryview(msgspec.msgpack.encode((tag, [*fields, "new"])))) == result


def list_error_classes() -> list[type[ShardingError]]:
    found = [one for one in vars(errors).values() if isinstance(one, type) and issubclass(one, ShardingError)]
    own = {NotLeaderError, OffsetOutOfRangeError, MemberIdRequiredError}
    return [one for one in found if one not in own and one.__init__ is Exception.__init__]


@pytest.mark.parametrize(
    "error",
    [*(one("why") for one in list_error_classes()), OffsetOutOfRangeError(9, 1, 5), MemberIdRequiredError("m")],
    ids=repr,
)
def test_an_error_survives_a_round_trip_with_its_class_and_message(error: ShardingError) -> None:
    with pytest.raises(type(error)) as decoded:
        round_trip(error)
    assert type(decoded.value) is type(error)
    assert str(decoded.value) == str(error)
    assert vars(decoded.value) == vars(error)


@pytest.mark.parametrize("is_refusal", [True, False])
@pytest.mark.parametrize("leader", [None, 3])
def test_a_not_leader_error_keeps_the_leader_id_and_whether_the_outcome_is_certain(
    leader: int | None, is_refusal: bool
) -> None:
    with pytest.raises(NotLeaderError) as decoded:
        round_trip(NotLeaderError(leader, is_rejected=is_refusal))
    assert (decoded.value.leader_id, decoded.value.is_rejected) == (leader, is_refusal)


def test_an_unknown_result_tag_or_error_class_is_decoded_as_an_error() -> None:
    with pytest.raises(ShardingError, match="tag 7"):
        CODEC.decode(memoryview(b"\x92\x07\xc0"))
    with pytest.raises(ShardingError, match="FutureError: why"):
        CODEC.decode(memoryview(b"\x93\x20\xabFutureError\x91\xa3why"))
