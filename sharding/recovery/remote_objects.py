"""Makes the catalog's records of the bucket agree with the recovered topics. It sends no request.

The URL, the prefix and the marker stay, so the new cluster continues to use the old one's objects. If the bucket has a
newer marker, the new cluster finds a conflict, and deletes nothing until an operator adopts the objects.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from ..cluster.remote_catalog import ObjectState, PartitionDeletions, RemoteCatalog
from .report import RecoveryReport
from .topics import SurvivingTopic


def reconcile_objects(remote: RemoteCatalog, topics: Sequence[SurvivingTopic], report: RecoveryReport) -> None:
    """Retire the objects that the recovered state does not use, and add the consequences to the reports."""
    # The recovered logs do not continue the old ones.
    remote.term_starts.clear()
    if not remote.url:
        return
    remote.retire([key for key, one in remote.objects.items() if one.state is ObjectState.PENDING])
    for topic in topics:
        _reconcile_topic(remote, topic)
    next_step = (
        "It changes no object until you run `timesplit remote adopt`."
        if remote.conflict
        else "Then run `timesplit remote check`, and `timesplit remote adopt` if that reports a conflict."
    )
    report.notes.append(
        f"The new cluster keeps the objects in {remote.url}/{remote.prefix}. Start its nodes with"
        f" remote_url={remote.url}. {next_step}"
    )


def _reconcile_topic(remote: RemoteCatalog, topic: SurvivingTopic) -> None:
    topic_id, notes = topic.record.topic_id, topic.report.notes
    if (table := remote.tables.get(topic_id)) is not None:
        # The splits that are sealed again are new to the table.
        remote.tables[topic_id] = replace(table, end_number=min(table.end_number, topic.record.split_number))
    before = {one.key for one in remote.get_topic(topic_id).iter_objects()}
    if not before and topic_id not in remote.emptied_topics:
        return
    kept = {split.manifest.number: split for split in topic.history.kept}
    remote.drop_splits(topic_id, remote.get_topic(topic_id).splits.keys() - kept.keys())
    record = remote.get_topic(topic_id)
    splits = {number: replace(one, is_evicted=not kept[number].is_local) for number, one in record.splits.items()}
    # The numbers of the splits that are sealed again must not count as evicted.
    evicted_end = min(record.evicted_end, topic.record.split_number)
    evicted_end = max([evicted_end, *(number + 1 for number, one in splits.items() if one.is_evicted)])
    # The recorded deletions may cover offsets that new records will reuse. The ledger has the erasures.
    deletions = {at: PartitionDeletions(topic.partitions[at].chain.newest.deleted_end) for at in record.deletions}
    record = replace(record, splits=splits, packs=tuple(topic.packs.kept), evicted_end=evicted_end, deletions=deletions)
    remote.put_topic(topic_id, record)
    after = {one.key for one in remote.get_topic(topic_id).iter_objects()}
    if after:
        notes.append(
            f"Splits in the bucket: {len(splits)} ({sum(one.is_evicted for one in splits.values())} only there)."
            f" Packs in the bucket: {len(topic.packs.kept)}."
        )
    _report_lost(remote, topic)
    if retired := sorted(before - after):
        topic.report.retired_objects = [f"{remote.url}/{key}" for key in retired]
        notes.append(
            f"Objects that the new cluster cannot use are deleted a day after it starts: {len(retired)}. To keep them,"
            " copy the `retired_objects` of the JSON report before that."
        )


def _report_lost(remote: RemoteCatalog, topic: SurvivingTopic) -> None:
    """Report the kept objects that the catalog records as lost or damaged, and of which no survivor has a copy."""
    lost = [(key, f"Queries of split {one.manifest.number}") for one in topic.history.kept for key in one.lost_keys]
    for index, partition in enumerate(topic.partitions):
        for key, first, end in topic.packs.list_lost(partition):
            lost.append((key, f"Reads of offsets {first} to {end - 1} of partition {index}"))
    topic.report.losses += [
        f"{reads} fail, because the object {remote.url}/{key} is lost or damaged. Put a copy back under that key, or"
        " restore a backup of the topic."
        for key, reads in lost
    ]
