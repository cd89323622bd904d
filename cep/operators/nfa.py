"""Compiles a pattern into a nondeterministic finite automaton (NFA).

A partial match waits in a state. As in Flink CEP, there are three kinds of edges. A take edge adds the event to the
match, an ignore edge skips the event, and a proceed edge moves on without consuming it, where a step is optional or has
taken enough events. A partial match ends if it can neither take nor ignore an event.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ..errors import PlanError
from ..model.patterns import Condition, Contiguity, Pattern, Step

STATES_MAX: Final = 10_000


@dataclass(frozen=True, slots=True)
class Guard:
    """An edge's predicate over the bit mask of conditions that an event satisfies.

    `bits` are the bits that it reads.
    """

    bits: int
    holds: Callable[[int], bool]

    def __and__(self, other: Guard) -> Guard:
        one, two = self.holds, other.holds
        return Guard(self.bits | other.bits, lambda mask: one(mask) and two(mask))

    def __invert__(self) -> Guard:
        holds = self.holds
        return Guard(self.bits, lambda mask: not holds(mask))


ALWAYS = Guard(0, lambda _: True)
NEVER = ~ALWAYS


class StepCondition(NamedTuple):
    """A step's condition, optionally restricted to the events of one topic."""

    step: str
    condition: Condition | None
    topic: str | None


class Take(NamedTuple):
    """The effect of adding an event to `step`: the match then waits in each of `states`, and may be complete.

    If `gap_ms` is set, this applies only when less than that time has passed since the match's previous event.
    """

    step: str
    states: tuple[int, ...]
    is_complete: bool
    gap_ms: int | None = None


class Transitions(NamedTuple):
    """The effect of one event on a partial match. `ignored` has the states in which it waits without the event."""

    taken: tuple[Take, ...]
    ignored: tuple[int, ...]
    is_complete: bool


@dataclass(slots=True, eq=False)
class NfaState:
    """An NFA state. A match in a state with `is_pending` completes when its time limit expires."""

    step: str
    number: int
    gap_ms: int | None = None
    is_final: bool = False
    is_stop: bool = False
    is_pending: bool = False
    takes: list[tuple[Guard, NfaState]] = field(default_factory=list["tuple[Guard, NfaState]"])
    ignores: list[tuple[Guard, NfaState]] = field(default_factory=list["tuple[Guard, NfaState]"])
    proceeds: list[tuple[Guard, NfaState]] = field(default_factory=list["tuple[Guard, NfaState]"])

    def copy_edges(self, other: NfaState, only: Guard) -> None:
        """Copy the edges of another state, adding the guard `only` to each."""
        both = ((self.takes, other.takes), (self.ignores, other.ignores), (self.proceeds, other.proceeds))
        for own, edges in both:
            own += [(guard & only, self if state is other else state) for guard, state in edges]


class Automaton:
    """The NFA of a pattern. Each entry of `conditions` corresponds to one bit of a condition mask."""

    def __init__(self, pattern: Pattern) -> None:
        self.conditions: list[StepCondition] = []
        self.states: list[NfaState] = []
        self._deferred_copies: list[tuple[NfaState, NfaState, Guard]] = []
        self._end = self.new_state("", is_final=True)
        self.stop = self.new_state("", is_stop=True)
        self.start = _SequenceBuilder(self, pattern.steps, self._build_end).build_entry(0).number
        for state, other, only in self._deferred_copies:
            state.copy_edges(other, only)

    def new_state(
        self,
        step: str,
        *,
        gap_ms: int | None = None,
        is_final: bool = False,
        is_stop: bool = False,
        is_pending: bool = False,
    ) -> NfaState:
        if len(self.states) == STATES_MAX:
            raise PlanError(f"The pattern needs more than {STATES_MAX} states. Use smaller numbers in times().")
        state = NfaState(step, len(self.states), gap_ms, is_final, is_stop, is_pending)
        self.states.append(state)
        return state

    def make_step_guard(self, step: Step) -> Guard:
        return self._make_guard(StepCondition(step.name, step.condition, step.topic))

    def make_until_guard(self, step: Step) -> Guard:
        return NEVER if step.until is None else self._make_guard(StepCondition(step.name, step.until, None))

    def _make_guard(self, condition: StepCondition) -> Guard:
        if condition.condition is None and condition.topic is None:
            return ALWAYS
        same = (n for n, one in enumerate(self.conditions) if one[1] is condition[1] and one[2] == condition[2])
        index = next(same, len(self.conditions))
        if index == len(self.conditions):
            self.conditions.append(condition)
        bit = 1 << index
        return Guard(bit, lambda mask: bool(mask & bit))

    def copy_with_guard(self, other: NfaState, only: Guard) -> NfaState:
        """Return a copy of the state `other` in which every edge also requires the guard `only`."""
        if other.is_final:
            return other
        state = self.new_state(other.step, gap_ms=other.gap_ms, is_pending=other.is_pending)
        self._deferred_copies.append((state, other, only))
        return state

    def compute_transitions(self, number: int, mask: int) -> Transitions:
        takes, keeps, is_stopped = dict[tuple[str, int | None], dict[int, NfaState]](), dict[int, NfaState](), False
        for state in self._follow_proceeds(self.states[number], mask):
            is_stopped |= state.is_stop
            for guard, to in state.takes:
                if guard.holds(mask):
                    takes.setdefault((state.step, state.gap_ms), {})[to.number] = to
            keeps |= {to.number: to for guard, to in state.ignores if guard.holds(mask)}
        return Transitions(
            tuple(
                self._take(step, gap_ms, [*found.values()], mask, is_stopped) for (step, gap_ms), found in takes.items()
            ),
            () if is_stopped else _list_non_final(keeps.values()),
            any(state.is_final for state in keeps.values()),
        )

    @property
    def waiting_states(self) -> set[int]:
        """The numbers of the states in which a partial match can wait."""
        found = {to for state in self.states for _, to in [*state.takes, *state.ignores]}
        return {state.number for state in found if not state.is_final and not state.is_stop}

    def find_relevant_bits(self, number: int) -> int:
        """Return the mask of all conditions that can affect a partial match waiting in the given state."""
        bits, seen, stack = 0, {number}, [(self.states[number], True)]
        while stack:
            state, is_first = stack.pop()
            for guard, to in [
                *state.proceeds,
                *(state.takes if is_first else ()),
                *(state.ignores if is_first else ()),
            ]:
                bits |= guard.bits
                if to.number not in seen:
                    seen.add(to.number)
                    stack.append((to, is_first and (guard, to) in state.proceeds))
        return bits

    def _take(self, step: str, gap_ms: int | None, states: Sequence[NfaState], mask: int, is_stopped: bool) -> Take:
        reached = [one for state in states for one in self._follow_proceeds(state, mask)]
        # A match that has taken enough events enters its pending states now, because no further event may arrive.
        waiting = dict.fromkeys([*states, *(one for one in reached if one.is_pending)])
        return Take(step, () if is_stopped else _list_non_final(waiting), any(one.is_final for one in reached), gap_ms)

    def _follow_proceeds(self, state: NfaState, mask: int) -> Iterator[NfaState]:
        """Yield the state and all states reachable from it over proceed edges whose guards accept the mask."""
        seen, stack = {state.number}, [state]
        while stack:
            state = stack.pop()
            yield state
            for guard, to in state.proceeds:
                if to.number not in seen and guard.holds(mask):
                    seen.add(to.number)
                    stack.append(to)

    def _build_end(self, negations: Sequence[Guard], gap_ms: int | None) -> NfaState:
        if not negations:
            return self._end
        state = self.new_state("", is_pending=True, gap_ms=gap_ms)
        state.ignores.append((_negate_all(negations), state))
        return state


class _SequenceBuilder:
    """Builds the NFA states for a sequence of steps, which is a whole pattern or a group within one.

    `exits` are the proceed edges that skip the group, and `contiguity` applies to its first event. `end` is the group's
    `until` condition: the group takes no event that satisfies it.
    """

    def __init__(
        self,
        automaton: Automaton,
        steps: Sequence[Step],
        after: Callable[[Sequence[Guard], int | None], NfaState],
        *,
        contiguity: Contiguity = Contiguity.NEXT,
        exits: Sequence[tuple[Guard, NfaState]] = (),
        end: Guard = NEVER,
    ) -> None:
        self._automaton = automaton
        self._steps = steps
        self._after = after
        self._contiguity = contiguity
        self._exits = exits
        self._open = ~end

    def build_entry(self, index: int, negations: Sequence[Guard] = (), gap_ms: int | None = None) -> NfaState:
        """Build the state that waits for the step at `index`.

        An earlier event that matches `negations` ends the match.
        """
        if index == len(self._steps):
            # A negation before an optional step does not apply to a match that omits the step.
            return self._after(negations if self._steps[-1].how is Contiguity.NOT_FOLLOWED_BY else (), gap_ms)
        step = self._steps[index]
        if step.how is Contiguity.NOT_FOLLOWED_BY:
            return self.build_entry(index + 1, [*negations, self._automaton.make_step_guard(step)], step.gap_ms)
        if step.how is Contiguity.NOT_NEXT:
            return self._build_not_next(index)
        return self._build_group(index, negations) if step.steps else self._build_step(index, negations)

    def _build_not_next(self, index: int) -> NfaState:
        step_guard = self._automaton.make_step_guard(self._steps[index])
        state, following = self._automaton.new_state(""), self.build_entry(index + 1)
        (state.ignores if following.is_final else state.proceeds).append((~step_guard, following))
        state.proceeds.append((step_guard, self._automaton.stop))
        return state

    def _build_step(self, index: int, negations: Sequence[Guard]) -> NfaState:
        step = self._steps[index]
        step_guard = self._automaton.make_step_guard(step)
        until = self._automaton.make_until_guard(step)
        take = step_guard & ~until & self._open
        following = self.build_entry(index + 1)
        exits = [(self._open, following)]
        if step.is_greedy and step.most != step.least:
            plain, following = following, self._automaton.copy_with_guard(following, ~step_guard)
            exits = [(self._open & until, plain), (self._open & ~until, following)]
        between = self._make_ignore_guard(step.between, step_guard, until)
        forbidden = self._find_negations_after(index)
        if step.most is None:
            state = self._build_waiting_state(step, take, None, between, exits, forbidden)
        else:
            state = following
            for _ in range(step.most - step.least):
                state = self._build_waiting_state(step, take, state, between, exits, forbidden)
        for _ in range(step.least - 1):
            state = self._build_waiting_state(step, take, state, between, (), forbidden)
        skipped = list[tuple[Guard, NfaState]]()
        if step.is_optional:
            skipped = (
                [(guard, self.build_entry(index + 1, negations)) for guard, _ in exits[:1]] if negations else exits
            )
        if not index:
            skipped += self._exits
        contiguity = step.how if index else self._contiguity
        return self._build_waiting_state(
            step, take, state, self._make_ignore_guard(contiguity, step_guard), skipped, negations
        )

    def _build_group(self, index: int, negations: Sequence[Guard]) -> NfaState:
        step = self._steps[index]
        following = self.build_entry(index + 1)
        end = self._automaton.make_until_guard(step)
        exits = [(~end, following)]

        def build_iteration(
            after: NfaState, contiguity: Contiguity, exits: Sequence[tuple[Guard, NfaState]], negations: Sequence[Guard]
        ) -> NfaState:
            chain = _SequenceBuilder(
                self._automaton, step.steps, lambda _, __: after, contiguity=contiguity, exits=exits, end=end
            )
            return chain.build_entry(0, negations)

        state = following
        if step.most is None:
            state = self._automaton.new_state("")
            state.proceeds.append((~end, build_iteration(state, step.between, exits, ())))
        else:
            for _ in range(step.most - step.least):
                state = build_iteration(state, step.between, exits, ())
        for _ in range(step.least - 1):
            state = build_iteration(state, step.between, (), ())
        skipped = [] if index else [*self._exits]
        if step.is_optional:
            # A match that omits the group must still satisfy the negations before it.
            skipped.insert(0, (~end, self.build_entry(index + 1, negations) if negations else following))
        return build_iteration(state, step.how if index else self._contiguity, skipped, negations)

    def _build_waiting_state(
        self,
        step: Step,
        take: Guard,
        to: NfaState | None,
        ignored: Guard | None,
        exits: Sequence[tuple[Guard, NfaState]],
        negations: Sequence[Guard],
    ) -> NfaState:
        """Build a state that waits for an event of `step` and then moves to `to`, or loops if `to` is None.

        After ignoring an event, a match can no longer follow the proceed edges in `exits`.
        """
        state = self._automaton.new_state(step.name, gap_ms=step.gap_ms)
        to = state if to is None else to
        state.takes.append((take, to))
        state.proceeds += [*exits, *((guard, self._automaton.stop) for guard in negations)]
        if ignored is not None:
            stays = state
            if exits:
                stays = self._automaton.new_state(step.name, gap_ms=step.gap_ms)
                stays.takes.append((take, to))
                stays.proceeds += [(guard, self._automaton.stop) for guard in negations]
                stays.ignores.append((ignored, stays))
            state.ignores.append((ignored, stays))
        return state

    def _make_ignore_guard(self, contiguity: Contiguity, step_guard: Guard, until: Guard = NEVER) -> Guard | None:
        if contiguity is Contiguity.NEXT:
            return None
        ignored = self._open & ~until
        return ignored if contiguity is Contiguity.FOLLOWED_BY_ANY else ignored & ~step_guard

    def _find_negations_after(self, index: int) -> list[Guard]:
        """Return the guards of the `not_followed_by` steps that directly follow the step at `index`."""
        negations = list[Guard]()
        for step in self._steps[index + 1 :]:
            if step.how is not Contiguity.NOT_FOLLOWED_BY:
                break
            negations.append(self._automaton.make_step_guard(step))
        return negations


def _list_non_final(states: Iterable[NfaState]) -> tuple[int, ...]:
    return tuple(state.number for state in states if not state.is_final)


def _negate_all(guards: Sequence[Guard]) -> Guard:
    guard = ~guards[0]
    for one in guards[1:]:
        guard &= ~one
    return guard
