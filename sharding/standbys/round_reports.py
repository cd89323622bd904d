"""The standby's report of a round, which includes the cursor for the next one."""

from collections.abc import Container, Iterator, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from ..api.cuts import GroupOffset
from ..api.standbys import RoundReport
from ..backups.checksums import compute_checksum
from ..cluster.catalog import TopicRecord
from ..cluster.core import ClusterCore
from ..cluster.standby_commands import find_switch_obstacle
from ..topics.configs import makes_runs
from .cursor_patches import RecentCursors
from .local_state import LocalState
from .memos import CopyMemo, Memo
from .messages import CopyPosition, Cursor, TopicRound
from .returned_erasures import list_returned
from .settlements import list_source_checksums, select_valid
from .topic_outcomes import TopicOutcomes

NO_MEMO: Final = CopyMemo()


class Reporter:
    def __init__(self, core: ClusterCore, cluster_id: str) -> None:
        self._core = core
        self._cluster_id = cluster_id
        self._cursors = RecentCursors()

    def make_report(self, local: LocalState, memo: Memo, problems: Container[str], *, may_settle: bool) -> RoundReport:
        """Return a report with the cursor for the next round. It withdraws the settlements that no longer hold."""
        catalog = self._core.catalog
        kept_ids = catalog.topics.keys() | catalog.ledgers.keys()
        memo = replace(
            memo,
            issued_ms=self._core.now_ms(),
            copies={topic_id: known for topic_id, known in memo.copies.items() if topic_id in kept_ids},
            settled_topics=select_valid(memo.settled_topics, local.topic_checksums),
            settled_groups=select_valid(memo.settled_groups, local.group_checksums),
        )
        bound_names = {copy.name for copy in local.copies.values()}
        unbound = [copy for copy in local.records if copy.name not in bound_names]
        cursor = Cursor(
            standby_id=self._cluster_id,
            primary_id=catalog.role.standby_of,
            data_format=catalog.format,
            access_checksum=compute_checksum(self._core.access.export_rules()),
            positions={one: _make_position(copy, local, memo, problems) for one, copy in local.copies.items()},
            unbound={copy.name: _make_position(copy, local, memo, problems) for copy in unbound},
            returned=list_returned(catalog, memo.copies),
            settled_topics=list_source_checksums(memo.settled_topics),
            settled_groups=list_source_checksums(memo.settled_groups),
            id_marks=memo.id_marks if may_settle else None,
        )
        encoded = msgspec.msgpack.encode(cursor)
        cursor_id = compute_checksum(encoded)
        patch = self._cursors.make_patch(memo.cursor_id, cursor_id, cursor)
        self._cursors.add(cursor_id, cursor)
        return RoundReport(
            cursor=encoded,
            cursor_patch=b"" if patch is None else msgspec.msgpack.encode(patch),
            memo=msgspec.msgpack.encode(replace(memo, cursor_id=cursor_id)),
            group_count=len(local.list_followed_groups()),
            user_count=len(self._core.access.users),
        )


def _make_position(copy: TopicRecord, local: LocalState, memo: Memo, problems: Container[str]) -> CopyPosition:
    known, is_available = memo.copies.get(copy.topic_id, NO_MEMO), copy.topic_id in local.partitions
    return CopyPosition(
        ends=local.list_ends(copy.topic_id),
        tick=local.get_tick(copy.topic_id) if is_available else 0,
        makes_runs=makes_runs(copy.configs),
        is_stopped=not is_available,
        is_in_doubt=copy.name in problems,
        log_tokens=known.log_tokens,
        compared_tick=known.compared_tick,
        erasures=known.erasures,
        deletions=known.deletions,
    )


def add_outcomes(
    report: RoundReport,
    sources: Sequence[TopicRound],
    offsets: Sequence[GroupOffset],
    local: LocalState,
    outcomes: TopicOutcomes,
) -> RoundReport:
    # The groups of an inexact cut may not have been written yet.
    groups = local.list_followed_groups() | {offset.group for offset in offsets}
    busy_groups = sorted(groups & local.busy_groups)
    ids = {copy.name: copy.topic_id for copy in local.records}
    lags = {one.record.name: _measure_lag(one, local.list_ends(ids.get(one.record.name, b""))) for one in sources}
    view_count = sum(copy.materialized is not None for copy in local.records)
    # A topic that has data in the round, and has neither stopped nor reached the cut, has a backlog.
    filled = {source.record.name for source in sources if source.ticks or source.records}
    backlogs = filled - outcomes.whole - outcomes.delays.keys() - outcomes.problems.keys()
    return replace(
        report,
        has_round=True,
        is_behind=outcomes.is_behind or bool(backlogs),
        offset_count=outcomes.offset_count,
        topic_count=len(local.records) - view_count,
        view_count=view_count,
        lags={name: lag for name, lag in lags.items() if lag},
        delays={name: text for name, text in outcomes.delays.items() if name not in outcomes.problems},
        problems=outcomes.problems,
        notices=outcomes.notices,
        switch_obstacles=[*_list_switch_obstacles(sources, busy_groups)],
        busy_groups=busy_groups,
        open_transactions=[
            f"partition {reading.key[1]} of topic {source.record.name!r}"
            for source in sources
            for reading in source.cut
            if reading.offsets.stable_end < reading.offsets.end_offset
        ],
    )


def _measure_lag(source: TopicRound, own: Sequence[int]) -> int:
    return max(0, sum(reading.offsets.stable_end for reading in source.cut) - sum(own))


def _list_switch_obstacles(sources: Sequence[TopicRound], busy_groups: Sequence[str]) -> Iterator[str]:
    yield from filter(None, (find_switch_obstacle(source.record) for source in sources))
    for group in busy_groups:
        yield f"Group {group!r} has members on the standby. Stop them."
