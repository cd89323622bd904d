"""Joins what a round has sent with what it has left out, and derives what the next one may leave out."""

from collections.abc import Mapping, Sequence

from ..api.cuts import GroupOffset
from ..cluster.view_names import split_view_name
from ..topics.configs import is_restoring
from .exactness import Extent, RoundFacts, Verdict
from .group_copies import list_lowered_groups
from .local_state import LocalState
from .memos import Memo, SettledCut
from .messages import Round, unpack_offsets
from .settlements import Settlement, select_omitted, select_valid
from .topic_outcomes import TopicOutcomes


def list_omitted_topics(memo: Memo, received: Round) -> dict[bytes, Settlement]:
    mentioned = {source.record.topic_id for source in received.topics or ()} | {*received.missing_ids}
    return select_omitted(memo.settled_topics, mentioned) if received.omits_settled else {}


def collect_facts(
    received: Round,
    read_ms: int,
    memo: Memo,
    omitted: Mapping[bytes, Settlement],
    local: LocalState,
    outcomes: TopicOutcomes,
) -> RoundFacts:
    sent = [source for source in received.topics or () if not is_restoring(source.record.configs)]
    # An omitted topic equals its source only if it has not changed here either.
    unchanged_ids = select_valid(omitted, local.topic_checksums).keys()
    extents: dict[bytes, Extent] = {}
    for source_id in [*unchanged_ids, *(source.record.topic_id for source in sent)]:
        copy = local.copies.get(source_id)
        if copy is not None and copy.topic_id in local.partitions and not outcomes.is_stopped(copy.name):
            extents[source_id] = Extent(local.list_ends(copy.topic_id), local.get_tick(copy.topic_id))

    ends, ticks = dict[bytes, list[int]](), dict.fromkeys(omitted, 0)
    for source_id in unchanged_ids & extents.keys():
        ends[source_id], ticks[source_id] = extents[source_id]
    for source in sent:
        ticks[source.record.topic_id] = source.cut_tick
        if source.cut:
            ends[source.record.topic_id] = [max(one.offsets.stable_end, one.settled_end) for one in source.cut]
    offsets = None if received.packed_offsets is None else unpack_offsets(received.packed_offsets)
    omitted_groups = _list_omitted_groups(memo, received) if offsets is not None else {}
    cut = SettledCut(read_ms, offsets, ends, ticks, omitted_groups, received.changed_ids, received.id_marks)

    # A waiting cut that could never be verified would keep later ones from waiting.
    waiting = memo.waiting
    is_waiting_usable = waiting is not None and _is_verifiable(waiting, local)
    is_whole = all(source.record.name in outcomes.whole for source in sent) and len(unchanged_ids) == len(omitted)
    return RoundFacts(
        cut=cut,
        waiting=waiting if is_waiting_usable else None,
        source_ids=ticks.keys(),
        extents=extents,
        is_whole=is_whole and not outcomes.problems,
        cut_obstacle=received.obstacle,
    )


def _is_verifiable(cut: SettledCut, local: LocalState) -> bool:
    """Return whether a cut has the ends of all topics, and the standby still has the offsets that it has left out."""
    unchanged_groups = select_valid(cut.omitted_groups, local.group_checksums)
    return cut.ticks.keys() <= cut.ends.keys() and len(unchanged_groups) == len(cut.omitted_groups)


def _list_omitted_groups(memo: Memo, received: Round) -> dict[str, Settlement]:
    mentioned = {*received.group_checksums, *received.missing_groups}
    return select_omitted(memo.settled_groups, mentioned) if received.omits_settled else {}


def select_offsets(due: SettledCut, local: LocalState) -> Sequence[GroupOffset]:
    """Return a cut's offsets, without those in a topic that has been replaced by another of its name since then."""
    if not due.offsets:
        return ()
    names = {copy.name for source_id, copy in local.copies.items() if source_id in due.ticks}
    return [offset for offset in due.offsets if (split_view_name(offset.topic) or [offset.topic])[0] in names]


def settle_topics(
    received: Round, omitted: Mapping[bytes, Settlement], before: LocalState, outcomes: TopicOutcomes
) -> dict[bytes, Settlement]:
    """Use the checksums from before the round, so that the report withdraws a topic that the round has changed."""
    settlements = dict(omitted)
    for source in received.topics or ():
        name, own_checksum = source.record.name, before.topic_checksums.get(source.record.topic_id)
        is_idle = name in outcomes.whole and name not in outcomes.unfinished and not outcomes.is_stopped(name)
        if source.checksum and own_checksum is not None and is_idle:
            settlements[source.record.topic_id] = Settlement(source.checksum, own_checksum)
    return settlements


def settle_groups(
    received: Round, memo: Memo, cut: SettledCut, verdict: Verdict, local: LocalState
) -> dict[str, Settlement]:
    if cut.offsets is None:
        return memo.settled_groups
    settlements = dict(cut.omitted_groups)
    if verdict.written is cut:
        # A lowered offset must rise with its partition's end, although the primary's stays the same.
        lowered, own_checksums = list_lowered_groups(cut.offsets, local), local.group_checksums
        for group in (received.group_checksums.keys() & own_checksums.keys()) - lowered:
            settlements[group] = Settlement(received.group_checksums[group], own_checksums[group])
    return settlements
