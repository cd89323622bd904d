"""Explains why a channel is not delivering, and names the next step. Pure."""

from typing import Final

from ..api.sync import Destination, SyncCause, SyncProblem, SyncState
from ..shards.outbound_channel import OutboundChannel

_OFFLINE_CAUSES: Final = frozenset(
    {SyncCause.UNREACHABLE, SyncCause.CLOUD_UNAVAILABLE, SyncCause.THROTTLED, SyncCause.NO_LEADER}
)
_RETRY: Final = "Then run `timesplit sync resume {topic}` to retry at once."
_NEXT_STEPS: Final = {
    SyncCause.UNREACHABLE: (
        "Deliveries continue when the link returns. If it should be up, check the network and the URL, and run"
        " `timesplit sync wait {topic}`."
    ),
    SyncCause.CLOUD_UNAVAILABLE: (
        "Deliveries continue when the cloud recovers. If this persists, run `timesplit cluster` in the cloud."
    ),
    SyncCause.THROTTLED: "Deliveries continue at a lower rate. To see the limit, run `timesplit quotas` in the cloud.",
    SyncCause.NO_LEADER: "Deliveries continue when the partition has a leader. Run `timesplit cluster` to see why not.",
    SyncCause.TLS: f"Check the URL, this device's clock, and the CA certificates in sync_ca_file. {_RETRY}",
    SyncCause.CREDENTIALS: f"Correct sync_user or the password in sync_password_file. {_RETRY}",
    SyncCause.FORBIDDEN: (
        "In the cloud, allow this user to write to {cloud_topic!r} with `timesplit acls`, and check the owner of"
        f" {{source!r}} with `timesplit sources {{cloud_topic}}`. {_RETRY}"
    ),
    SyncCause.UNKNOWN_TOPIC: f"Run `timesplit topics create {{cloud_topic}}` in the cloud. {_RETRY}",
    SyncCause.REJECTED_REQUEST: f"Correct this in the cloud, or change the URL with `timesplit sync add`. {_RETRY}",
    SyncCause.REJECTED_RECORD: "Change the settings of {cloud_topic!r} in the cloud so that it accepts the record.",
    SyncCause.TOO_LARGE: "Raise the limit on the size of requests in the cloud or in its proxy.",
    SyncCause.CLOUD_DISK_FULL: f"Run `timesplit cluster disk` in the cloud, and free space there. {_RETRY}",
    SyncCause.LOCAL_DISK: "Run `timesplit cluster disk` on this device, and free space or repair the disk.",
    SyncCause.FILTER: "Correct the topic's schema, or change the filter with `timesplit sync add {topic} URL --where`.",
}


def get_state(cause: SyncCause) -> SyncState:
    if cause is SyncCause.DIVERGED:
        return SyncState.DIVERGED
    return SyncState.OFFLINE if cause in _OFFLINE_CAUSES else SyncState.BLOCKED


def explain_failure(
    cause: SyncCause, message: str, topic: str, destination: Destination, skipped: tuple[int, int] | None = None
) -> SyncProblem:
    """Add the next step to a failure. `skipped` has the partition and the end offset of the records that block it."""
    next_step = _NEXT_STEPS[cause].format(topic=topic, cloud_topic=destination.topic, source=destination.source)
    if skipped is not None:
        next_step += (
            f" To give it up instead, run `timesplit sync skip {topic} --partition {skipped[0]} --to-offset"
            f" {skipped[1]}`."
        )
    return SyncProblem(cause=cause, message=message, next_step=next_step)


def explain_divergence(channel: OutboundChannel, topic: str, partition: int, destination: Destination) -> SyncProblem:
    assert channel.divergence is not None, "The channel has not diverged."
    own, found = channel.position, channel.divergence.position
    source, resume = f"source {destination.source!r}", f"`timesplit sync resume {topic}`"
    rename = (
        f"If another device uses this name, run `timesplit sync remove {topic} --discard-unsent` and add the topic"
        f" again with another --source. Otherwise run {resume}, which may deliver some records twice."
    )
    if found is None:
        message = (
            f"The cloud has no position for partition {partition} of {source}. Its topic {destination.topic!r} was"
            " recreated, or the URL leads to another cluster."
        )
        next_step = f"Check the URL, and run {resume} to deliver again all records that this device still has."
    elif not channel.is_open:
        message = (
            f"The cloud already has a position for partition {partition} of {source}. Another device uses this name,"
            " this device was reimaged, or its topic or destination was removed and added again."
        )
        next_step = rename
    elif found.offset < own.offset and (found.channel_id == own.channel_id or channel.divergence.is_restored):
        message = (
            f"The cloud is behind: it has partition {partition} of {source} up to offset {found.offset}, but had"
            f" confirmed offset {own.offset}. Its data was replaced with an older copy."
        )
        next_step = f"Run {resume} to deliver the missing records again."
    elif found.channel_id != own.channel_id:
        message = f"Another device has taken over partition {partition} of {source}."
        next_step = rename
    else:
        message = (
            f"The cloud has partition {partition} of {source} up to offset {found.offset}, from a delivery that this"
            f" device, at offset {own.offset}, did not make. The device was cloned or restored from an old image."
        )
        next_step = rename
    return SyncProblem(cause=SyncCause.DIVERGED, message=message, next_step=next_step)
