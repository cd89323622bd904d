"""Where a channel continues after a divergence or a restore."""

from msgspec.structs import replace

from sharding.api.sources import Gap, GapCause, Position
from sharding.sync.channel_rules import apply_receipt, give_up, list_pending_gaps, make_channel, replace_diverged
from sharding.sync.messages import Receipt


def test_a_restored_position_of_an_earlier_channel_does_not_skip_reused_offsets():
    earlier = Position(b"first", 20, b"lost")
    recovered = replace(make_channel(b"sync", 0, b"first"), position=Position(b"first", 10, b"kept"), is_open=True)
    resumed = replace_diverged(apply_receipt(recovered, Receipt(earlier)), b"second")
    ahead = replace(resumed, position=Position(b"second", 30, b"new"), is_open=True)
    diverged = apply_receipt(ahead, Receipt(earlier, is_restored=True))
    assert replace_diverged(diverged, b"third").position.offset == 10


def test_expired_records_that_were_given_up_before_a_rewind_are_not_reported_as_deleted():
    channel = replace(make_channel(b"sync", 0, b"first"), position=Position(b"first", 10, b"new"), is_open=True)
    limited = give_up(channel, 15, GapCause.UNSENT_BYTES)
    rewound = apply_receipt(limited, Receipt(Position(b"first", 5, b"old"), is_restored=True))
    assert list_pending_gaps(rewound, log_start=15) == [Gap(5, 15, GapCause.LOST)]
