"""`timesplit mirror` reports the topics that it has stopped, and their queries say so."""

from unittest.mock import patch

import pytest

from sharding.api.mirrors import PROBLEM_CHARACTERS_MAX, MirrorMark, MirrorProblem
from store.model.events import Record
from tests.sharding.mirrors.test_service import make_load
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess
from tests.support.terminal import terminal_output
from timesplit.clients.node_address import NodeTarget
from timesplit.clients.node_client import ClientError, NodeClient
from timesplit.mirrors import target
from timesplit.mirrors.problem_reports import shorten_problem

from .test_mirror import clusters, events, short_pauses  # noqa: F401 - a fixture

STATEMENTS = (
    "SELECT count(*) FROM {}",
    "SELECT sum(n) FROM {}",
    'SELECT * FROM "{}.__latest"',
    "SELECT n FROM {} UNION SELECT 1",
)
PATTERN = (
    "SELECT * FROM {} MATCH_RECOGNIZE (ORDER BY _ts MEASURES b.n AS n PATTERN (a b) WITHIN INTERVAL '5' SECOND"
    " DEFINE b AS b.n > a.n)"
)


async def read_problems(pair):
    listed = await pair.nodes.http("GET", "/topics")
    return {one["name"]: one["mirror"]["problem"] for one in listed["topics"] if one["mirror"]["problem"]}


@pytest.fixture
def node(tmp_path):
    served = NodeProcess(tmp_path / "data").start()
    try:
        yield served
    finally:
        served.stop()


def test_every_kind_of_strict_query_rejects_a_stopped_mirror_and_accepts_one_that_is_behind(node):
    client = NodeClient(NodeTarget(node.http))

    def query(text):
        meta = client.request("POST", "/sql", query={"strict": "true"}, body={"q": text})["meta"]
        return [one["problem"] for one in meta.get("warnings", ())]

    mirrors, settings = target.MirrorTarget(client), {"plain": {}, "typed": {"schema": '{"n": "long"}'}}
    texts = [one.format(name) for name in settings for one in STATEMENTS] + [PATTERN.format("typed")]
    ids = {name: mirrors.follow(name, "kafka", name, [0], configs).topic_id for name, configs in settings.items()}
    loads = [make_load(one, 0, 0, 1, [Record(0, 5, b"k", b'{"n": 1}')]) for one in ids.values()]
    wait_until(lambda: not any(one.error for one in mirrors.load(loads)))
    # The second run of a statement uses its cached plan.
    assert [query(text) for text in texts * 2] == [["catching_up"]] * len(texts * 2)
    for name, topic_id in ids.items():
        mirrors.report_problem(name, topic_id, MirrorProblem("Lost records.", 0))
    for text in texts:
        with pytest.raises(ClientError, match="Lost records"):
            query(text)
    for path in "events", "aggregate":
        with pytest.raises(ClientError, match="Lost records"):
            client.request("GET", f"/topics/typed/{path}", query={"strict": "true"})
    mirrors.load([MirrorMark(one, mirrors.read_clock_ms()) for one in ids.values()])
    assert not any("blocked" in query(text) for text in texts)


async def test_the_cluster_shows_the_problems_of_a_command_until_their_remedies_are_applied(tmp_path):
    async with clusters(tmp_path, "expired", "recreated", "deleted", "short") as (pair, kafka):
        await pair.once()
        kafka.append("expired", 0, events(range(10, 20)))
        kafka.delete_records("expired", 0, 15)
        kafka.create("recreated")
        kafka.delete("deleted")
        kafka.truncate("short", 0, 6)
        assert await pair.once() == await read_problems(pair)
        assert "--accept-loss-of expired" in (await pair.command("topics", "describe", "expired")).stderr
        with terminal_output():
            summary = await pair.command("topics", "describe", "expired")
        assert "--accept-loss-of expired" in summary.stderr
        assert "mirror, stopped" in summary.stdout
        assert "Use --all" in summary.stderr
        catalog = pair.nodes.node(1).catalog
        doubts = {catalog.topics[key].name: one.is_copy_in_doubt for key, one in catalog.mirror_problems.items()}
        assert doubts == {"expired": False, "deleted": False, "recreated": True, "short": True}

        await pair.mirror("promote", "--force", topics="deleted|short")
        await pair.nodes.http("DELETE", "/topics/recreated")
        await pair.once("--accept-loss-of", "expired", topics="expired|recreated")
        assert await read_problems(pair) == {}


async def test_a_running_mirror_reports_a_missing_acl_until_it_is_added(tmp_path):
    async with clusters(tmp_path, "t") as (pair, kafka), pair.follow():
        catalog = pair.nodes.node(1).catalog
        await pair.until_copied("t")
        for _ in range(2):
            kafka.denied.add("t")
            await pair.nodes.until(lambda: catalog.mirror_problems)
            kafka.denied.clear()
            await pair.nodes.until(lambda: not catalog.mirror_problems)
        await pair.assert_equal("t")


async def test_a_timeout_a_failed_promotion_and_another_source_cluster_are_no_problems_of_the_copy(tmp_path):
    async with clusters(tmp_path, "leaderless", "open") as (pair, kafka):
        await pair.once()
        kafka.move("leaderless", 0, -1)
        kafka.append("open", 0, events(range(2)), producer_id=1)
        with patch("timesplit.clients.retry.RETRY_TIMEOUT_S", 0.2):
            assert [*await pair.mirror("promote")] == ["leaderless", "open"]
        kafka.cluster_id = "other"
        assert "not from other" in (await pair.once(topics="open"))["open"]
        assert await read_problems(pair) == {}


async def test_the_command_warns_and_continues_if_the_node_rejects_a_report(tmp_path):
    make_path = target.make_path
    async with clusters(tmp_path, "t") as (pair, kafka):
        await pair.once()
        kafka.delete("t")
        with patch.object(target, "make_path", lambda *parts: make_path(*parts).replace("problem", "unknown")):
            assert [*await pair.once()] == ["t"]
        assert ("not be warned" in pair.result.stderr, await read_problems(pair)) == (True, {})


def test_a_long_problem_keeps_its_cause_and_its_remedy():
    text = shorten_problem(f"Cause: {'offsets, ' * 1_000} Remedy.")
    assert (len(text), text[:6], text[-7:]) == (PROBLEM_CHARACTERS_MAX, "Cause:", "Remedy.")
