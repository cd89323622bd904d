"""The faults of the Raft core simulator. Each returns whether it had an effect, and all are healed in the end."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from raft.errors import NotLeaderError
from raft.interfaces import NodeId
from tests.simulation.cores.member import Member

if TYPE_CHECKING:
    from tests.simulation.cores.world import World


def crash(world: "World") -> bool:
    member = world.any_leader_or_member()
    if member.core is None:
        return False
    world.crash(member, world.random.choice((20, 100, 700)))
    return True


def crash_of_all(world: "World") -> bool:
    if world.random.random() < 0.7:
        return False
    for member in world.members.values():
        if member.core is not None:
            world.crash(member, world.random.randrange(10, 300))
    return True


def damage(world: "World") -> bool:
    """Make a member lose the end of its durable log, or all of it, and restart knowing that it is damaged."""
    member = world.any_member()
    if not may_corrupt(world, member):
        return False
    world.crash(member, world.random.randrange(20, 400))
    world.checker.on_damaged(member)
    disk = member.disk
    floor, lost = max(disk.checkpoint, disk.log.first_index - 1), world.random.randrange(6)
    disk.lose(floor if lost == 5 else max(floor, disk.log.last_index - lost))
    disk.is_damaged, disk.is_doubtful = True, False
    return True


def corruption(world: "World") -> bool:
    """Corrupt a log tail that may include entries below the durable mark, but no configuration entry."""
    member = world.any_leader_or_member()
    known = max((index for index, _ in member.logged_configurations()), default=0)
    return corrupt_tail(world, member, world.random.randrange(20, 400), intact_to=known)


def may_corrupt(world: "World", member: Member) -> bool:
    """Return whether a disk may be corrupted: no other one is, and every known configuration has three voters."""
    configurations = [one.core.configuration for one in world.members.values() if one.core is not None]
    is_small = any(found is not None and len(found.voters) < 3 for found in configurations)
    is_known = member.core is not None and member.core.configuration is not None
    return is_known and not is_small and not any(other.disk.is_corrupt for other in world.members.values())


def corrupt_tail(world: "World", member: Member, for_ms: int, *, intact_to: int | None = None) -> bool:
    """Crash a member and corrupt durable entries above its durable mark, which it mistakes for a torn write.

    If `intact_to` is given, any entry after that index may be lost instead.
    """
    if not may_corrupt(world, member):
        return False
    world.crash(member, for_ms)
    disk = member.disk
    floor = max(disk.checkpoint, disk.log.first_index - 1, disk.marked if intact_to is None else intact_to)
    if floor < disk.log.last_index:
        world.checker.on_damaged(member)
        disk.lose(world.random.randrange(floor, disk.log.last_index))
        disk.is_doubtful = True
        world.counts["rotten"] += 1
    return True


def lost_majority(world: "World") -> bool:
    """Commit entries on a bare majority, then corrupt them on one of its members and crash the others."""
    leaders = [member for member in world.members.values() if member.leads]
    if not leaders or len(world.members) < 3:
        return False
    leader = world.random.choice(leaders)
    rest = [number for number in world.members if number != leader.node_id]
    world.random.shuffle(rest)
    beside = rest[: len(world.members) // 2]
    for number in rest[len(beside) :]:
        for other in (leader.node_id, *beside):
            cut_both_ways(world, number, other, 60, notifies=False)
    victim, *others = beside
    back_ms = world.random.randrange(3, 30)
    world.later(1, lambda: world.propose(leader, 3) if leader.leads else None)
    world.later(world.random.randrange(20, 45), lambda: corrupt_tail(world, world.members[victim], back_ms) and None)
    if world.random.random() < 0.5:
        again_ms = 60 + back_ms + world.random.randrange(200)
        world.later(again_ms, lambda: restart_follower(world, world.members[victim]) and None)
    for number in (leader.node_id, *others):
        fallen = world.members[number]
        world.later(50, lambda fallen=fallen: world.crash(fallen, 2_000) if fallen.core is not None else None)
    return True


def isolate(world: "World") -> bool:
    number = world.any_leader_or_member().node_id
    for_ms = world.random.choice((80, 400, 1_200))
    notifies = world.random.random() < 0.5
    for other in world.members:
        if other != number:
            cut_both_ways(world, number, other, for_ms, notifies=notifies)
    return len(world.members) > 1


def split(world: "World") -> bool:
    side = [number for number in world.members if world.random.random() < 0.5]
    for_ms = world.random.choice((200, 1_200))
    notifies = world.random.random() < 0.5
    for number in side:
        for other in world.members:
            if other not in side:
                cut_both_ways(world, number, other, for_ms, notifies=notifies)
    return 0 < len(side) < len(world.members)


def cut_both_ways(world: "World", number: int, other: int, for_ms: int, *, notifies: bool) -> None:
    for one, two in ((number, other), (other, number)):
        world.cut_link(one, two, for_ms)
        if notifies:
            world.notify_link(one, two, is_up=False, delay_ms=1 + world.random.randrange(10))
            world.notify_link(one, two, is_up=True, delay_ms=for_ms + 1 + world.random.randrange(10))


def one_way(world: "World") -> bool:
    """Drop the messages that a member sends, or those that it receives."""
    number = world.any_leader_or_member().node_id
    for_ms = world.random.choice((200, 1_500))
    is_deaf = world.random.random() < 0.5
    for other in world.members:
        if other != number and world.random.random() < 0.8:
            world.cut_link(*((other, number) if is_deaf else (number, other)), for_ms)
    return len(world.members) > 1


def loss(world: "World") -> bool:
    world.loss = world.random.choice((0.05, 0.3, 0.6))
    world.later(world.random.randrange(50, 500), lambda: setattr(world, "loss", 0.0))
    return True


def duplication(world: "World") -> bool:
    world.duplication = world.random.choice((0.1, 0.5))
    world.later(world.random.randrange(100, 800), lambda: setattr(world, "duplication", 0.0))
    return True


def delay(world: "World") -> bool:
    """Delay messages, which also reorders them."""
    world.delay_ms = world.random.choice((40, 200, 900))
    world.later(world.random.randrange(100, 600), lambda: setattr(world, "delay_ms", 4))
    return True


def slow_disk(world: "World") -> bool:
    member = world.any_leader_or_member()
    member.disk_ms = world.random.choice((30, 150, 500))
    world.later(world.random.randrange(100, 900), lambda: setattr(member, "disk_ms", 2))
    return True


def slow_apply(world: "World") -> bool:
    member = world.any_leader_or_member()
    member.apply_ms = world.random.randrange(1, 60)
    return True


def pause(world: "World") -> bool:
    member = world.any_leader_or_member()
    member.paused_until_ms = world.now_ms + world.random.choice((60, 300, 1_500))
    return True


def clock_jump(world: "World") -> bool:
    world.any_leader_or_member().skew_ms += world.random.choice((90, 400, 3_000))
    return True


def transfer(world: "World", to: int | None = None) -> bool:
    leaders = [member for member in world.members.values() if member.leads and world.now_ms >= member.paused_until_ms]
    if not leaders:
        return False
    leader = world.random.choice(leaders)
    assert leader.core is not None
    try:
        leader.core.transfer(NodeId(to or world.any_member().node_id), world.now_ms + leader.skew_ms)
    except NotLeaderError, ValueError:
        return False
    world.drive(leader)
    return True


def change(world: "World") -> bool:
    leaders = [member for member in world.members.values() if member.leads and world.now_ms >= member.paused_until_ms]
    if not leaders:
        return False
    leader = world.random.choice(leaders)
    assert leader.core is not None
    numbers = world.random.sample(sorted(world.members), world.random.randrange(len(world.members)) + 1)
    voters = [world.members[number].peer for number in numbers]
    rest = [member.peer for number, member in world.members.items() if number not in numbers]
    learners = rest[:1] if world.random.random() < 0.2 else []
    leader.core.change(voters, learners)
    world.drive(leader)
    return True


def release(world: "World") -> bool:
    """Take a checkpoint on one member, and maybe truncate its log up to the checkpoint."""
    return checkpoint(world, world.any_leader_or_member())


def checkpoint(world: "World", member: Member) -> bool:
    core = member.core
    upto = min(member.applied, member.disk.log.last_index)
    if core is None or upto < member.log.first_index or member.writing or member.waiting:
        return False
    upto = world.random.randrange(member.log.first_index, upto + 1)
    disk = member.disk
    disk.checkpoint = max(upto, disk.checkpoint)
    if world.random.random() < 0.6:
        member.release(upto)
    return True


def fall_behind(world: "World") -> bool:
    """Isolate a member while the others continue and truncate the entries that it lacks."""
    leaders = [member for member in world.members.values() if member.leads]
    if not leaders or len(world.members) < 2:
        return False
    leader = world.random.choice(leaders)
    lagging = world.any_member()
    if lagging is leader:
        return False
    for_ms = world.random.randrange(150, 500)
    for other in world.members:
        if other != lagging.node_id:
            cut_both_ways(world, lagging.node_id, other, for_ms, notifies=world.random.random() < 0.5)
    world.later(1, lambda: world.propose(leader, 5) if leader.leads else None)
    for at_ms in (60, for_ms - 5):
        world.later(at_ms, lambda: [checkpoint(world, member) for member in world.members.values()] and None)
    return True


def spurious_link(world: "World") -> bool:
    """Report a link as down and up again without losing any message."""
    number, other = world.any_member().node_id, NodeId(world.any_leader_or_member().node_id)
    if number == other:
        return False
    world.notify_link(number, other, is_up=False, delay_ms=1)
    world.notify_link(number, other, is_up=True, delay_ms=20)
    return True


def contested_election(world: "World") -> bool:
    """Isolate the leader and make the others campaign at once. Some crash while their vote is being written."""
    if len(world.members) < 3:
        return False
    leaders = [member.node_id for member in world.members.values() if member.leads]
    for number in leaders:
        for other in world.members:
            if other != number:
                cut_both_ways(world, number, other, 400, notifies=True)
    for member in world.members.values():
        if not member.leads:
            member.skew_ms += world.random.choice((800, 1_500))
    standing = [number for number in world.members if number not in leaders]
    if len(standing) > 2 and world.random.random() < 0.5:
        one, two = world.random.sample(standing, 2)
        cut_both_ways(world, one, two, 400, notifies=False)
    world.crash_on_vote = 0.4
    world.later(300, lambda: setattr(world, "crash_on_vote", 0.0))
    return True


def late_messages(world: "World") -> bool:
    """Delay all messages for a long time, while members start many reads and some of them restart."""
    world.delay_ms = world.random.choice((200, 900))
    world.later(1_200, lambda: setattr(world, "delay_ms", 4))
    for at_ms in range(10, 1_200, 80):
        world.later(at_ms, lambda: [world.read(member) for member in world.members.values() if member.core is not None])
    for _ in range(3):
        world.later(world.random.randrange(1_000), lambda: restart_follower(world))
    return True


def restart_follower(world: "World", member: Member | None = None) -> bool:
    member = member or world.any_member()
    if member.core is None or member.leads:
        return False
    world.crash(member, 3)
    return True


def conflicting_tails(world: "World") -> bool:
    """Let a leader and a minority with slow disks append entries that will conflict with the next leader's."""
    leaders = [member for member in world.members.values() if member.leads]
    if not leaders or len(world.members) < 3:
        return False
    leader = world.random.choice(leaders)
    rest = [number for number in world.members if number != leader.node_id]
    world.random.shuffle(rest)
    beside = rest[: world.random.randrange((len(world.members) + 1) // 2)]
    for_ms = world.random.randrange(150, 700)
    for number in (leader.node_id, *beside):
        world.members[number].disk_ms = world.random.choice((2, 300, 900))
        for other in rest:
            if other not in beside:
                cut_both_ways(world, number, other, for_ms, notifies=world.random.random() < 0.8)
    world.later(2_000, lambda: [setattr(member, "disk_ms", 2) for member in world.members.values()] and None)
    for at_ms in (1, 20, 60):
        world.later(at_ms, lambda: world.propose(leader, 2) if leader.leads else None)
    return True


def partial_replication(world: "World") -> bool:
    """Let a leader replicate to only one member and then crash (Raft paper, figure 8)."""
    leaders = [member for member in world.members.values() if member.leads]
    if not leaders or len(world.members) < 3:
        return False
    leader = world.random.choice(leaders)
    rest = [number for number in world.members if number != leader.node_id]
    for other in world.random.sample(rest, len(rest) - 1):
        cut_both_ways(world, leader.node_id, other, 40, notifies=False)
    world.later(1, lambda: world.propose(leader, 4) if leader.leads else None)
    world.later(40, lambda: world.crash(leader, 400) if leader.core is not None else None)
    return True


def stale_acknowledgement(world: "World") -> bool:
    """Delay a follower's acknowledgements until its leader is leader again in a later term."""
    leaders = [member for member in world.members.values() if member.leads]
    if not leaders or len(world.members) < 3:
        return False
    leader = world.random.choice(leaders)
    rest = [number for number in world.members if number != leader.node_id]
    beside = world.random.choice(rest)
    for other in rest:
        if other != beside:
            for number in (leader.node_id, beside):
                cut_both_ways(world, number, other, 300, notifies=True)
    link = (beside, leader.node_id)
    world.slow_links[link] = world.random.randrange(500, 1_000)
    world.later(200, lambda: world.slow_links.pop(link, None))
    for at_ms in (1, 20):
        world.later(at_ms, lambda: world.propose(leader, 3) if leader.leads else None)
    for at_ms in (450, 550):
        world.later(at_ms, lambda: transfer(world, leader.node_id))
    for at_ms in range(500, 1_000, 10):
        world.later(at_ms, lambda: world.propose(leader, 1) if leader.leads else None)
    return True


def damage_then_failover(world: "World") -> bool:
    """Make a member lose entries that it has just acknowledged, and then crash the leader."""
    if not damage(world):
        return False

    def fall() -> None:
        leaders = [member for member in world.members.values() if member.leads and not member.disk.is_damaged]
        if leaders:
            world.crash(world.random.choice(leaders), 900)

    world.later(world.random.randrange(10, 600), fall)
    return True


def growth_then_corruption(world: "World") -> bool:
    """Grow a group from fewer than three voters, and immediately corrupt the log tail of its leader."""
    leaders = [member for member in world.members.values() if member.leads]
    if not leaders or len(world.members) < 3:
        return False
    leader = leaders[0]
    core = leader.core
    assert core is not None
    assert core.configuration is not None
    if len(core.configuration.voters) > 2:
        core.change([leader.peer])  # Shrink first, so that a later call can grow the group.
    else:
        core.change([member.peer for member in world.members.values()])
    world.drive(leader)

    def wither_if_grown() -> None:
        found = leader.core
        if found is core and core.configuration is not None and len(core.configuration.voters) > 2:
            corrupt_tail(world, leader, world.random.randrange(500, 1_500))

    for at_ms in range(10, 200, world.random.choice((5, 15, 40))):
        world.later(at_ms, wither_if_grown)
    return True


FAULTS: dict[str, Callable[["World"], bool]] = {
    fault.__name__.replace("_", " "): fault
    for fault in (
        crash, crash_of_all, damage, corruption, lost_majority, isolate, split, one_way, loss, duplication, delay,
        slow_disk, slow_apply, pause, clock_jump, transfer, change, release, spurious_link, contested_election,
        late_messages, conflicting_tails, damage_then_failover, partial_replication, stale_acknowledgement, fall_behind,
        growth_then_corruption,
    )
}  # fmt: skip

# Fault mixes that make rare situations frequent. Most histories combine the faults at random instead.
THEMES: dict[str, tuple[str, ...]] = {
    "duels": ("contested election", "duplication", "crash", "loss"),
    "late": ("late messages", "transfer", "isolate", "contested election"),
    "tails": ("conflicting tails", "contested election", "crash"),
    "damage": ("damage then failover", "isolate", "release"),
    "doubt": ("lost majority", "crash of all", "corruption"),
    "members": ("change", "crash", "isolate", "conflicting tails"),
    "installs": ("fall behind", "crash", "change", "delay"),
    "echoes": ("stale acknowledgement", "delay", "contested election"),
    "splits": ("split", "duplication", "contested election"),
    "figure 8": ("partial replication", "contested election"),
    "growth": ("growth then corruption", "change", "crash"),
}
