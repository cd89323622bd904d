"""Converts between a partition's sources and their form in a backup. Pure."""

from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import asdict

from ..api.backups import SavedChannel, SavedSource
from ..api.sources import Position
from ..cluster.sync_catalog import SourceRecord
from ..shards.inbound_channels import InboundChannel

_COMMON_FIELDS = tuple(name for name in SavedChannel.__struct_fields__ if name in InboundChannel.__struct_fields__)


def save_sources(
    partition: int, records: Mapping[str, SourceRecord], channels: Iterable[InboundChannel]
) -> list[SavedSource]:
    """Return the sources of one partition with their channels, sorted by name."""
    by_source: dict[str, list[SavedChannel]] = {}
    for one in channels:
        fields = {name: getattr(one, name) for name in _COMMON_FIELDS}
        by_source.setdefault(one.source, []).append(SavedChannel(**fields, **asdict(one.position)))
    return [
        SavedSource(name, record.owner, record.registered_ms, record.is_retired, by_source.get(name, []))
        for name, record in sorted(records.items())
        if record.partition == partition
    ]


def restore_records(partition: int, sources: Sequence[SavedSource]) -> dict[str, SourceRecord]:
    return {
        one.name: SourceRecord(
            partition=partition, owner=one.owner, registered_ms=one.registered_ms, is_retired=one.is_retired
        )
        for one in sources
    }


def restore_channels(sources: Sequence[SavedSource], *, watermark_ms: int, now_ms: int) -> list[InboundChannel]:
    """Return the channels, marked as restored. `watermark_ms` is that of the restored topic.

    The hold of a channel that the watermark has not passed starts again. Otherwise the first edge to return would make
    the records late that the others have to send again.
    """
    return [
        InboundChannel(
            **{name: getattr(one, name) for name in _COMMON_FIELDS},
            source=source.name,
            position=Position(one.channel_id, one.offset, one.token),
            risen_ms=now_ms if one.watermark_ms >= watermark_ms else 0,
            is_restored=True,
        )
        for source in sources
        for one in source.channels
    ]
