"""Repairs of a cluster, from data-integrity.md, scaling.md, recovery.md, erasure.md and troubleshooting.md."""

import json
import re
import shutil
from urllib.request import Request, urlopen

import pytest

import timesplit
from raft.storage.damage_marker import DAMAGE_NAME
from tests.support.ports import free_ports

from .site import Site, poll, run

pytestmark = pytest.mark.timeout(600)


@pytest.fixture(scope="module")
def saved_site(tmp_path_factory):
    with Site(tmp_path_factory.mktemp("cluster"), 3) as site:
        site.start().create("packed")
        site.write("packed")
        site.erase("packed", 3)  # This moves the other records from the log into a pack.
        site.create_stream("t")
        site.compare()
        site.save()
        yield site


def list_replicas(site, topic):
    (partition,) = site.request("GET", f"/topics/{topic}/partitions")["partitions"]
    return [one["node_id"] for one in partition["replicas"]]


def tear_log(shard):
    """Leave a part of a write behind the last entry, as a power failure does."""
    path = next(one for one in sorted(shard.glob("*.log"), reverse=True) if one.read_bytes()[4096:].strip(b"\0"))
    with path.open("r+b") as file:
        file.seek(len(file.read().rstrip(b"\0")) + 512)
        file.write(b"torn")


def test_damaged_files_are_repaired_from_the_other_replicas(site):
    site.damage(1, "run").unlink()
    site.damage(1, "checkpoint", "packed")
    pack, log = site.damage(2, "pack"), site.damage(3, "log")
    damaged = {path: path.read_bytes()[:20_000].rstrip(b"\0") for path in (pack, log)}
    assert "fetches the log" not in run("check", "--repair", site.nodes[2].data, code=3)
    assert f"log of shard {site.shard_ids['t']}" in run("check", "--repair", site.nodes[3].data, code=3)
    site.start().compare()
    poll(
        lambda: not any(path.exists() and path.read_bytes().startswith(old) for path, old in damaged.items()),
        "the files are repaired",
    )
    poll(lambda: any(site.nodes[1].data.glob("topics/*/*/*.parquet")), "the run is fetched")
    site.wait_until_healthy()
    site.stop()
    for node in site.nodes.values():
        run("check", node.data)


def test_a_node_without_its_term_and_vote_is_replaced_at_another_address(site):
    site.damage(3, "term and vote")
    site.start(1, 2).compare()
    node = site.nodes[3]
    shutil.rmtree(node.data)
    node.options, node.peer = ("--node-id", "3", "--join", site.nodes[1].peer), f"127.0.0.1:{free_ports(1)[0]}"
    site.start(3).wait_until_healthy()
    site.nodes[1].stop()
    site.compare()


def test_a_dead_node_is_replaced_under_a_new_id_and_its_removal_ends_an_erasure(site):
    site.add(4)
    for node in site.nodes.values():
        node.environment |= {"TIMESPLIT_REPLACE_AFTER_MS": "2000", "TIMESPLIT_BALANCE_DELAY_MS": "1000"}
    site.start(1, 2).erase("t", 5, "--no-wait")
    site.start(4).run("cluster", "drain", 3, "--wait")
    site.run("cluster", "unregister", 3)
    poll(lambda: all(one["is_over"] for one in site.request("GET", "/topics/t/erasures")["erasures"]), "it is erased")
    site.wait_until_healthy()
    site.compare()


def test_copies_of_all_nodes_replace_a_majority_of_damaged_logs(site):
    site.start().compare()
    site.stop()
    for node_id in 1, 2:
        site.damage(node_id, "log")
    site.put_back_copies()
    site.start().compare()


def test_torn_tails_are_accepted_twice_when_a_node_never_returns(site):
    survivors = site.nodes[1], site.nodes[2]
    shard_ids = 0, site.shard_ids["t"]
    for node in survivors:
        for shard_id in shard_ids:
            tear_log(node.data / f"shards/{shard_id}")
    for shard_id in shard_ids:
        for node in survivors:
            node.spawn()
        for node in survivors:
            poll((node.data / f"shards/{shard_id}/{DAMAGE_NAME}").exists, "the replica is in doubt")
        site.stop()
        for node in survivors:
            assert f"shard {shard_id}" in run("check", "--accept-torn-tails", node.data)
    site.start(1, 2).compare()


def test_a_lost_shard_of_two_replicas_is_readable_and_recovers_once_its_torn_tail_is_accepted(site, tmp_path):
    site.start().create_stream("pair", replication_factor=2)
    survivor, emptied = (site.nodes[one] for one in list_replicas(site, "pair"))
    site.compare()
    site.stop()
    tear_log(survivor.data / f"shards/{site.shard_ids['pair']}")
    shutil.rmtree(emptied.data)
    site.start()
    poll(lambda: "lost_shard" in site.list_reasons(), "the shard is lost")
    saved = tmp_path / "saved.jsonl"
    options = "--consistency", "eventual", "--no-strict", "--columns", "_offset,_key,n", "--output", saved
    run("events", "pair", *options, "--http", survivor.http)
    rows = [json.loads(line) for line in saved.read_text().splitlines()]
    assert rows == [{"_offset": at, "_key": f"key-{at}", "n": at} for at in site.model["pair"]]
    survivor.stop()
    run("check", "--accept-torn-tails", survivor.data)
    survivor.start()
    site.wait_until_healthy(except_for="replication")
    site.compare()


@pytest.mark.parametrize("source", ["volume", "backup"])
def test_a_lost_shard_returns_with_its_volume_or_from_a_backup(site, tmp_path, source):
    site.start().create_stream("alone", replication_factor=1)
    site.run("backup", tmp_path / "backup", "alone")
    node = site.nodes[list_replicas(site, "alone")[0]]
    node.stop()
    node.data.rename(tmp_path / "volume")
    node.start()
    poll(lambda: "lost_shard" in site.list_reasons(), "the shard is lost")
    if source == "volume":
        site.erase("t", 5)
        node.stop()
        shutil.rmtree(node.data)
        (tmp_path / "volume").rename(node.data)
        node.start()
    else:
        site.run("topics", "delete", "alone")
        site.run("restore", tmp_path / "backup")
    site.wait_until_healthy(except_for="replication")
    site.compare()


def test_the_printed_command_gives_a_topic_the_default_number_of_replicas(site):
    site.start().create_stream("alone", replication_factor=1)
    (reason,) = [one for one in site.running[0].get_json("/health")["reasons"] if one["kind"] == "replication"]
    assert "1 topic" in reason["what"]
    assert "alone" not in reason["what"]
    shown = site.run("cluster")
    assert "for topic alone." in shown
    (only_node_id,) = list_replicas(site, "alone")
    site.run(*re.search(r"`timesplit (cluster grow[^`]*)`", shown)[1].split())
    site.wait_until_healthy()

    def has_three_voters() -> bool:
        shards = {one["shard_id"]: one for one in site.request("GET", "/cluster")["shards"]}
        return [one["is_voter"] for one in shards[site.shard_ids["alone"]]["replicas"]] == [True] * 3

    poll(has_three_voters, "the new replicas vote")
    assert "cluster grow" not in site.run("cluster")
    site.compare()
    site.nodes[only_node_id].stop()
    site.compare_records("alone")


@pytest.mark.evidence
def test_each_disk_can_be_replaced_after_an_embedded_database_has_become_three_nodes(tmp_path):
    with timesplit.open(tmp_path / "node1") as database:
        database.create_topic("embedded")
    with Site(tmp_path, 1, {"TIMESPLIT_BALANCE_DELAY_MS": "1000"}) as site:
        site.start().create_stream("t")
        site.erase("t", 3)
        site.run("query", "CREATE MATERIALIZED VIEW v AS SELECT _ts, n FROM t")
        registry = f"http://{site.nodes[1].http}/subjects/s/versions"
        body = json.dumps({"schema": '"long"'}).encode()
        urlopen(Request(registry, body, {"Content-Type": "application/json"}), timeout=60).close()
        for node_id in 2, 3:
            site.add(node_id)
        site.start(2, 3).wait_until_healthy()
        factors = {one["name"]: one["replication_factor"] for one in site.request("GET", "/topics")["topics"]}
        assert factors == dict.fromkeys(["_schemas", "embedded", "t", "v"], 3)

        for node_id, node in site.nodes.items():
            node.kill()
            shutil.rmtree(node.data)
            seeds = ",".join(one.peer for one in site.running)
            node.options = ("--node-id", str(node_id), "--join", seeds)
            site.start(node_id).wait_until_healthy()
            poll(lambda node=node: any(node.data.glob("topics/*/*/*.parquet")), "the run is fetched")
            site.compare()
        assert site.nodes[1].get_json("/subjects") == ["s"]


def test_a_recovery_takes_the_newer_records_of_a_merged_survivor(site):
    site.start(1, 2).compare()
    site.kill_all()
    node = site.nodes[3]
    run("recover", node.data, "--merge", site.nodes[2].data, "--accept-data-loss")
    node.options = ("--node-id", "3")
    site.start(3).compare()
