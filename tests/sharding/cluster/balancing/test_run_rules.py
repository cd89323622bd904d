"""The placement of sealed splits for topics with `history.replication`."""

from collections import Counter
from dataclasses import replace

import msgspec
import pytest

from raft.formats import CURRENT_RELEASE
from sharding.api.balancing import MoveCause
from sharding.cluster.balancing.layout import Layout
from sharding.cluster.balancing.run_rules import DISK_GAP, RunPlanner
from sharding.cluster.catalog import Catalog, HolderRecord, ManifestRecord, NodeRecord, TopicRecord

from .model import GB, Model

TOPIC = b"h" * 16


class RunModel(Model):
    """One topic whose splits have 10 GB each, and are copied and deleted as soon as they are assigned."""

    def __init__(self, hosts: str, copies: int, split_count: int) -> None:
        super().__init__(hosts)
        configs = {"history.replication": str(copies)}
        self.catalog.add_topic(TopicRecord(TOPIC, "h", 3, configs, 0, (1,), split_number=split_count))
        for number in range(split_count):
            layout = Layout(self.catalog, self.make_reports(), self.now_ms, self.policy, ())
            holders = HolderRecord(RunPlanner(layout).choose_holders(copies, 10 * GB), 10 * GB)
            assert self.catalog.publish(TOPIC, number, ManifestRecord(1, b""), holders)

    def list_holders(self):
        return [one.nodes for one in self.catalog.holders.get(TOPIC, {}).values()]

    def count_splits(self):
        return Counter(node_id for nodes in self.list_holders() for node_id in nodes)

    def count_bytes(self, node_id):
        return 10 * GB * self.count_splits()[node_id]

    def move_runs(self):
        started = []
        for _ in range(200):
            if not (moves := [one for one in self.plan().run_moves if not one.is_waiting]):
                return started
            for one in (move.command for move in moves):
                assert self.catalog.set_holders(TOPIC, (one.number, one.version), one.expected, one.holders)
            started += moves
        raise AssertionError("The moves do not stop.")


def test_new_splits_fill_the_disks_evenly_and_keep_their_copies_on_different_hosts():
    model = RunModel("aabbc", 2, 50)
    assert all(len({model.members[one].host for one in nodes}) == 2 for nodes in model.list_holders())
    assert set(model.count_splits().values()) == {20}
    assert model.move_runs() == []


def test_repair_copies_only_what_a_lost_node_had_and_waits_until_it_is_lost():
    model = RunModel("abcde", 2, 50)
    model.kill(5)
    assert model.move_runs() == []
    model.now_ms += model.policy.replace_after_ms
    moves = model.move_runs()
    assert {one.cause for one in moves} == {MoveCause.REPAIR}
    assert sum(one.size_bytes for one in moves) == 200 * GB
    assert all(len({*nodes} - {5}) == 2 for nodes in model.list_holders())


def test_the_only_holder_is_replaced_once_it_is_lost_and_does_not_block_a_drain():
    model = RunModel("abcd", 1, 8)
    model.kill(4)
    assert model.move_runs() == []
    assert 4 not in model.plan(drain=[4]).blocked_drains
    model.now_ms += model.policy.replace_after_ms
    assert len(model.move_runs()) == 2
    assert not model.catalog.list_held_topics(4)


def test_a_drain_empties_a_node_unless_the_others_lack_room():
    model = RunModel("abcde", 2, 50)
    model.drain(5)
    assert {one.cause for one in model.move_runs()} == {MoveCause.DRAIN}
    assert model.count_splits()[5] == 0
    model.disks = dict.fromkeys((1, 2, 3), 280 * GB)
    assert 4 in model.plan(drain=[4]).blocked_drains


@pytest.mark.parametrize("is_enabled", [True, False])
def test_a_new_node_gets_its_share_of_the_history_if_balancing_is_on(is_enabled):
    model = RunModel("abc", 2, 90)
    model.catalog.update_balancing(is_enabled=is_enabled)
    model.join("d")
    model.now_ms += model.policy.delay_ms
    model.move_runs()
    counts = [model.count_splits()[one] for one in (1, 2, 3, 4)]
    assert (max(counts) - min(counts) <= round(DISK_GAP * 100) + 1) == is_enabled


def test_a_node_that_is_still_copying_gets_no_further_split():
    model = RunModel("abc", 2, 3)
    model.catalog.set_configs(TOPIC, [("history.replication", "3")])
    reports = model.make_reports()
    busy = {one: msgspec.structs.replace(report, missing_run_bytes=2 * GB) for one, report in reports.nodes.items()}
    model.make_reports = lambda: replace(reports, nodes=busy)
    assert [one.is_waiting for one in model.plan().run_moves] == [True] * 3


def test_only_a_repair_may_leave_less_than_twice_the_reserve_free():
    model = RunModel("abc", 3, 1)
    model.disks[model.join("d")] = 11 * GB
    assert 2 in model.plan(drain=[2]).blocked_drains
    model.kill(2)
    model.now_ms += model.policy.replace_after_ms
    assert [(one.cause, one.destination) for one in model.move_runs()] == [(MoveCause.REPAIR, 4)]


def test_a_node_that_cannot_get_a_split_is_named_as_an_obstacle():
    model = RunModel("abc", 2, 3)
    reports = model.make_reports()
    stuck = msgspec.structs.replace(reports.nodes[2], missing_run_bytes=GB, unavailable_run_bytes=GB)
    model.make_reports = lambda: replace(reports, nodes={**reports.nodes, 2: stuck})
    (obstacle,) = model.plan().obstacles
    assert "Node 2 cannot copy" in obstacle


def test_a_former_holder_is_needed_until_current_reports_show_that_the_copy_has_arrived():
    model = RunModel("abc", 1, 3)
    model.drain(3)
    model.move_runs()
    catalog, reports = model.catalog, model.make_reports()
    (number,) = (at for at, one in catalog.holders[TOPIC].items() if one.previous == (3,))
    (successor,) = catalog.list_holders(TOPIC, number)

    def plan_with(**fields):
        nodes = {successor: msgspec.structs.replace(reports.nodes[successor], **fields)}
        model.make_reports = lambda: replace(reports, nodes=nodes)
        return model.plan().hand_overs

    assert plan_with(change_count=0) == plan_with(change_count=catalog.change_count, missing_run_bytes=1) == []
    assert catalog.list_held_topics(3) == ["h"]
    (command,) = plan_with(change_count=catalog.change_count)
    assert catalog.set_holders(TOPIC, (number, 1), command.expected, command.holders)
    assert catalog.list_held_topics(3) == []


def test_a_split_whose_new_holder_is_lost_is_assigned_again_and_stays_on_its_former_holder():
    model = RunModel("abc", 1, 3)
    model.drain(3)
    (move,) = model.move_runs()
    model.kill(move.destination)
    model.now_ms += model.policy.replace_after_ms
    model.move_runs()
    holders = model.catalog.find_holder_record(TOPIC, move.command.number)
    (remaining,) = {1, 2} - {move.destination}
    assert (holders.nodes, holders.previous) == ((remaining,), (3,))


def test_holders_change_only_by_compare_and_set_and_end_with_their_split():
    catalog = RunModel("abc", 1, 3).catalog
    (before,), after = catalog.list_holders(TOPIC, 0), HolderRecord((2, 3), 1)
    assert not catalog.set_holders(TOPIC, (0, 2), [before], after)
    assert not catalog.set_holders(TOPIC, (0, 1), [before + 1], after)
    assert not catalog.set_holders(TOPIC, (0, 1), [before], HolderRecord((9,), 1))
    assert catalog.set_holders(TOPIC, (0, 1), [before], after)
    restored = Catalog()
    restored.restore(catalog.snapshot())
    assert restored.holders == catalog.holders
    assert catalog.replace_runs(TOPIC, 0, 1, (1, 1), b"", after)
    assert catalog.holders[TOPIC].keys() == {1, 2}
    assert catalog.drop_runs(TOPIC, 2) == 1
    assert catalog.holders[TOPIC].keys() == {2}


def test_the_upgrade_removes_a_setting_that_had_no_effect():
    catalog = Catalog()
    catalog.register_node(NodeRecord(1, b"d", "a", "", 0, 0, None, 2, release=CURRENT_RELEASE))
    catalog.add_topic(TopicRecord(TOPIC, "h", 3, {"history.replication": "1", "view.enabled": "true"}, 0, (1, 2)))
    assert catalog.upgrade_format(7)
    assert catalog.topics[TOPIC].configs == {"view.enabled": "true"}
