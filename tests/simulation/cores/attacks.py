"""Scripted Raft scenarios ("attacks"), each of which breaks an implementation that lacks one safeguard.

Each takes an engine and raises AssertionError if it succeeds: a `ViolationError`, or one of the engine's own
assertions.
"""

from raft.core.messages import AppendRequest, Heartbeat, TimeoutNow
from raft.interfaces import Index, Term
from tests.simulation.cores.by_hand import ManualGroup
from tests.simulation.cores.engines import Engine


def start_group(engine: Engine, count: int = 3, spare: int = 0) -> ManualGroup:
    group = ManualGroup(engine, count, spare)
    group.settle(600)
    assert group.members[1].leads, "node 1 should have won the first election"
    group.propose(group.members[1])
    group.settle(200)
    assert group.checker.last_acknowledged > 0
    return group


def leader_crashes_before_write(engine: Engine) -> None:
    """An entry is durable on one follower of three members, and the leader crashes before its own write."""
    group = start_group(engine)
    group.partition((1, 2))
    group.propose(group.members[1])
    group.deliver_all(1, 2)
    group.write(2)
    group.deliver_all(2, 1)
    group.crash(1)
    group.partition((1, 3))
    group.start(1)
    group.settle(3_000)


def follower_crashes_before_write(engine: Engine) -> None:
    """A follower receives an entry and crashes before writing it, so it must not have acknowledged it."""
    group = start_group(engine)
    group.partition((1, 2))
    group.propose(group.members[1])
    group.write(1)
    group.deliver_all(1, 2, 1)
    group.crash(2)
    group.partition((2, 3))
    group.start(2)
    group.settle(3_000)


def acknowledgement_of_an_old_term(engine: Engine) -> None:
    """An acknowledgement of entries that were later truncated arrives when the same node is leader again."""
    group = start_group(engine, 5)
    group.partition((1, 2), (3, 4, 5))
    group.propose(group.members[1], 30)
    group.write(1)
    group.deliver_all(1, 2)
    group.write(2)
    late = list(group.links[2, 1])
    group.partition((3, 4, 5))
    group.settle(1_500)  # Nodes 3, 4 and 5 elect a leader.
    group.partition((1, 2, 3, 4, 5))
    group.settle(1_500)  # Nodes 1 and 2 follow that leader.
    leader = group.leader
    if leader.node_id != 1:
        assert leader.core is not None
        leader.core.transfer(group.members[1].node_id, group.now_ms)
        group.drive(leader)
        group.settle(600)
    one = group.members[1]
    assert one.leads
    assert one.core is not None
    other = next(number for number in (3, 4, 5) if number != leader.node_id)
    group.partition((1, other))
    while one.core.last_index < 34:
        group.propose(one)
    group.write(1)
    group.deliver_all(1, other)
    group.write(other)
    group.deliver_all(other, 1)
    group.write(1)
    for message in late:
        group.step(2, 1, message)
    group.crash(1)
    group.crash(other)
    group.partition((2, 3, 4, 5))
    group.settle(3_000)


def unnoticed_restart(engine: Engine) -> None:
    """A follower restarts and forgets the commit index, while its leader assumes that it still knows it."""
    group = start_group(engine)
    two = group.members[2]
    two.crash()
    two.start(group.now_ms)
    group.drive(two)
    group.settle(1_000)
    assert two.applied == group.members[1].applied, group.describe()


def commit_index_beyond_matched_entries(engine: Engine) -> None:
    """A follower must not commit entries beyond the end of a request, which may be those of another leader."""
    group = start_group(engine)
    one = group.members[1].core
    assert one is not None
    group.partition((2, 3))
    group.propose(group.members[1], 10)
    group.write(1)
    group.settle(2_000)
    leader = group.leader
    assert leader.core is not None
    group.propose(leader, 10)
    group.settle(300)
    agreed = one.committed
    assert agreed < one.last_index <= leader.core.committed
    term, before = leader.core.term, leader.log.term(agreed)
    group.step(leader.node_id, 1, AppendRequest(term, agreed, before, leader.core.committed, 0, ()))
    assert one.committed == agreed


def long_conflicting_tail(engine: Engine) -> None:
    """Two logs with long conflicting tails must be reconciled term by term, since entry by entry is too slow."""
    group = start_group(engine)
    group.partition((2, 3))
    group.propose(group.members[1], 1_000)
    group.write(1)
    group.settle(2_000)
    group.propose(group.leader, 1_000)
    group.settle(2_000)
    group.partition((1, 2, 3))
    group.settle(1_000)
    assert group.members[1].applied == group.leader.applied, group.describe()


def _start_two_candidates(group: ManualGroup, one: int, other: int) -> None:
    """Send TimeoutNow from the leader, node 1, to two nodes, so that both campaign in one term without pre-vote."""
    core = group.members[1].core
    assert core is not None
    term = Term(core.term)
    for number in (one, other):
        group.step(1, number, TimeoutNow(term))
        group.write(number)


def isolated_transfer_target(engine: Engine) -> None:
    """An isolated transfer target may skip pre-vote for one term only, and must not keep raising its term."""
    group = start_group(engine)
    one, two = group.members[1].core, group.members[2].core
    assert one is not None
    assert two is not None
    group.step(1, 2, TimeoutNow(one.term))
    group.partition((1, 3))
    group.settle(3_000)
    assert two.term == one.term + 1, group.describe()


def duplicated_vote(engine: Engine) -> None:
    """A duplicated vote must not turn two of five members into a majority."""
    group = start_group(engine, 5)
    _start_two_candidates(group, 2, 4)
    group.partition((2, 3), (1, 4, 5))
    group.deliver_all(2, 3)
    group.write(3)
    vote = group.links[3, 2][0]
    for _ in range(3):
        group.step(3, 2, vote)
    group.settle(200)
    group.partition((1, 2, 3, 4, 5))
    group.settle(2_000)


def forgotten_vote(engine: Engine) -> None:
    """A member crashes before its vote is durable, and then votes for another candidate in the same term."""
    group = start_group(engine, 5)
    _start_two_candidates(group, 2, 3)
    group.partition((2, 4), (2, 5), (1, 3), (3, 5))
    requests = list(group.links[3, 5])
    group.deliver_all(2, 4)
    group.write(4)
    group.deliver_all(4, 2, 5, 2)  # Node 5 has not written its vote yet.
    group.crash(5)
    group.start(5)
    group.links[3, 5].extend(requests)
    for number in (1, 5):
        group.deliver_all(3, number)
        group.write(number)
        group.deliver_all(number, 3)
    group.partition((1, 2, 3, 4, 5))
    group.settle(2_000)


def read_confirmed_by_old_response(engine: Engine) -> None:
    """A deposed leader must not confirm a read with a response from before its successor's election."""
    group = start_group(engine)
    deposed = group.members[1]
    group.partition((1, 2))
    group.read(deposed)
    group.write(1)
    group.deliver_all(1, 2)
    group.write(2)
    late = list(group.links[2, 1])
    group.suspended.add(1)
    group.partition((2, 3))
    group.settle(2_000)
    group.propose(group.leader)
    group.settle(300)
    group.read(deposed)
    for message in late:
        group.step(2, 1, message)


def removed_initial_members_return(engine: Engine) -> None:
    """Nodes 4 and 5 replace nodes 2 and 3. After a restart, node 1 must not form a quorum with the removed nodes."""
    group = start_group(engine, 3, 2)
    one = group.members[1]
    assert one.core is not None
    one.core.change(group.peers(1, 4, 5))
    group.drive(one)
    group.settle(2_000)
    group.crash(1)
    group.partition((1, 2, 3), (4, 5))
    group.start(1)
    group.settle(3_000)
    for member in group.members.values():
        group.propose(member)
    group.settle(500)
    group.partition((1, 2, 3, 4, 5))
    group.settle(3_000)
    group.checker.check_end(group.leader)


def _elect(group: ManualGroup, number: int, voter: int) -> None:
    """Elect a node with the vote of one other node, unknown to the rest. The leader's no-op is not written yet."""
    group.partition((number, voter))
    group.suspended = set(group.members) - {number}
    group.settle(600)
    group.deliver_all(number, voter, number)  # Pre-vote.
    group.write(number)
    group.deliver_all(number, voter)
    group.write(voter)
    group.deliver_all(voter, number)
    core = group.members[number].core
    assert core is not None
    assert core.has_leadership, group.describe()


def leader_loses_its_no_op(engine: Engine) -> None:
    """A no-op that is durable on one follower, but not on the leader, must not commit earlier entries.

    See figure 8 of the Raft paper.
    """
    group = start_group(engine)
    group.partition(())
    group.propose(group.members[1])
    group.write(1)  # Only node 1 has this entry of term 1.
    _elect(group, 3, 2)
    group.write(3)  # Only node 3 has this entry of term 2.
    group.partition((1, 2))
    group.deliver_all(1, 2, 1)  # Node 1 learns of term 2.
    group.write(1)
    _elect(group, 1, 2)
    for _ in range(3):  # Three rounds: find the matching index, replicate, and commit.
        group.deliver_all(1, 2)
        group.write(2)
        group.deliver_all(2, 1)
    group.crash(1)
    group.partition((1, 3))
    group.suspended.clear()
    group.start(1)
    group.settle(3_000)


def lone_voter_with_a_learner(engine: Engine) -> None:
    """A single voter must send the commit index to its learner, although no other voter needs heartbeats."""
    group = ManualGroup(engine, 1, 1)
    group.settle(300)
    one = group.members[1]
    assert one.core is not None
    one.core.change(group.peers(1), group.peers(2))
    group.drive(one)
    group.settle(1_000)
    for _ in range(2):
        group.propose(one)
        group.settle(20)
    group.settle(1_000)
    assert group.members[2].applied == one.applied, group.describe()


def leader_that_leaves_two_voters(engine: Engine) -> None:
    """A leader of two voters whose removal is only in its own log must campaign again, or no election can succeed."""
    group = start_group(engine, 2)
    one = group.members[1]
    assert one.core is not None
    one.core.change(group.peers(2))
    group.drive(one)
    group.write(1)
    group.partition(())
    group.settle(1_000)
    group.partition((1, 2))
    group.settle(5_000)
    assert group.leader.core is not None


def leader_that_leaves_and_reaches_one_voter(engine: Engine) -> None:
    """A leader that has removed itself and cannot commit that must step down, so that the others can take over."""
    group = start_group(engine)
    group.partition((1, 2), (2, 3))
    one = group.members[1]
    assert one.core is not None
    one.core.change(group.peers(2, 3))
    group.drive(one)
    group.settle(5_000)
    assert group.leader is not one, group.describe()


def commit_index_below_log_start(engine: Engine) -> None:
    """Restarted leaders send the commit index of their checkpoint, below the log start of a damaged follower."""
    group = start_group(engine)
    group.propose(group.members[1], 10)
    group.settle(300)
    group.checker.on_damaged(group.members[2])
    for number, member in group.members.items():
        group.crash(number)
        member.disk.checkpoint = 8 if number == 2 else 1
    disk = group.members[2].disk
    disk.log.release(8)
    disk.is_base_logged = disk.is_damaged = True
    for number in group.members:
        group.start(number)
    group.settle(3_000)
    assert not disk.is_damaged, group.describe()


def installed_log_extends_past_checkpoint(engine: Engine) -> None:
    """A member that installs a log applies the entries after its checkpoint without waiting for a new commit."""
    group = start_group(engine)
    group.partition((1, 2))
    group.propose(group.members[1], 10)
    group.settle(300)
    for number in (1, 2):
        group.members[number].disk.checkpoint = 8
        group.members[number].release(8)
    group.partition((1, 2, 3))
    group.settle(600)
    lagging, fetched = group.members[3], group.members[3].installing
    assert fetched is not None, group.describe()
    lagging.installing = None
    group.install(lagging, fetched)
    group.settle(600)
    assert lagging.applied == group.members[1].applied, group.describe()


def truncated_configuration(engine: Engine) -> None:
    """A member must return to the previous configuration when a new leader truncates its uncommitted change."""
    group = start_group(engine)
    one = group.members[1]
    assert one.core is not None
    group.partition((2, 3))
    one.core.change(group.peers(1, 2))
    group.drive(one)
    group.settle(2_000)
    group.partition((1, 2, 3))
    group.settle(1_000)
    assert one.configuration == group.leader.configuration, group.describe()


def damaged_voter(engine: Engine) -> None:
    """A member that has lost a committed entry must not elect the member that never had it."""
    group = start_group(engine)
    group.partition((1, 2))
    group.propose(group.members[1])
    group.settle(200)
    two = group.members[2]
    group.checker.on_damaged(two)
    group.crash(2)
    two.disk.lose(two.disk.log.last_index - 1)
    two.disk.is_damaged = True
    group.partition((2, 3))
    group.start(2)
    group.settle(2_000)
    group.partition((1, 2, 3))
    group.settle(2_000)
    group.checker.check_end(two)


def write_ends_after_truncation(engine: Engine) -> None:
    """An entry is replaced while it is being written, so the end of that write must not acknowledge its successor."""
    group = start_group(engine)
    one = group.members[1]
    group.partition((2, 3))
    group.suspended.add(1)
    group.propose(one)
    group.settle(2_000)
    leader = group.leader
    assert leader.core is not None
    # The write must include the new term, or node 1 could not respond when it ends.
    group.step(leader.node_id, 1, Heartbeat(leader.core.term, Index(0), 0))
    one.writing, one.waiting = one.waiting, []
    common = Index(one.log.last_index - 1)
    request = AppendRequest(
        term=leader.core.term,
        prev_index=common,
        prev_term=leader.log.term(common),
        entries=[leader.log.entry(common + 1)],
        committed=common,
        round=0,
    )
    group.step(leader.node_id, 1, request)
    assert one.log.entry(common + 1).term == leader.core.term, group.describe()
    group.on_written(one)
    group.partition((1, 2, 3))
    group.suspended.clear()
    group.settle(500)
    group.checker.check_end(one)


ATTACKS = (
    leader_loses_its_no_op,
    leader_crashes_before_write,
    follower_crashes_before_write,
    acknowledgement_of_an_old_term,
    unnoticed_restart,
    commit_index_beyond_matched_entries,
    long_conflicting_tail,
    isolated_transfer_target,
    duplicated_vote,
    forgotten_vote,
    read_confirmed_by_old_response,
    removed_initial_members_return,
    lone_voter_with_a_learner,
    leader_that_leaves_two_voters,
    leader_that_leaves_and_reaches_one_voter,
    commit_index_below_log_start,
    installed_log_extends_past_checkpoint,
    truncated_configuration,
    damaged_voter,
    write_ends_after_truncation,
)
