"""The state that the two halves of a round's write share: the catalog's, and that of the data."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from ..api.mirrors import MirrorLoad, MirrorResult
from ..api.standby_roles import Writer
from ..api.standbys import TopicProblem, WriteRequest
from ..cluster.standby_commands import check_writer
from ..errors import InvalidConfigError, InvalidRequestError, ShardingError
from .context import StandbyNode, gather_outcomes
from .copy_rules import make_divergence
from .local_state import LocalReader, LocalState
from .memos import CopyMemo
from .messages import TopicRound
from .record_reads import RecordReader
from .tick_copies import TickCopier
from .topic_copies import TopicCopier

# A call loads a limited number of batches, and the next one continues.
LOAD_ATTEMPTS_MAX: Final = 8


@dataclass(frozen=True)
class Copiers:
    node: StandbyNode
    local: LocalReader
    topics: TopicCopier
    records: RecordReader
    ticks: TickCopier


@dataclass
class TopicOutcomes:
    """What a round has done with the topics, by name. `whole` have reached the cut, and `memos` is by copy id.

    The `omitted` topics were not in the round. `unfinished` ones may have work left for the next, although they are
    whole. `skips` reports expired records, and `local_settings` is that of the memo.
    """

    memos: dict[bytes, CopyMemo]
    local_settings: dict[str, dict[str, str]]
    omitted: set[str] = field(default_factory=set[str])
    unfinished: set[str] = field(default_factory=set[str])
    skips: dict[str, str] = field(default_factory=dict[str, str])
    problems: dict[str, TopicProblem] = field(default_factory=dict[str, TopicProblem])
    delays: dict[str, str] = field(default_factory=dict[str, str])
    notices: list[str] = field(default_factory=list[str])
    whole: set[str] = field(default_factory=set[str])
    offset_count: int = 0
    is_behind: bool = False

    def is_stopped(self, name: str) -> bool:
        return name in self.problems or name in self.delays

    def get_memo(self, copy_id: bytes) -> CopyMemo:
        return self.memos.get(copy_id, CopyMemo())


class TopicsStage:
    """A half of a round's write. A failure stops only its topic, and the views that read it."""

    def __init__(self, copiers: Copiers, request: WriteRequest, local: LocalState, outcomes: TopicOutcomes) -> None:
        self._copiers = copiers
        self._node = copiers.node
        self._catalog = copiers.node.shard_access.catalog
        self._request = request
        self._writer: Writer = request.writer
        self._local = local
        self._outcomes = outcomes

    def _fail(self, name: str, error: ShardingError) -> None:
        check_writer(self._catalog, self._writer)
        if isinstance(error, InvalidConfigError | InvalidRequestError):
            self._outcomes.problems.setdefault(name, make_divergence(name, str(error)))
        else:
            self._outcomes.delays.setdefault(name, str(error) or type(error).__name__)

    async def _for_each(self, sources: Sequence[TopicRound], write: Callable[[TopicRound], Awaitable[None]]) -> None:
        for source, outcome in zip(sources, await gather_outcomes(map(write, sources)), strict=True):
            if outcome is not None:
                self._fail(source.record.name, outcome)

    async def _load(self, loads: Sequence[MirrorLoad]) -> list[MirrorResult]:
        results = [MirrorResult()] * len(loads)
        waiting = [*range(len(loads))]
        for _ in range(LOAD_ATTEMPTS_MAX):
            if not waiting:
                break
            found = await self._node.mirrors.load([loads[row] for row in waiting])
            for row, result in zip(waiting, found.results, strict=True):
                results[row] = result
            waiting = [
                row for row in waiting if not results[row].error and results[row].end_offset < loads[row].end_offset
            ]
        return results
