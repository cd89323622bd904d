"""Users, ACLs and quotas in a cluster: replication and restarts."""

import pytest

from sharding.access.interfaces import (
    AclFilter,
    Mechanism,
    Operation,
    Principal,
    QuotaEntity,
    QuotaKey,
    Requester,
    ResourceType,
)
from sharding.access.users import derive_credential
from sharding.errors import TopicForbiddenError, UnknownUserError
from tests.sharding.access.samples import acl
from tests.support.node_cluster import node_cluster

SHA_256 = Mechanism.SCRAM_SHA_256
ALICE, BOB = (Requester(Principal(name), "10.0.0.1") for name in ("alice", "bob"))


@pytest.mark.virtual_time
async def test_access_changes_reach_all_nodes_and_survive_a_restart() -> None:
    async with node_cluster(3) as cluster:
        for node_id in (1, 2, 3):
            access = cluster.node(node_id).access
            await access.add_acls([acl("User:alice", name=f"t{node_id}")])
            # The node that made the change sees it immediately.
            assert access.is_allowed(ALICE, Operation.READ, ResourceType.TOPIC, f"t{node_id}")
        credential = derive_credential("secret", SHA_256, b"salt")
        await cluster.node(2).access.set_credential("alice", SHA_256, credential)
        await cluster.node(3).access.change_quotas(QuotaEntity("alice"), {QuotaKey.PRODUCER_BYTE_RATE: 9})
        await cluster.node(3).access.change_settings(None, {"num.partitions": "4"})

        def is_known(node_id: int) -> bool:
            access = cluster.node(node_id).access
            quota = access.find_quota(ALICE, QuotaKey.PRODUCER_BYTE_RATE)
            return (
                len(access.acls()) == 3
                and access.find_credential("alice", SHA_256) == credential
                and quota is not None
                and quota.limit == 9
                and access.dynamic_settings() == {"num.partitions": "4"}
            )

        await cluster.until(lambda: all(map(is_known, (1, 2, 3))))
        await cluster.stop(1)
        removed = await cluster.node(2).access.remove_acls([AclFilter(name="t1"), AclFilter(principal="User:x")])
        assert removed == [[acl("User:alice", name="t1")], []]
        await cluster.start(1)
        access = cluster.node(1).access
        await cluster.until(lambda: len(access.acls()) == 2)
        assert access.find_credential("alice", SHA_256) == credential
        with pytest.raises(UnknownUserError):
            await access.remove_credential("bob", SHA_256)
        with pytest.raises(TopicForbiddenError, match=r"User:bob from 10\.0\.0\.1 .* read topic 't2'"):
            access.require_allowed(BOB, Operation.READ, ResourceType.TOPIC, "t2")
        with pytest.raises(TopicForbiddenError, match=r"read any topic.*acls add"):
            access.require_allowed(BOB, Operation.READ, ResourceType.TOPIC, "*")
        with pytest.raises(TopicForbiddenError, match=r"read topic '\*'"):
            access.require_allowed(ALICE, Operation.READ, ResourceType.TOPIC, "*")
        # A view is authorized with the ACLs of its topic.
        assert access.is_allowed(ALICE, Operation.READ, ResourceType.TOPIC, "t2.__time")
        assert not access.is_allowed(BOB, Operation.READ, ResourceType.TOPIC, "t2.__time")
