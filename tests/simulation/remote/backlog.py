"""Describes the work on the bucket that is outstanding. Without faults and new records, all of it must get done."""

from collections.abc import Iterator

from sharding.cluster.catalog import TopicRecord
from sharding.cluster.remote_catalog import ObjectState
from sharding.topics.configs import has_iceberg_table

from ..scale_out.copies import iter_manifests
from .bucket import SimBucket
from .invariants import StorageMonitor
from .tables import parse_run_keys


def iter_missing_uploads(monitor: StorageMonitor, bucket: SimBucket) -> Iterator[str]:
    """Describe what is not yet uploaded, evicted and in its Iceberg table."""
    catalog = monitor.catalog
    for manifest in iter_manifests(catalog):
        if (split := catalog.remote.find_split(manifest.topic_id, manifest.key)) is None:
            yield f"split {manifest.key} is not uploaded"
        elif not split.is_evicted and manifest.number < max(catalog.get_manifests(manifest.topic_id)):
            yield f"split {manifest.key} is not evicted"
    for topic in catalog.topics.values():
        yield from _iter_local_records(monitor, topic)
        if has_iceberg_table(topic.configs):
            table = catalog.remote.tables.get(topic.topic_id)
            metadata = table and bucket.objects.get(table.make_key(table.metadata_name))
            if metadata is None or table.end_number <= max(catalog.get_manifests(topic.topic_id), default=-1):
                yield f"the table lacks the newest split: {table}"
            elif not all(catalog.remote.has_state(key, ObjectState.LISTED) for key in parse_run_keys(metadata.content)):
                yield "the table has retired runs"


def _iter_local_records(monitor: StorageMonitor, topic: TopicRecord) -> Iterator[str]:
    manifests = [one for one in iter_manifests(monitor.catalog) if one.topic_id == topic.topic_id]
    for partition, chain in monitor.iter_chains(topic):
        # The packs of a stream wait for its seals, and may end with unsealed records.
        if "schema" not in topic.configs and not manifests and chain.first_local_offset < chain.stable_end:
            yield f"{topic.name}-{partition} is evicted up to {chain.first_local_offset} of {chain.stable_end}"


def iter_garbage(monitor: StorageMonitor, bucket: SimBucket) -> Iterator[str]:
    """Describe the objects and the catalog's records that nothing needs."""
    records = monitor.catalog.remote
    for key, record in records.objects.items():
        if record.state is not ObjectState.LISTED:
            yield f"{key} is {record.state.name.lower()}"
    yield from (f"{key} has no record" for key in bucket.objects if "/topics/" in key and key not in records.objects)
    for topic in monitor.catalog.topics.values():
        starts = {partition: chain.newest.log_start for partition, chain in monitor.iter_chains(topic)}
        for pack in records.get_topic(topic.topic_id).packs:
            is_expired = "schema" not in topic.configs and all(
                one.end_offset <= starts.get(one.partition, 0) for one in pack.ranges
            )
            if pack.is_abandoned or is_expired:
                yield f"{pack.stored.key} is abandoned or below the log start"
    folders = tuple(one.folder for one in records.tables.values())
    metadata = (key for key in bucket.objects if key.startswith(records.tables_prefix))
    yield from (f"{key} belongs to no table" for key in metadata if not key.startswith(folders))
    if len(markers := [key for key in bucket.objects if key.startswith(records.markers_prefix)]) > 2:
        yield f"the bucket has the markers {markers}"
