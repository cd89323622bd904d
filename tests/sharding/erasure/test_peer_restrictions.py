"""A read-only node applies the erasures and revocations that a reachable node knows."""

from unittest.mock import AsyncMock, Mock, patch

from sharding.access.interfaces import AclFilter
from sharding.api.topics import NewTopic
from store.model.events import Record
from tests.support import partitions
from tests.support.polling import until_true
from tests.support.wired_nodes import WiredNodes
from tests.timesplit.offline.test_recover import ACL, EVENTUAL, query
from timesplit.observability.readiness import collect_health_reasons
from timesplit.server.lifecycle import _serve_read_only


async def test_a_read_only_node_learns_erasures_and_revocations_from_a_newer_peer(tmp_path):
    async def write(node):
        rows = [Record(0, 1, b"k1", b"{}"), Record(1, 2, b"k2", b"{}")]
        await partitions.append(node.partitions.get(node.topics.get("t"), 0), rows, now_ms=node.now_ms())

    async with WiredNodes(tmp_path) as nodes:
        await nodes.start_cluster()
        await nodes[3].topic_admin.create_topic(
            NewTopic(name="t", replication_factor=3, configs={"retention.ms": "-1"})
        )
        await nodes[3].access.add_acls([ACL])
        await nodes.on_any(write)
        await nodes.until_settled()
        await nodes.stop(3)
        await nodes.on_any(lambda _: nodes[1].erasures.erase("t", b"k1"))
        await nodes[1].access.remove_acls([AclFilter()])
        await nodes.stop(1)
        await nodes.stop(2)

        outdated = await nodes.start(3, is_read_only=True)
        assert (outdated.access.acls(), await query(outdated, EVENTUAL)) == ([ACL], [1, 2])
        assert "erased" in str(collect_health_reasons(outdated, is_ready=False, is_stopping=False))
        newer = await nodes.start(1, is_read_only=True)
        await until_true(lambda: outdated.erasures.disk_check.missed, what="it knows the erasure")
        await newer.erasures.restrictions.step()
        for node in (outdated, newer):
            assert (node.access.acls(), await query(node, EVENTUAL)) == ([], [2])


async def test_a_read_only_start_warns_of_erased_records_and_revoked_access(caplog):
    watch = AsyncMock(may_find_quorum=Mock(side_effect=[False, True]))
    with patch("timesplit.server.lifecycle._open_listeners"):
        await _serve_read_only(Mock(), AsyncMock(node=Mock()), AsyncMock(), watch)
    assert all(fact in caplog.text for fact in ("erased", "revoked"))
