"""The client ids of a partition's recent records."""

from sharding.shards.senders import CLIENT_ID_LENGTH_MAX, SENDERS_MAX, RecentSenders
from sharding.shards.shard_state import ShardState
from sharding.shards.write_split import SplitState, SplitTarget, WriteSplit


def test_senders_are_bounded_and_equal_ids_share_one_short_string():
    senders = RecentSenders()
    for offset in range(SENDERS_MAX + 2):
        senders.add(offset, "ab"[offset % 2] * 8_000)
    assert [senders.find(at) for at in (1, SENDERS_MAX // 2, SENDERS_MAX + 1)] == [
        None,
        "a" * CLIENT_ID_LENGTH_MAX,
        "b" * CLIENT_ID_LENGTH_MAX,
    ]
    assert senders.find(SENDERS_MAX - 2) is senders.find(SENDERS_MAX)


def test_senders_outlast_a_cut_but_do_not_cover_the_records_of_another_leader():
    state = ShardState()
    first, second = (WriteSplit(bytes(16), 0, number, SplitState(next_offset=5)) for number in range(2))
    state.open(first)
    first.record_sender(4, "meter", 0, 0)
    first.close(SplitTarget(1, 1), 0)
    state.open(second)
    second.reset_admission()
    assert second.senders is first.senders
    assert (second.find_sender(4), second.find_sender(5)) == ("meter", None)
