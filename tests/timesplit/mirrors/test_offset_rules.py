"""The mirror's rules and the coordinator's commands together, against a model that only knows who wrote last."""

import random

import pytest

from sharding.api.groups import CommittedOffset
from sharding.api.mirrored_offsets import NO_OFFSET, MirroredOffset
from sharding.api.transactions import OffsetCommitSpec
from sharding.groups.commands import SweepGroups
from sharding.groups.values import TransactionRef
from tests.sharding.groups.test_group_coordinator import CoordinatorNode
from tests.support.tiers import sampled
from timesplit.clients.kafka import Commit
from timesplit.mirrors.offset_rules import GroupFacts, Outcome, Resolution, decide_offset, is_deleted

KEY = "t", 0
END = 100


class Model:
    def __init__(self):
        self.here = NO_OFFSET
        self.is_local = False
        self.reconciled = NO_OFFSET

    def write(self, offset):
        self.here, self.is_local = offset, True

    def mirror(self, in_kafka, resolution):
        """Return whether there is a conflict."""
        if resolution is Resolution.COPY_KAFKA or not self.is_local:
            self.here, self.is_local = in_kafka, False
        elif in_kafka not in {self.here, self.reconciled} and resolution is Resolution.NONE:
            self.reconciled = None
            return True
        self.reconciled = in_kafka
        return False


async def run_mirror(node, in_kafka, resolution, *, is_active):
    state = await node.groups.read_mirrored_offsets("g")
    facts = GroupFacts(
        has_members_here=False, has_members_in_kafka=is_active, is_deleted_here=is_deleted(state), resolution=resolution
    )
    here = state.offsets[0] if state.offsets else MirroredOffset(*KEY)
    decision = decide_offset(here, Commit(*KEY, in_kafka, ""), END, facts)
    if decision.change is not None:
        assert await node.groups.change_mirrored_offsets("g", [decision.change])
    return decision


@pytest.mark.parametrize("seed", sampled(range(20), quick_count=4))
async def test_every_history_of_resets_deletions_expiries_and_crashes_ends_as_in_the_model(seed):
    generator, model, node, in_kafka = random.Random(seed), Model(), CoordinatorNode(), 50
    for number in range(120):
        node.mirror_ids["t"] = b"id"
        offset = generator.randrange(0, END + 1, 10)
        offsets = {KEY: CommittedOffset(offset=offset)}
        match generator.choice(["kafka", "commit", "transaction", "delete", "expire", "crash", *["mirror"] * 3]):
            case "kafka":
                in_kafka = offset
            case "commit":
                await node.groups.commit("g", -1, "", None, offsets)
                model.write(offset)
            case "transaction":
                spec, is_commit = OffsetCommitSpec("g", -1, "", None, offsets), generator.random() < 0.5
                await node.groups.add_txn_offsets(spec, TransactionRef(1, 0, number), is_first=True)
                await node.groups.end_transaction("g", 1, number, is_commit=is_commit)
                if is_commit:
                    model.write(offset)
            case "delete" if model.here != NO_OFFSET:
                await (node.groups.delete("g") if generator.random() < 0.5 else node.groups.delete_offsets("g", [KEY]))
                model.write(NO_OFFSET)
            case "expire" if model.here != NO_OFFSET:
                for _ in ("mark", "delete"):
                    await node.shard.submit(SweepGroups(["g"], 1, 1))
                model = Model()
            case "crash":
                node = node.crash()
                node.shard.state.restore(node.shard.state.snapshot())
            case "mirror":
                resolution = generator.choice([*Resolution, *[Resolution.NONE] * 6])
                decision = await run_mirror(node, in_kafka, resolution, is_active=generator.random() < 0.5)
                has_conflict = model.mirror(in_kafka, resolution)
                assert (decision.outcome is Outcome.CONFLICT) == has_conflict
                start = END if model.here == NO_OFFSET else model.here
                assert decision.would_skip == (has_conflict and start > in_kafka)
        committed = (await node.groups.fetch("g", [KEY])).get(KEY)
        assert (committed.offset if committed else NO_OFFSET) == model.here
