"""Explains why a channel is not delivering, and names the next step. Pure."""

from collections.abc import Mapping
from typing import Final

from ..api.sync import Destination, SyncCause, SyncProblem, SyncState
from ..shards.outbound_channel import OutboundChannel

REASON_CHARACTERS_MAX: Final = 500
_OFFLINE_CAUSES: Final = frozenset(
    {SyncCause.UNREACHABLE, SyncCause.CLOUD_UNAVAILABLE, SyncCause.THROTTLED, SyncCause.NO_LEADER}
)
# Each action at the edge, as a command and as a call in the program of an embedded database.
_ACTIONS: Final = {
    "add": ("run `timesplit sync add {topic} URL --source NAME`", "call sync()"),
    "status": ("run `timesplit sync status {topic}`", "call status()"),
    "wait": ("run `timesplit sync wait {topic}`", "call wait()"),
    "resume": ("run `timesplit sync resume {topic}`", "call resume()"),
    "remove": ("run `timesplit sync remove {topic}`", "call remove()"),
    "discard": ("run `timesplit sync remove {topic} --discard-unsent`", "call remove(discard_unsent=True)"),
    "skip": (
        "run `timesplit sync skip {topic} --partition {partition} --to-offset {end_offset}`",
        "call skip({topic!r}, partition={partition}, to_offset={end_offset})",
    ),
    "change_url": ("change the URL with `timesplit sync add`", "call sync() with another URL"),
    "change_filter": (
        "change the filter with `timesplit sync add {topic} URL --source NAME --where FILTER`",
        "call sync() with another filter",
    ),
    "change_source": ("add the topic again with another --source", "call sync() with another source"),
    "check_ca": ("the CA certificates in sync_ca_file", "the ca_file of sync()"),
    "correct_login": (
        "Correct sync_user or the password in sync_password_file, and run `timesplit sync resume {topic}`.",
        "Call sync() with the right user and password, each time the database is opened.",
    ),
    "check_leader": ("Run `timesplit cluster` to see why not.", "See the log for the cause."),
    "repair_disk": (
        "Run `timesplit cluster disk` on this device, and free space or repair the disk.",
        "Free space on this device, or repair its disk.",
    ),
}
_RETRY: Final = "Then {resume} to retry at once."
_NEXT_STEPS: Final = {
    SyncCause.UNREACHABLE: (
        "Deliveries continue when the link returns. If it should be up, check the network and the URL, and {wait}."
    ),
    SyncCause.CLOUD_UNAVAILABLE: (
        "Deliveries continue when the cloud recovers. If this persists, run `timesplit cluster` in the cloud."
    ),
    SyncCause.THROTTLED: "Deliveries continue at a lower rate. To see the limit, run `timesplit quotas` in the cloud.",
    SyncCause.NO_LEADER: "Deliveries continue when the partition has a leader. {check_leader}",
    SyncCause.TLS: f"Check the URL, this device's clock, and {{check_ca}}. {_RETRY}",
    SyncCause.CREDENTIALS: "{correct_login}",
    SyncCause.FORBIDDEN: (
        "In the cloud, run `timesplit acls add --allow USER --operation Write --topic {cloud_topic}`, or check the"
        f" owner of {{source!r}} with `timesplit sources {{cloud_topic}}`. {_RETRY}"
    ),
    SyncCause.UNKNOWN_TOPIC: (
        f"Run `timesplit topics create {{cloud_topic}}` in the cloud, with a --schema for its attributes. {_RETRY}"
    ),
    SyncCause.REJECTED_REQUEST: f"Correct this in the cloud, or {{change_url}}. {_RETRY}",
    SyncCause.REJECTED_RECORD: "Change the settings of {cloud_topic!r} in the cloud so that it accepts the record.",
    SyncCause.TOO_LARGE: "If the cloud or its proxy has rejected the request, raise its limit on the size of requests.",
    SyncCause.CLOUD_DISK_FULL: f"Run `timesplit cluster disk` in the cloud, and free space there. {_RETRY}",
    SyncCause.LOCAL_DISK: "{repair_disk}",
    SyncCause.OBJECT_STORE: f"Run `timesplit remote check` on this device, and correct what it reports. {_RETRY}",
    SyncCause.CYCLE: "To end the cycle, {discard}, or remove another destination of the cycle and {resume}.",
    SyncCause.SCHEMA: (
        "Deliveries continue when this device's schema registry responds. To deliver without it, set"
        " sync.schemas=off for this device's topic."
    ),
    SyncCause.FILTER: "Correct the topic's schema, or {change_filter}.",
}


def name_actions(topic: str, *, is_embedded: bool, skipped: tuple[int, int] = (0, 0)) -> Mapping[str, str]:
    """Return the phrase for each action on a topic. `skipped` has the partition and the end offset of a skip."""
    return {
        name: phrases[is_embedded].format(topic=topic, partition=skipped[0], end_offset=skipped[1])
        for name, phrases in _ACTIONS.items()
    }


def make_printable(reason: str) -> str:
    """Shorten and clean a text from the cloud."""
    return "".join(filter(str.isprintable, reason[:REASON_CHARACTERS_MAX]))


def get_state(cause: SyncCause) -> SyncState:
    if cause is SyncCause.DIVERGED:
        return SyncState.DIVERGED
    return SyncState.OFFLINE if cause in _OFFLINE_CAUSES else SyncState.BLOCKED


def explain_failure(
    cause: SyncCause,
    message: str,
    topic: str,
    destination: Destination,
    skipped: tuple[int, int] | None = None,
    *,
    is_embedded: bool,
) -> SyncProblem:
    """Add the next step to a failure. `skipped` has the partition and the end offset of the records that block it."""
    actions = name_actions(topic, is_embedded=is_embedded, skipped=skipped or (0, 0))
    next_step = _NEXT_STEPS[cause].format(cloud_topic=destination.topic, source=destination.source, **actions)
    if skipped is not None:
        next_step += f" To give it up instead, {actions['skip']}."
    # The message may end with the text of another error, and the next step is printed right after it.
    sentence = message if message.endswith((".", "?")) else f"{message}."
    return SyncProblem(cause=cause, message=sentence, next_step=next_step)


def explain_unconfirmed_schemas(channel: OutboundChannel, destination: Destination) -> str:
    if not (ids := ", ".join(sorted(str(one) for one, _ in channel.unconfirmed_schemas))):
        return ""
    return (
        f"The cloud has not confirmed these writer schemas, so delivered records may have null or wrong attributes in"
        f" {destination.topic!r}: {ids}. Import each id that is free there (see 'Avro and Protobuf' in the edge sync"
        " guide), or set sync.schemas=replace for the cloud's topic, which corrects only later records. If the ids"
        " mean the same on both sides, set sync.schemas=off on either."
    )


def explain_repeats(channel: OutboundChannel) -> str:
    if channel.divergence is None or channel.divergence.drops_repeats:
        return ""
    return "A resume may store records twice, unless the cloud has been upgraded to release 0.2 or later."


def add_backfill_warning(problem: SyncProblem) -> SyncProblem:
    """Extend the divergence of a materialized view. Repeats are recognized by offsets, which a backfill changes."""
    warning = (
        "If this materialized view was dropped and created again, resuming sends its backfill again, and the cloud"
        " stores each row twice unless its offset and content are unchanged. To avoid that, sync it to a new topic."
    )
    return SyncProblem(cause=problem.cause, message=f"{problem.message} {warning}", next_step=problem.next_step)


def explain_divergence(
    channel: OutboundChannel, topic: str, partition: int, destination: Destination, *, is_embedded: bool
) -> SyncProblem:
    assert channel.divergence is not None, "The channel has not diverged."
    own, found = channel.position, channel.divergence.position
    actions = name_actions(topic, is_embedded=is_embedded)
    source, resume = f"source {destination.source!r}", actions["resume"]
    choice = (
        f"If another device uses this name, {actions['discard']} and {actions['change_source']}. Otherwise {resume}"
    )
    rename = f"{choice}, which delivers the records that the cloud lacks."
    if found is None:
        message = (
            f"The cloud has no position for partition {partition} of {source}. Its topic {destination.topic!r} was"
            " recreated, or the URL leads to another cluster."
        )
        next_step = f"Check the URL, and {resume} to deliver again all records that this device still has."
    elif not channel.is_open:
        message = (
            f"The cloud already has a position for partition {partition} of {source}. Another device uses this name,"
            " this device was reimaged, or its topic or destination was removed and added again."
            f" This device would start at offset {own.offset}."
        )
        next_step = f"{choice}, which delivers the records from there on that the cloud lacks."
    elif found.offset < own.offset and (found.channel_id == own.channel_id or channel.divergence.is_restored):
        message = (
            f"The cloud is behind: it has partition {partition} of {source} up to offset {found.offset}, but had"
            f" confirmed offset {own.offset}. Its data was replaced with an older copy."
        )
        next_step = f"To deliver the missing records again, {resume}."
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
