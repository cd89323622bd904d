"""Decides what each output of a task does at a start, given what the app and its earlier versions have published.

Commits say how far rows were published, because they are exact for each task and need no access to the output topic.
The topic's rows are used only where no commit has the answer.
"""

from collections.abc import Iterator, Mapping, Sequence
from enum import IntEnum
from types import MappingProxyType
from typing import Final, NamedTuple, cast

from msgspec.structs import replace

from ..model.events import NEVER_MS
from ..operators.operator import WindowOperator
from ..operators.tumbling_windows import TumblingWindows
from .commit_metadata import CommitMetadata, Layout, OutputRecord
from .graph import StreamNode
from .layouts import ANY_SINK, Output, has_other_row_ids, hash_shape, match_records, read_layout

AGENT_SINK: Final = "channel"
REMOVED_MAX: Final = 32


class Action(IntEnum):
    """What an output does. If the tasks of a merge differ, the highest one is reported."""

    CONTINUE = 0
    COMPUTE = 1
    """It is new, and is computed from the retained events."""
    OVERLAP = 2
    """The same, although its topic has rows of another app in that range."""
    FOLLOW = 3
    """It continues after the last row of an earlier definition or version."""
    WAIT = 4
    """Another version still publishes to its topic."""
    CONFLICT = 5
    UNKNOWN_END = 6
    """An earlier version may have published to its topic, but neither its commits nor the rows are visible."""


class TopicRows(NamedTuple):
    """What is known about the rows in an output topic. The defaults assume the worst.

    - `last_ms`: the time of its last row, NEVER_MS if it retains none, or None if it cannot be read.
    - `publishers`: the groups of other apps and merges that publish to it.
    - `is_begun`: another merge of this app and version found it empty.
    - `progress`: on another broker, the last row's time by the name of the group that commits it with the rows. The
      name starts with that of the task, except that the app's own group is left out.
    """

    has_records: bool = True
    last_ms: int | None = None
    publishers: Sequence[str] = ()
    is_begun: bool = False
    progress: Mapping[str, int] = MappingProxyType({})


class EarlierGroup(NamedTuple):
    """The group of another version of the app, or of topics that it no longer merges.

    `by_task` has its commits if its tasks correspond to this merge's. Otherwise all `commits` apply to each task.
    """

    name: str
    is_active: bool
    commits: Sequence[CommitMetadata]
    by_task: Mapping[int, CommitMetadata] | None = None


class AppHistory(NamedTuple):
    """What the brokers know about a merge: its commits by task, earlier groups, and new outputs' topics by sink.

    `has_hidden_versions` means that the app's version is above 1, but that no group of another version is visible.
    """

    commits: Mapping[int, CommitMetadata]
    earlier: Sequence[EarlierGroup]
    topics: Mapping[str, TopicRows]
    has_hidden_versions: bool = False


class OutputPlan(NamedTuple):
    """What an output does, and its progress. If `is_resumed`, it keeps the state of the record's operators.

    `group` is the other group that has published to its sink, and `published_ms` the end of the earlier rows.
    `is_unlisted` means that the app's own commit does not list its outputs, so this one may be unchanged.
    `has_later_rows` means that it follows earlier rows, but that its topic has rows after those.
    """

    node: StreamNode
    record: OutputRecord
    action: Action
    is_resumed: bool
    group: str = ""
    published_ms: int | None = None
    is_unlisted: bool = False
    has_later_rows: bool = False

    def start_at(self, since_ms: int) -> "OutputPlan":
        """Return the plan with no rows before this time."""
        if since_ms <= self.record.emitted + 1:
            return self
        return self._replace(record=replace(self.record, since=since_ms, emitted=since_ms - 1))


class TaskPlan(NamedTuple):
    """The plans of a task's outputs, and those just `removed`. `layout` is the next commit's, except for `outputs`."""

    outputs: Sequence[OutputPlan]
    committed: Layout
    layout: Layout
    removed: Sequence[OutputRecord]
    is_first: bool

    @property
    def is_changed(self) -> bool:
        return bool(self.removed) or any(one.action is not Action.CONTINUE for one in self.outputs)


class _Claim(NamedTuple):
    """A record of rows that were published to a sink. `group` is empty for the app's own group."""

    record: OutputRecord
    group: str = ""
    is_active: bool = False
    task: int | None = None

    def catch_up(self, progress: Mapping[str, int]) -> "_Claim":
        """Add the rows that another broker has committed, if a worker was killed before the app's own commit."""
        prefix = f"{self.group}/" if self.task is None else f"{self.group}/{self.task}/"
        last_ms = max((at_ms for name, at_ms in progress.items() if name.startswith(prefix)), default=NEVER_MS)
        if last_ms <= self.record.emitted:
            return self
        return self._replace(record=replace(self.record, emitted=last_ms, last=last_ms))

    @property
    def has_taken_over(self) -> bool:
        return self.record.followed is not None or bool(self.record.had_rows and self.record.last is not None)

    @property
    def published_ms(self) -> int:
        return self.record.emitted if self.record.last is None else self.record.last


class ChangePlanner:
    """Plans the start of a merge's tasks. `since_ms` is its `start=`, and `may_follow` its `on_change="continue"`."""

    def __init__(
        self, outputs: Sequence[Output], history: AppHistory, key: str | None, since_ms: int, *, may_follow: bool
    ) -> None:
        self._outputs = outputs
        self._shapes = [hash_shape(node) for node, _ in outputs]
        self._history = history
        self._key = key
        self._since_ms = since_ms
        self._may_follow = may_follow

    def plan(self, number: int, last: CommitMetadata | None) -> TaskPlan:
        """Plan the start of a task whose last commit is `last`."""
        layout = Layout(key=self._key) if last is None else read_layout(last, self._outputs, self._key)
        matches = match_records(self._outputs, layout)
        gone = [one for index, one in enumerate(layout.outputs) if index not in matches]
        others = list(self._iter_claims(number))
        plans, replaced = list[OutputPlan](), set[OutputRecord]()
        for (node, sink), shape, index in zip(self._outputs, self._shapes, matches, strict=True):
            claims = [one for one in others if sink != AGENT_SINK and self._is_about(one.record, sink, shape)]
            if index is not None:
                plans.append(self._plan_resumed(node, layout.outputs[index], layout, claims))
                continue
            # Agents have no names, so one that was removed earlier counts only if it returns unchanged.
            earlier = [one for one in layout.removed if sink != AGENT_SINK or one.shape == shape]
            own = [one for one in (*earlier, *gone) if self._is_about(one, sink, shape)]
            replaced.update(own)
            since_ms = self._since_ms
            record = OutputRecord(sink, shape, since=since_ms, emitted=max(NEVER_MS, since_ms - 1))
            claims += [_Claim(one, task=number if self._key else None) for one in own]
            if self._count_outputs(sink) == 1:
                claims = [one.catch_up(self._history.topics.get(sink, TopicRows()).progress) for one in claims]
            plans.append(self._plan_new(node, record, layout, claims))
        removed = [replace(one, operators=()) for one in gone if one not in replaced]
        kept = [one for one in (*layout.removed, *removed) if one not in replaced and one.sink != ANY_SINK]
        plan = TaskPlan(plans, layout, replace(layout, removed=kept[-REMOVED_MAX:]), removed, last is None)
        if not plan.is_changed:
            return plan
        generation = max(one.generation for one in (layout, *self._iter_task_layouts())) + 1
        return plan._replace(layout=replace(plan.layout, generation=generation))

    def _plan_resumed(self, node: StreamNode, record: OutputRecord, layout: Layout, claims: list[_Claim]) -> OutputPlan:
        """Plan an unchanged output. Another version may have published to its topic since, if one was rolled back."""
        if node.includes_late != record.includes_late or (node.is_final and has_other_row_ids(node, record, layout)):
            record = replace(record, since=max(record.since, record.emitted + 1))  # `verify` compares rows by id.
        if record.followed is None:  # Earlier releases let versions publish side by side.
            claims = [one for one in claims if one.has_taken_over]
        return self._settle(OutputPlan(node, record, Action.CONTINUE, True), claims, self._may_follow)

    def _plan_new(self, node: StreamNode, record: OutputRecord, layout: Layout, claims: list[_Claim]) -> OutputPlan:
        topic = self._history.topics.get(record.sink, TopicRows())
        if not (layout.outputs or claims) and self._is_released(record):
            return OutputPlan(node, record, Action.COMPUTE, False)
        # Another task may have started this output already. Its rows are then no evidence, but what it found is.
        ahead = [
            one for other in self._iter_task_layouts() if other.generation > layout.generation for one in other.outputs
        ]
        leader = next(
            (one for one in ahead if (one.sink, one.shape) == (record.sink, record.shape) and one.had_rows is not None),
            None,
        )
        had_rows = topic.has_records if leader is None else bool(leader.had_rows)
        plan = OutputPlan(node, replace(record, had_rows=had_rows), Action.COMPUTE, False)
        plan = plan._replace(is_unlisted=any(one.sink == ANY_SINK for one in layout.outputs))
        if topic.is_begun or not had_rows:
            claims = [one for one in claims if one.record.sink != ANY_SINK]
        if not had_rows:
            return _take_over(plan, claims)
        for one in claims:
            if not one.group and one.record.shape == record.shape:  # It was removed, and has returned unchanged.
                plan = plan._replace(record=replace(one.record, had_rows=True), action=Action.FOLLOW)
        is_unexplained = not (claims or topic.is_begun or record.sink == AGENT_SINK) and all(
            one.sink != record.sink for one in layout.outputs
        )
        if not is_unexplained:
            plan = self._settle(plan, claims, self._may_follow or leader is not None)
            is_alone = leader is None and not topic.publishers and self._count_outputs(record.sink) == 1
            return plan._replace(has_later_rows=is_alone and (topic.last_ms or NEVER_MS) > plan.record.emitted)
        is_hidden = self._history.has_hidden_versions and not (layout.outputs or topic.publishers)
        if leader is not None:
            return plan.start_at(leader.since)._replace(action=Action.FOLLOW) if is_hidden else plan
        if topic.last_ms is not None and is_hidden:
            hidden = OutputRecord(ANY_SINK, "", emitted=topic.last_ms, last=topic.last_ms)
            return self._settle(plan, [_Claim(hidden)], self._may_follow)
        if topic.last_ms is None and is_hidden and record.since == NEVER_MS:
            return plan._replace(action=Action.UNKNOWN_END)
        has_overlap = topic.last_ms is None or topic.last_ms > record.emitted
        return plan._replace(action=Action.OVERLAP, published_ms=topic.last_ms) if has_overlap else plan

    def _settle(self, plan: OutputPlan, claims: Sequence[_Claim], may_follow: bool) -> OutputPlan:
        """Apply the claims on an output's sink: follow the rows that reach into its range, or report the conflict."""
        record = plan.record
        known_ms = record.followed if plan.is_resumed and record.followed is not None else NEVER_MS
        if overlaps := [
            self._refine(one, record) for one in claims if one.published_ms > max(record.emitted, known_ms)
        ]:
            latest = max(overlaps, key=lambda one: one.published_ms)
            plan = plan._replace(group=latest.group, published_ms=latest.published_ms)
            if not may_follow:
                return plan._replace(action=Action.CONFLICT)
            plan = plan._replace(action=Action.FOLLOW, record=replace(record, last=latest.record.last, had_rows=True))
            plan = plan.start_at(max(_find_next_ms(plan.node, record.shape, one.record) for one in overlaps))
        return _take_over(plan, claims)

    def _is_released(self, record: OutputRecord) -> bool:
        """Return whether an earlier release runs this output in another task, which explains its topic's rows."""
        layouts = (read_layout(one, self._outputs, self._key) for one in self._history.commits.values())
        return any(
            (one.sink, one.shape, one.had_rows) == (record.sink, record.shape, None)
            for layout in layouts
            for one in layout.outputs
        )

    def _refine(self, claim: _Claim, record: OutputRecord) -> _Claim:
        """Take the time of the last row from the topic if the commit lacks it, and if nothing else publishes there."""
        topic = self._history.topics.get(record.sink, TopicRows())
        is_shared = bool(topic.publishers) or self._count_outputs(record.sink) > 1
        if claim.record.last is not None or topic.last_ms is None or is_shared:
            return claim
        is_its_row = NEVER_MS < topic.last_ms <= claim.record.emitted
        return claim._replace(record=replace(claim.record, last=topic.last_ms)) if is_its_row else claim

    def _count_outputs(self, sink: str) -> int:
        return sum(one == sink for _, one in self._outputs)

    def _is_about(self, record: OutputRecord, sink: str, shape: str) -> bool:
        """Return whether a record may describe an earlier form of this output, rather than another current output."""
        if record.sink != sink or record.shape == shape:
            return record.sink in {sink, ANY_SINK}
        return not any(
            (other, other_shape) == (sink, record.shape)
            for (_, other), other_shape in zip(self._outputs, self._shapes, strict=True)
        )

    def _iter_claims(self, number: int) -> Iterator[_Claim]:
        for group in self._history.earlier:
            states = group.commits if group.by_task is None else filter(None, [group.by_task.get(number)])
            task = None if group.by_task is None else number
            for layout in (read_layout(one, self._outputs, self._key) for one in states):
                yield from (_Claim(one, group.name, group.is_active, task) for one in layout.outputs)
                yield from (_Claim(one, group.name, task=task) for one in layout.removed)

    def _iter_task_layouts(self) -> Iterator[Layout]:
        for commit in self._history.commits.values():
            if commit.layout is not None:
                yield read_layout(commit, self._outputs, self._key)


def _take_over(plan: OutputPlan, claims: Sequence[_Claim]) -> OutputPlan:
    """Wait for the other versions that still publish to an output's sink, or else record how far they got."""
    if running := next((one for one in claims if one.is_active), None):
        return plan._replace(action=Action.WAIT, group=running.group)
    ends_ms = [one.published_ms for one in claims if one.group]
    return plan._replace(record=replace(plan.record, followed=max(ends_ms, default=plan.record.followed)))


def _find_next_ms(output: StreamNode, shape: str, earlier: OutputRecord) -> int:
    """Return the time from which an output's rows follow those of an earlier record."""
    if earlier.shape == shape or earlier.last is None:
        return earlier.emitted + 1
    node = output
    while node.make is not None and not isinstance(node.make(), WindowOperator):
        node = node.inputs[0]
    if node.make is None or not isinstance(node.make(), TumblingWindows):
        return earlier.last + 1
    # A window that began before the last row would count some events a second time.
    size_ms, origin_ms = cast("Sequence[int]", node.settings[1:3])
    return earlier.last + 1 + (origin_ms - earlier.last - 1) % size_ms
