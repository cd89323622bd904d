"""The edge's replicated state for a partition that is delivered to the cloud. Pure.

`Chain.outbound` holds this state, and `sharding.sync.channel_rules` has its transitions.
"""

import msgspec

from ..api.sources import Gap, Position

# The ids and digests of writer schemas.
SchemaDigests = tuple[tuple[int | str, bytes], ...]


class Offer(msgspec.Struct, array_like=True, frozen=True):
    """The end of a delivery that may have been sent. With a `gap_cause`, its entire range is a gap."""

    end: Position
    gap_cause: str = ""
    schemas: SchemaDigests = ()


class Divergence(msgspec.Struct, array_like=True, frozen=True):
    """The cloud's position that the edge could not accept, or None if the cloud had no position."""

    position: Position | None
    is_restored: bool = False
    drops_repeats: bool = False


class OutboundChannel(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """One partition's channel for the destination `sync_id`. Once it `is_open`, the cloud has confirmed `position`.

    `replaced_id` is the cloud's channel that the opening replaces. `lost_end` is the highest `unsent_offset` before
    a rewind. `given_up` has the ranges after `position` that are not to be sent, and `gaps` the most recent
    ranges that the cloud has confirmed as gaps. `resumed_offset` is the lowest offset at which a diverged channel was
    replaced. From there on, an earlier channel may have delivered other records under the same offsets.
    `unconfirmed_schemas` are the first schemas of delivered records that no receipt has confirmed.
    """

    sync_id: bytes
    position: Position
    first_offset: int
    is_open: bool = False
    replaced_id: bytes = b""
    offer: Offer | None = None
    divergence: Divergence | None = None
    lost_end: int = 0
    given_up: tuple[Gap, ...] = ()
    gap_offset_count: int = 0
    gaps: tuple[Gap, ...] = ()
    resumed_offset: int | None = None
    unconfirmed_schemas: SchemaDigests = ()

    @property
    def unsent_offset(self) -> int:
        """The offset from which records are still to be sent."""
        return self.given_up[-1].end if self.given_up else self.position.offset
