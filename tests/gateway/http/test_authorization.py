"""Managing users, ACLs and quotas over HTTP, and authorization of every route."""

import json
import re
from base64 import b64encode

import pytest
from starlette.applications import Starlette
from starlette.routing import Mount, Route

from gateway.audit import AuditLog
from gateway.authentication.login_throttle import LoginThrottle
from gateway.authentication.request_auth import AuthServices
from gateway.http.api_route import OPEN
from gateway.http.middleware import RequestMiddleware
from gateway.http.registry_operations import RegistryRoute
from sharding.access.interfaces import (
    ANONYMOUS,
    CLUSTER_NAME,
    AclFilter,
    Mechanism,
    Operation,
    Principal,
    QuotaEntity,
    QuotaKey,
    ResourceType,
)
from sharding.access.users import ITERATIONS_MIN, derive_credential, verify_password
from tests.gateway.http.test_app import API, ApiHarness, assert_problem, get, post, run
from tests.sharding.access.samples import acl
from tests.support.asgi import AsgiResponse
from tests.support.memory_access import memory_access
from tests.support.openapi_validator import OpenApiValidator, index_routes, list_declared

READING = {"principal": "alice", "operation": "Read", "resource_type": "topic", "name": "orders"}
SHOWN = {
    "principal": "User:alice",
    "permission": "allow",
    "operation": "read",
    "resource_type": "topic",
    "name": "orders",
    "pattern": "literal",
    "host": "*",
}


def basic(name: str, password: str) -> str:
    return f"Basic {b64encode(f'{name}:{password}'.encode()).decode()}"


ADMIN, BOB = basic("admin", "root"), basic("bob", "builder")


async def make_secured_api(audit: AuditLog | None = None) -> ApiHarness:
    """Return an API with one administrator, and with the user bob, who has no permissions."""
    api = ApiHarness(logins=AuthServices(throttle=LoginThrottle(first_delay_ms=0), audit=audit or AuditLog()))
    access = api.node.access = memory_access([Principal("admin")])
    for name, password in {"admin": "root", "bob": "builder"}.items():
        made = derive_credential(password, Mechanism.SCRAM_SHA_256, b"salt", ITERATIONS_MIN)
        await access.set_credential(name, Mechanism.SCRAM_SHA_256, made)
    await access.add_acls([acl("User:admin", Operation.ALL, CLUSTER_NAME, kind=ResourceType.CLUSTER)])
    return api


def make_open_api() -> ApiHarness:
    api = ApiHarness()
    api.node.access = memory_access([ANONYMOUS])
    return api


def put(path: str, body: bytes, api: ApiHarness) -> AsgiResponse:
    return run(lambda client: client.request("PUT", API + path, [body]), api)


def delete(path: str, query: str, api: ApiHarness) -> AsgiResponse:
    return run(lambda client: client.request("DELETE", API + path, query=query), api)


def test_a_user_is_created_gets_a_new_password_and_is_deleted() -> None:
    api = make_open_api()
    made = put("/users/team/ann", b'{"password": "first"}', api)
    shown = {"name": "team/ann", "mechanisms": {"SCRAM-SHA-256": 8192, "SCRAM-SHA-512": 8192}, "is_super": False}
    assert (made.status, made.json()) == (201, shown | {"is_first": True})
    assert put("/users/team/ann", b'{"password": "second"}', api).status == 200
    for mechanism in Mechanism:
        credential = api.node.access.find_credential("team/ann", mechanism)
        assert credential is not None
        assert verify_password(credential, mechanism, "second")
    response = get(f"{API}/users", "", api)
    assert response.json() == {"users": [shown]}
    assert_problem(put("/users/x", b'{"password": ""}', api), 400, "password must have")
    rejected = put("/users/x", b'{"password": "hidden", "more": 1}', api)
    assert_problem(rejected, 400, "more")
    assert b"hidden" not in rejected.body
    assert delete("/users/team/ann", "", api).status == 204
    assert_problem(delete("/users/team/ann", "", api), 404, "'team/ann' does not exist")


def test_acls_are_added_listed_and_removed() -> None:
    api = make_open_api()
    acls = f"{API}/acls"
    response = post(acls, {"acls": [READING]}, api)
    assert (response.status, response.json()) == (201, {"acls": [SHOWN]})
    more = {"principal": "User:*", "operation": "DescribeConfigs", "resource_type": "cluster", "permission": "deny"}
    assert post(acls, {"acls": [more]}, api).json()["acls"][0]["name"] == CLUSTER_NAME
    assert len(get(acls, "", api).json()["acls"]) == 2
    for query in (
        "principal=alice",
        "name=orders&pattern=match",
        "permission=allow",
        "operation=READ",
        "host=*&name=orders",
    ):
        assert get(acls, query, api).json() == {"acls": [SHOWN]}, query
    assert_problem(delete("/acls", "", api), 400, "at least one filter")
    assert_problem(delete("/acls", "force=true", api), 400, "at least one filter")
    assert delete("/acls", "principal=User:alice", api).json() == {"removed": [SHOWN]}
    assert delete("/acls", "principal=User:alice", api).json() == {"removed": []}


@pytest.mark.parametrize(
    ("changes", "fragment"),
    [
        ({"operation": "fly"}, "operation: 'fly' must be one of any, all, read"),
        ({"resource_type": "unknown"}, "resource_type"),
        ({"pattern": "match"}, "Invalid patternType MATCH"),
        ({"name": ""}, "empty resource name"),
        ({"colour": "red"}, "colour"),
    ],
)
def test_an_invalid_acl_is_rejected(changes: dict[str, str], fragment: str) -> None:
    api = make_open_api()
    assert_problem(post(f"{API}/acls", {"acls": [READING | changes]}, api), 400, fragment)
    assert not api.node.access.has_acls


def test_the_first_acl_must_leave_a_principal_who_can_change_acls() -> None:
    api = ApiHarness()
    rejected = post(f"{API}/acls", {"acls": [READING]}, api)
    assert_problem(rejected, 409, "no user could change ACLs")
    assert rejected.json()["title"] == "WOULD_LOCK_OUT"
    assert post(f"{API}/acls", {"acls": [READING], "force": True}, api).status == 201
    # The ACL has taken effect.
    assert_problem(post(f"{API}/acls", {"acls": [READING]}, api), 401, "not authorized to alter the cluster")


def test_quotas_are_set_lifted_and_removed() -> None:
    api = make_open_api()
    quotas = f"{API}/quotas"
    one = {"user": "alice", "client_id": "", "ip": None, "limits": {"producer_byte_rate": 1024.0}}
    body = b'{"user": "alice", "client_id": "", "limits": {"producer_byte_rate": 1024, "consumer_byte_rate": null}}'
    assert put("/quotas", body, api).json() == one
    assert get(quotas, "", api).json() == {"quotas": [one]}
    assert QuotaEntity("alice", "") in api.node.access.quotas()
    assert_problem(put("/quotas", b'{"user": "a", "limits": {"speed": 1}}', api), 400, "speed")
    assert_problem(put("/quotas", b'{"limits": {"producer_byte_rate": 1}}', api), 400, "empty client quota entity")
    assert_problem(delete("/quotas", "user=alice", api), 404, "exactly this")
    assert delete("/quotas", "user=alice&client_id=", api).status == 204
    assert get(quotas, "", api).json() == {"quotas": []}


NAMED = {"{topic}": "t", "{group}": "g", "{user}": "u", "{shard}": "1", "{node}": "7"}
BODIES = {
    "POST /topics": {"name": "new"},
    "PATCH /topics/{topic}": {"partitions": 9},
    "POST /mirrors/offsets": {"group": "g"},
}
OPEN_TO_ALL = {name for name, route in index_routes().items() if route.permission == OPEN} | {
    "GET /cluster",
    "GET /time",
}

# These have other error bodies, and their own tests of authorization.
OTHER_APIS = {name for name, operation in index_routes().items() if operation.error_type is not None}


def list_routes(app: Starlette) -> list[Route]:
    mounted = [one for mount in app.routes if isinstance(mount, Mount) for one in mount.routes or []]
    return [one for one in [*app.routes, *mounted] if isinstance(one, Route)]


def test_every_route_is_declared_exactly_once() -> None:
    documented = ApiHarness().client().app
    assert isinstance(documented, OpenApiValidator)
    around = documented.app
    assert isinstance(around, RequestMiddleware)
    assert isinstance(around.app, Starlette)
    served = {
        f"{method} {re.sub(r':[a-z]+', '', route.path)}"
        for route in list_routes(around.app)
        for method in route.methods or ()
        if method != "HEAD"
    }
    assert len(served) == len(list_declared())
    assert served == index_routes().keys()


@pytest.mark.parametrize("name", sorted(index_routes().keys() - OPEN_TO_ALL - OTHER_APIS))
async def test_a_request_without_a_matching_acl_is_denied(name: str) -> None:
    """Check for 401 without a login and 403 with the missing permission. Neither reveals whether a topic exists."""
    api = await make_secured_api()
    client, (method, path) = api.client(), name.split()
    for template, text in NAMED.items():
        path = path.replace(template, text)
    is_registry = isinstance(index_routes()[name], RegistryRoute)
    path = path if name == "GET /metrics" or is_registry else API + path
    body = [json.dumps(BODIES.get(name, {})).encode()]
    for who, status in [({}, 401), ({"authorization": BOB}, 403)]:
        for target in (path, path.replace("/t/", "/none/")):
            response = await client.request(method, target, body, **who)
            assert response.status == status, response
            if is_registry:
                assert response.json()["error_code"] == status * 100 + 1
            else:
                assert response.json()["title"].endswith("_AUTHORIZATION_FAILED")
            assert ("www-authenticate" in response.headers) == (status == 401)
    assert not api.stream.requests


@pytest.mark.parametrize(
    ("operation", "status"), [(Operation.READ, 200), (Operation.WRITE, 200), (Operation.DESCRIBE, 403)]
)
async def test_read_or_write_permission_allows_a_flush(operation: Operation, status: int) -> None:
    api = await make_secured_api()
    await api.node.access.add_acls([acl("User:bob", operation, "t")])
    assert (await api.client().request("POST", f"{API}/topics/t/flush", authorization=BOB)).status == status


@pytest.mark.parametrize("route", ["unread", "proposal", "time-survey"])
async def test_routes_that_quote_records_need_read(route: str) -> None:
    api = await make_secured_api()
    others = [Operation.DESCRIBE, Operation.WRITE, Operation.ALTER, Operation.ALTER_CONFIGS]
    await api.node.access.add_acls([acl("User:bob", operation, "t") for operation in others])
    assert (await api.client().request("GET", f"{API}/topics/t/{route}", authorization=BOB)).status == 403


async def test_allowed_requests_succeed_and_listings_are_filtered_by_principal() -> None:
    api = await make_secured_api()
    api.node.add_stream("hidden")
    client = api.client()
    await api.node.access.add_acls([acl("User:bob", Operation.READ, "t")])
    assert (await client.get(f"{API}/topics/t/events", authorization=BOB)).status == 200
    assert (await client.get(f"{API}/topics/hidden/events", authorization=BOB)).status == 403
    listed = (await client.get(f"{API}/topics", authorization=BOB)).json()["topics"]
    assert [(one["name"], one["configs"]) for one in listed] == [("t", None)]
    everything = (await client.get(f"{API}/topics", authorization=ADMIN)).json()["topics"]
    assert {one["name"] for one in everything} == {"t", "hidden"}
    seen, all_of_it = [(await client.get(f"{API}/cluster", authorization=who)).json() for who in (BOB, ADMIN)]
    assert seen["nodes"] == all_of_it["nodes"] != []
    assert seen["shards"] == [] != all_of_it["shards"]


async def test_creating_and_altering_topics_needs_the_same_acls_as_in_kafka() -> None:
    api = await make_secured_api()
    client, access = api.client(), api.node.access
    await access.add_acls([acl("User:bob", Operation.CREATE, "new"), acl("User:bob", Operation.ALTER_CONFIGS, "new")])
    assert (await client.post(f"{API}/topics", {"name": "other"}, authorization=BOB)).status == 403
    assert (await client.post(f"{API}/topics", {"name": "new"}, authorization=BOB)).status == 201
    patch = f"{API}/topics/new"
    configs, partitions = b'{"configs": {"retention.ms": "5"}}', b'{"partitions": 4}'
    both = b'{"partitions": 4, "configs": {"retention.ms": "5"}}'
    assert (await client.request("PATCH", patch, [configs], authorization=BOB)).status == 200
    assert (await client.request("PATCH", patch, [partitions], authorization=BOB)).status == 403
    await access.remove_acls([AclFilter(operation=Operation.ALTER_CONFIGS)])
    await access.add_acls([acl("User:bob", Operation.ALTER, "new")])
    assert (await client.request("PATCH", patch, [partitions], authorization=BOB)).status == 200
    assert (await client.request("PATCH", patch, [both], authorization=BOB)).status == 403
    assert (await client.request("DELETE", patch, authorization=BOB)).status == 403
    await access.add_acls([acl("User:bob", Operation.DELETE, CLUSTER_NAME, kind=ResourceType.CLUSTER)])
    assert (await client.request("DELETE", patch, authorization=BOB)).status == 204


async def test_denials_and_changes_are_written_to_the_audit_log() -> None:
    lines: list[str] = []
    api = await make_secured_api(AuditLog(lines.append))
    client = api.client()
    await client.request("DELETE", f"{API}/topics/t", authorization=BOB)
    await client.request("DELETE", f"{API}/topics/t", authorization=ADMIN)
    await client.request("PUT", f"{API}/users/ann", [b'{"password": ""}'], authorization=ADMIN)
    await client.get(f"{API}/topics", authorization=ADMIN)
    entries = [(one["who"], one["what"], one["outcome"]) for one in map(json.loads, lines)]
    assert entries == [
        ("User:bob", "login by HTTP", "done"),
        ("User:bob", f"DELETE {API}/topics/t", "denied"),
        ("User:admin", "login by HTTP", "done"),
        ("User:admin", f"DELETE {API}/topics/t", "done"),
        ("User:admin", f"PUT {API}/users/ann", "failed"),
    ]


async def test_the_audit_log_names_changed_resources_as_the_kafka_listener_does() -> None:
    lines: list[str] = []
    client = (await make_secured_api(AuditLog(lines.append))).client()

    async def done(method: str, path: str, body: bytes = b"") -> list[str]:
        lines.clear()
        route_path, _, query = path.partition("?")
        response = await client.request(method, f"{API}{route_path}", [body], query=query, authorization=ADMIN)
        assert response.status < 300
        return [one["what"] for one in map(json.loads, lines) if one["what"] != "login by HTTP"]

    acl_body = b'{"acls": [{"principal": "bob", "operation": "read", "resource_type": "topic", "name": "new"}]}'
    assert await done("POST", "/topics", b'{"name": "new"}') == ["create topic 'new'"]
    changes = b'{"configs": {"retention.ms": "5"}, "partitions": 4}'
    assert await done("PATCH", "/topics/new", changes) == ["change retention.ms, partitions of topic 'new'"]
    rule = "allow User:bob from * to read literal topic 'new'"
    assert await done("POST", "/acls", acl_body) == [f"add ACL: {rule}"]
    assert await done("DELETE", "/acls?principal=User:bob&name=new") == [f"remove ACL: {rule}"]
    assert await done("DELETE", "/acls?principal=User:bob&name=new") == []
    limits = b'{"user": "bob", "client_id": "", "limits": {"producer_byte_rate": 7}}'
    of_whom = "{'user': 'bob', 'client-id': None}"
    assert await done("PUT", "/quotas", limits) == [f"change quotas of {of_whom}: producer_byte_rate=7.0"]
    lifted = f"change quotas of {of_whom}: producer_byte_rate=none"
    assert await done("DELETE", "/quotas?user=bob&client_id=") == [lifted]


async def test_an_unknown_quota_key_is_rejected_with_the_list_of_valid_keys() -> None:
    rejected = (
        await ApiHarness().client().request("PUT", f"{API}/quotas", [b'{"user": "bob", "limits": {"byte_rate": 7}}'])
    )
    assert_problem(rejected, 400, "'byte_rate' must be one of producer_byte_rate, consumer_byte_rate")


async def test_a_client_over_its_quota_is_told_to_retry_later() -> None:
    now = [100_000]
    api = ApiHarness(logins=AuthServices(now_ms=lambda: now[0]))
    client, access = api.client(), api.node.access
    limits: dict[QuotaKey, float | None] = {QuotaKey.PRODUCER_BYTE_RATE: 100, QuotaKey.CONSUMER_BYTE_RATE: 1}
    await access.change_quotas(QuotaEntity("ANONYMOUS"), limits)
    body = b'{"records": [{"value": "%s"}]}' % (b"x" * 1_470)
    records, events = f"{API}/topics/t/records", f"{API}/topics/t/events"
    # The rate is measured over ten seconds, so the client must wait for half of that.
    assert (await client.post(records, body)).status == 200
    rejected = await client.post(records, body)
    assert_problem(rejected, 429, "producer_byte_rate")
    assert rejected.headers["retry-after"] == "5"
    now[0] += 5_000
    assert (await client.post(records, body)).status == 200
    response = await client.get(events)
    assert (response.status, response.is_complete) == (200, True)
    again = await client.get(events)
    assert (again.status, int(again.headers["retry-after"])) == (429, len(response.body) - 10)
    assert (await client.get(f"{API}/topics/t")).status == 200


@pytest.mark.parametrize("operation", [Operation.WRITE, Operation.ALTER])
async def test_loading_batches_needs_both_write_and_alter(operation: Operation) -> None:
    api = await make_secured_api()
    await api.node.access.add_acls([acl("User:bob", operation, "t")])
    assert (await api.client().request("POST", f"{API}/topics/t/restore/batches", authorization=BOB)).status == 403
