"""Kafka admin APIs for ACLs, quotas and SCRAM users: Kafka-compatible responses, for administrators only."""

import hashlib

import pytest

from gateway.wire.messages.alter_client_quotas import (
    AlterClientQuotasRequest,
    EntityData,
    EntryData,
    OpData,
)
from gateway.wire.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
)
from gateway.wire.messages.create_acls import AclCreation, CreateAclsRequest
from gateway.wire.messages.delete_acls import DeleteAclsFilter, DeleteAclsRequest
from gateway.wire.messages.describe_acls import DescribeAclsRequest
from gateway.wire.messages.describe_client_quotas import ComponentData, DescribeClientQuotasRequest
from gateway.wire.messages.describe_user_scram_credentials import DescribeUserScramCredentialsRequest, UserName
from sharding.access.interfaces import ANONYMOUS, CLUSTER_NAME, Mechanism, Operation, ResourceType
from sharding.access.users import verify_password
from sharding.errors import NotLeaderError
from tests.sharding.access.samples import acl
from tests.support.kafka_listener import served
from tests.support.memory_access import memory_access

TOPIC, CLUSTER, LITERAL, PREFIXED, MATCH, ANY = 2, 4, 3, 4, 2, 1
READ, WRITE, DENY, ALLOW = 3, 4, 2, 3
EVERY = (ANY, None, ANY, None, None, ANY, ANY)
READING = (TOPIC, "orders", LITERAL, "User:alice", "*", READ, ALLOW)
WRITING = (TOPIC, "orders", LITERAL, "User:bob", "10.0.0.1", WRITE, DENY)
PREFIX = (TOPIC, "ord", PREFIXED, "User:alice", "*", READ, ALLOW)


@pytest.mark.parametrize("version", [1, 2, 3])
async def test_acls_are_created_described_by_resource_and_deleted(version: int) -> None:
    async with served() as listener:
        listener.node.access = memory_access([ANONYMOUS])
        client = await listener.connect()
        created = await client.call(
            "create_acls",
            version,
            CreateAclsRequest([AclCreation(*one) for one in (READING, WRITING, PREFIX, READING)]),
        )
        assert [(one.error_code, one.error_message) for one in created.results] == [(0, None)] * 4
        response = await client.call("describe_acls", version, DescribeAclsRequest(*EVERY))
        assert (response.error_code, response.error_message) == (0, None)
        found = {(one.resource_type, one.resource_name, one.pattern_type): one.acls for one in response.resources}
        assert set(found) == {(TOPIC, "ord", PREFIXED), (TOPIC, "orders", LITERAL)}
        rows = [
            (one.principal, one.host, one.operation, one.permission_type) for one in found[TOPIC, "orders", LITERAL]
        ]
        assert rows == [READING[3:], WRITING[3:]]
        matching = DeleteAclsFilter(TOPIC, "orders", MATCH, "User:alice", None, ANY, ANY)
        unknown = DeleteAclsFilter(TOPIC, None, ANY, None, None, 99, ANY)
        deleted = await client.call("delete_acls", version, DeleteAclsRequest([unknown, matching]))
        rejected, done = deleted.filter_results
        assert (rejected.error_code, list(rejected.matching_acls)) == (42, [])
        assert {one.resource_name for one in done.matching_acls} == {"ord", "orders"}
        response = await client.call("describe_acls", version, DescribeAclsRequest(*EVERY))
        assert [one.principal for resource in response.resources for one in resource.acls] == ["User:bob"]


async def test_an_invalid_acl_is_rejected_individually() -> None:
    wrong = [
        (TOPIC, "", *READING[2:]),
        (CLUSTER, "mine", *READING[2:]),
        (*READING[:3], "alice", *READING[4:]),
        (*READING[:5], 99, ALLOW),
        (*READING[:2], MATCH, *READING[3:]),
    ]
    async with served() as listener:
        listener.node.access = memory_access([ANONYMOUS])
        client = await listener.connect()
        created = await client.call(
            "create_acls", 3, CreateAclsRequest([AclCreation(*one) for one in (*wrong, READING)])
        )
        assert [one.error_code for one in created.results] == [42] * len(wrong) + [0]
        assert created.results[0].error_message == "Invalid empty resource name"
        assert len(listener.node.access.acls()) == 1


async def test_a_client_that_copies_acls_locks_nobody_out() -> None:
    """MirrorMaker 2 does this by default, also into a cluster that has no ACLs yet."""
    async with served() as listener:
        client = await listener.connect()
        created = await client.call("create_acls", 3, CreateAclsRequest([AclCreation(*READING)]))
        assert [one.error_code for one in created.results] == [54]
        assert "no user could change ACLs" in (created.results[0].error_message or "")
        assert not listener.node.access.has_acls


async def test_only_cluster_administrators_are_authorized() -> None:
    async with served() as listener:
        client = await listener.connect()
        await listener.node.access.add_acls([acl("User:admin", Operation.ALL, CLUSTER_NAME, kind=ResourceType.CLUSTER)])
        described = await client.call("describe_acls", 3, DescribeAclsRequest(*EVERY))
        assert (described.error_code, described.error_message) == (
            31,
            "User:ANONYMOUS from 127.0.0.1 is not authorized to describe the cluster",
        )
        created = await client.call("create_acls", 3, CreateAclsRequest([AclCreation(*READING)]))
        deleted = await client.call("delete_acls", 3, DeleteAclsRequest([DeleteAclsFilter(*EVERY)]))
        quotas = await client.call("describe_client_quotas", 1, DescribeClientQuotasRequest())
        entry = EntryData([EntityData("user", "a")], [OpData("producer_byte_rate", 5)])
        altered = await client.call("alter_client_quotas", 1, AlterClientQuotasRequest([entry]))
        users = await client.call("describe_user_scram_credentials", 0, DescribeUserScramCredentialsRequest(None))
        removal = AlterUserScramCredentialsRequest([ScramCredentialDeletion("a", 1)])
        removed = await client.call("alter_user_scram_credentials", 0, removal)
        responses = [
            *created.results,
            *deleted.filter_results,
            quotas,
            *altered.entries,
            users,
            *removed.results,
        ]
        assert [one.error_code for one in responses] == [31] * 6
        assert len(listener.node.access.acls()) == 1
        assert not listener.node.access.quotas()


async def test_admin_clients_are_told_to_rediscover_the_controller_while_the_catalog_has_no_leader() -> None:
    async with served() as listener:
        listener.node.access = memory_access([ANONYMOUS])
        listener.node.access._changes.rejection = NotLeaderError()
        client = await listener.connect()
        created = await client.call("create_acls", 3, CreateAclsRequest([AclCreation(*READING)]))
        assert [one.error_code for one in created.results] == [41]


def quota(key: str, value: float, *entity: tuple[str, str | None], is_removed: bool = False) -> EntryData:
    return EntryData([EntityData(*part) for part in entity], [OpData(key, value, is_removed)])


@pytest.mark.parametrize("version", [0, 1])
async def test_quotas_are_altered_and_described_by_filter(version: int) -> None:
    produced, both = "producer_byte_rate", (("user", "alice"), ("client-id", None))
    async with served() as listener:
        client = await listener.connect()

        async def alter(*entries: EntryData, is_dry_run: bool = False) -> list[int]:
            response = await client.call("alter_client_quotas", version, AlterClientQuotasRequest(entries, is_dry_run))
            assert [list(one.entity) for one in response.entries] == [list(one.entity) for one in entries]
            return [one.error_code for one in response.entries]

        async def described(*components: ComponentData, is_strict: bool = False) -> list[dict[str, str | None]]:
            request = DescribeClientQuotasRequest(components, is_strict)
            response = await client.call("describe_client_quotas", version, request)
            assert response.error_code == 0
            return [{part.entity_type: part.entity_name for part in one.entity} for one in response.entries]

        assert await alter(quota(produced, 1, ("user", "never")), is_dry_run=True) == [0]
        assert await alter(
            quota(produced, 1024, ("user", "alice")),
            quota(produced, 512, *both),
            quota("connection_creation_rate", 9, ("ip", None)),
            quota(produced, 0, ("user", "bob")),
            quota("speed", 1, ("user", "bob")),
            quota(produced, 1, ("user", "")),
            quota(produced, 1, ("user", "a"), ("user", "b")),
            quota(produced, 1, ("planet", "b")),
        ) == [0, 0, 0, 42, 42, 42, 42, 42]
        alice, of_both, of_ip = {"user": "alice"}, {"user": "alice", "client-id": None}, {"ip": None}
        assert await described() == [of_ip, alice, of_both]
        assert await described(ComponentData("user", 0, "alice")) == [alice, of_both]
        assert await described(ComponentData("user", 0, "alice"), is_strict=True) == [alice]
        assert await described(ComponentData("client-id", 1, None)) == [of_both]
        assert await described(ComponentData("ip", 2, None)) == [of_ip]
        assert await alter(quota(produced, 0, ("user", "alice"), is_removed=True)) == [0]
        assert await described(ComponentData("user", 2, None)) == [of_both]


@pytest.mark.parametrize(
    ("components", "code"),
    [
        ([ComponentData("", 0, "a")], 42),
        ([ComponentData("planet", 0, "a")], 35),
        ([ComponentData("user", 0, "a"), ComponentData("user", 0, "b")], 42),
        ([ComponentData("user", 0, "a"), ComponentData("ip", 1, None)], 42),
        ([ComponentData("user", 7, "a")], 42),
        ([ComponentData("user", 0, None)], 42),
        ([ComponentData("user", 1, "a")], 42),
    ],
)
async def test_an_invalid_quota_filter_is_rejected(components: list[ComponentData], code: int) -> None:
    async with served() as listener:
        request = DescribeClientQuotasRequest(components)
        response = await (await listener.connect()).call("describe_client_quotas", 1, request)
        assert (response.error_code, response.entries) == (code, None)


def test_no_request_shows_a_hashed_password() -> None:
    assert repr(ScramCredentialUpsertion("alice", 1, 4096, b"salt", b"proof")) == (
        "ScramCredentialUpsertion(name='alice', mechanism=1, iterations=4096, salt=b'salt', salted_password=…)"
    )


async def test_a_user_is_created_with_a_hashed_password_and_deleted() -> None:
    salted = hashlib.pbkdf2_hmac("sha256", b"pencil", b"salt", 4096)
    async with served() as listener:
        client = await listener.connect()

        async def alter(*changes: ScramCredentialDeletion | ScramCredentialUpsertion) -> dict[str, int]:
            deletions = [one for one in changes if isinstance(one, ScramCredentialDeletion)]
            upsertions = [one for one in changes if isinstance(one, ScramCredentialUpsertion)]
            request = AlterUserScramCredentialsRequest(deletions, upsertions)
            response = await client.call("alter_user_scram_credentials", 0, request)
            return {one.user: one.error_code for one in response.results}

        def make_upsertion(name: str, mechanism: int = 1, iterations: int = 4096) -> ScramCredentialUpsertion:
            return ScramCredentialUpsertion(name, mechanism, iterations, b"salt", salted)

        assert await alter(
            make_upsertion("alice"),
            make_upsertion("alice", 2),
            make_upsertion("twice"),
            make_upsertion("twice"),
            make_upsertion("few", 1, 4095),
            make_upsertion(""),
            make_upsertion("odd", 9),
        ) == {"alice": 0, "twice": 92, "few": 93, "": 93, "odd": 33}
        credential = listener.node.access.find_credential("alice", Mechanism.SCRAM_SHA_256)
        assert credential is not None
        assert verify_password(credential, Mechanism.SCRAM_SHA_256, "pencil")

        request = DescribeUserScramCredentialsRequest([UserName(one) for one in ("alice", "nobody", "x", "x")])
        response = await client.call("describe_user_scram_credentials", 0, request)
        assert {one.user: one.error_code for one in response.results} == {"alice": 0, "nobody": 91, "x": 92}
        infos = [(one.mechanism, one.iterations) for one in response.results[0].credential_infos]
        assert infos == [(1, 4096), (2, 4096)]
        everybody = await client.call("describe_user_scram_credentials", 0, DescribeUserScramCredentialsRequest(None))
        assert [one.user for one in everybody.results] == ["alice"]

        # The changes to one user are atomic.
        assert await alter(ScramCredentialDeletion("alice", 1), make_upsertion("alice", 2, 1)) == {"alice": 93}
        assert await alter(ScramCredentialDeletion("alice", 1), ScramCredentialDeletion("nobody", 1)) == {
            "alice": 0,
            "nobody": 91,
        }
        assert [list(one.mechanisms) for one in listener.node.access.users()] == [[Mechanism.SCRAM_SHA_512]]

        # A change of mechanism never removes the user, which would stop its materialized views.
        access, remove, user_counts = listener.node.access, listener.node.access.remove_credential, []

        async def remove_and_count(*arguments) -> None:
            await remove(*arguments)
            user_counts.append(len(access.users()))

        access.remove_credential = remove_and_count
        assert await alter(ScramCredentialDeletion("alice", 2), make_upsertion("alice")) == {"alice": 0}
        assert user_counts == [1]
