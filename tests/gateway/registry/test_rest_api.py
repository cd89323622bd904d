"""Confluent's REST API on one node."""

import json
from base64 import b64encode
from contextlib import asynccontextmanager

import pytest

from sharding.access.interfaces import CLUSTER_NAME, Mechanism, Operation, ResourceType
from sharding.access.users import ITERATIONS_MIN, derive_credential
from sharding.api.topics import NewTopic
from sharding.errors import InvalidConfigError, InvalidRequestError, PolicyViolationError
from store.model.events import Record
from tests.gateway.http.test_authentication import FakeTokenChecker
from tests.gateway.registry.test_state import confluent_schema
from tests.sharding.access.samples import acl
from tests.support.built_in_registry import RegistryClient, record_schema
from tests.support.node_cluster import node_cluster
from tests.support.partitions import append

pytestmark = pytest.mark.virtual_time

V1 = record_schema(a="int")
V2 = record_schema(a="int", b={"type": "int", "default": 0})
INCOMPATIBLE = record_schema(a="string")
LAX = record_schema(**{"a-b": {"type": "string", "default": None}})
ADOPT = "/api/v1/schema-registry/adopt"


@asynccontextmanager
async def open_registry(*, tokens=None, **server):
    async with node_cluster(1, components={"server": server}) as cluster:
        yield RegistryClient(cluster[1].assembly, tokens=tokens)


async def mirror(client, *records):
    """Write `_schemas` as another registry does."""
    topic = await client.node.topic_admin.create_topic(NewTopic(name="_schemas", partitions=1))
    rows = [Record(index, 1, one.key, one.value) for index, one in enumerate(records)]
    await append(client.node.partitions.get(topic, 0), rows, now_ms=1)


async def test_schemas_are_registered_found_and_checked():
    async with open_registry() as client:
        assert await client.get("/subjects") == []
        assert await client.fail("POST", "/subjects/t-value/versions", {"schema": "{"}) == 42201
        assert await client.fail("DELETE", "/subjects/t-value") == 40401
        assert client.node.topics.all() == [], "Only a valid change creates the topic."
        first = await client.register("t-value", json.dumps(json.loads(V1), indent=2))
        second = await client.register("t-value", V2)
        assert first != second
        assert min(first, second) >= 100_000_000
        assert [await client.register(subject, V1) for subject in ("t-value", "a%2Fb%25%C3%A9")] == [first] * 2
        assert await client.fail("POST", "/subjects/t-value/versions", {"schema": INCOMPATIBLE}) == 40901

        assert await client.get("/subjects/") == ["a/b%é", "t-value"]
        assert await client.get("/subjects?subjectPrefix=t&offset=0&limit=-1&deleted=False") == ["t-value"]
        assert await client.get("/subjects/t-value/versions?offset=1&limit=1") == [2]
        latest = await client.get("/subjects/t-value/versions/latest")
        expected = {"subject": "t-value", "version": 2, "id": second, "schemaType": "AVRO", "schema": V2}
        assert latest == expected | {"guid": latest["guid"]}
        assert await client.call("POST", "/subjects/t-value", {"schema": f" {V2}"}) == latest
        assert await client.get(f"/schemas/guids/{latest['guid']}") == latest
        assert await client.get(f"/schemas/guids/{latest['guid']}/ids") == [{"context": ".", "id": second}]
        assert (await client.send("GET", f"/schemas/ids/{first}/schema")).body.decode() == V1
        assert (await client.get(f"/schemas/ids/{first}?subject=t-value&fetchMaxId=true"))["maxId"] == max(
            first, second
        )
        assert await client.get(f"/schemas/ids/{first}/subjects") == ["a/b%é", "t-value"]
        assert [one["version"] for one in await client.get("/schemas?latestOnly=true")] == [1, 2]
        assert await client.get("/associations/resources/-/t") == []

        check = "/compatibility/subjects/t-value/versions"
        assert await client.call("POST", f"{check}/1", {"schema": V2}) == {"is_compatible": True}
        verdict = await client.call("POST", f"{check}?verbose=true", {"schema": INCOMPATIBLE})
        assert (verdict["is_compatible"], bool(verdict["messages"])) == (False, True)
        for code, method, target, body in [
            (40401, "GET", "/subjects/none/versions/1", None),
            (40402, "GET", "/subjects/t-value/versions/3", None),
            (40402, "POST", f"{check}/3", {"schema": V1}),
            (40403, "GET", "/schemas/ids/1", None),
            (40403, "POST", "/subjects/t-value", {"schema": INCOMPATIBLE}),
            (42202, "GET", "/subjects/t-value/versions/0", None),
            (42201, "POST", "/subjects/x/versions", {"schema": V1, "schemaType": "XML"}),
            (42208, "POST", "/subjects/:.eu:x/versions", {"schema": V1}),
            (42208, "POST", "/subjects/__deleted.x/versions", {"schema": V1}),
            (42208, "GET", "/subjects/%FF/versions", None),
            (42210, "POST", "/subjects/x/versions", {"schema": V1, "ruleSet": {"domainRules": [{}]}}),
            (40001, "POST", "/subjects/x/versions", {"schema": 5}),
            (40001, "POST", "/subjects/x/versions", {"schema": V1, "id": 1 << 70}),
            (40001, "POST", "/subjects/x/versions", {"schema": V1, "metadata": {"properties": {"a": [1]}}}),
            (40001, "GET", "/subjects?limit=many", None),
        ]:
            assert await client.fail(method, target, body) == code, target


async def test_metadata_makes_another_version_by_which_it_is_found():
    async with open_registry() as client:
        plain = await client.register("a", V1, metadata={"tags": {}, "properties": None}, ruleSet={"domainRules": []})
        owned = await client.register("a", V1, metadata={"properties": {"owner": "ann"}})
        assert plain != owned
        assert "metadata" not in await client.get(f"/schemas/ids/{plain}")
        assert (await client.get("/subjects/a/metadata?key=owner&value=ann"))["id"] == owned
        assert await client.fail("GET", "/subjects/a/metadata?key=owner&value=bob") == 40403


async def test_deletion_has_two_steps_and_never_frees_an_id():
    async with open_registry() as client:
        shared = await client.register("shared", record_schema("S", n="int"))
        references = [{"name": "S", "subject": "shared", "version": -1}]
        user = await client.register("t-value", record_schema(s="S"), references=references)
        assert await client.get("/subjects/shared/versions/1/referencedby") == [user]
        assert await client.fail("DELETE", "/subjects/shared") == 42206
        assert await client.fail("DELETE", "/subjects/t-value?permanent=true") == 40405
        assert await client.fail("DELETE", "/subjects/t-value/versions/1?permanent=true") == 40407
        assert await client.call("DELETE", "/subjects/t-value/versions/latest") == 1
        assert await client.fail("DELETE", "/subjects/t-value/versions/1") == 40406
        assert await client.fail("DELETE", "/subjects/t-value") == 40404
        assert await client.get("/subjects?deletedOnly=true") == ["t-value"]
        assert (await client.get("/subjects/t-value/versions/1?deleted=true"))["deleted"]
        assert (await client.get(f"/schemas/ids/{user}"))["references"][0]["version"] == 1
        assert await client.call("DELETE", "/subjects/t-value?permanent=true") == [1]
        await client.purge("/subjects/shared")

        assert await client.get("/subjects?deleted=true") == []
        assert await client.fail("GET", f"/schemas/ids/{user}") == 40403
        assert await client.register("shared", record_schema("S", other="string")) not in {shared, user}
        assert await client.get("/subjects/shared/versions") == [1]
        resolved = (await client.get(f"/schemas/ids/{user}?deleted=true&format=resolved"))["schema"]
        assert json.loads(resolved)["fields"][0]["type"]["fields"] == [{"name": "n", "type": "int"}]


async def test_levels_and_modes_apply_by_subject_or_by_default():
    async with open_registry() as client:
        assert await client.get("/config") == {"compatibilityLevel": "BACKWARD"}
        assert await client.fail("GET", "/config/a") == 40408
        assert await client.fail("PUT", "/config", {"compatibility": "SIDEWAYS"}) == 42203
        assert await client.fail("PUT", "/config", {"alias": "b"}) == 42205
        assert await client.call("PUT", "/config/a", {"compatibility": "none"}) == {"compatibility": "NONE"}
        await client.call("PUT", "/config", {"normalize": True})
        assert await client.get("/config/a") == {"compatibilityLevel": "NONE", "normalize": True}
        first = await client.register("a", V1)
        await client.register("a", INCOMPATIBLE)
        assert (await client.call("DELETE", "/config/a"))["compatibilityLevel"] == "NONE"
        assert (await client.get("/config/a?defaultToGlobal=true"))["compatibilityLevel"] == "BACKWARD"

        await client.call("PUT", "/mode", {"mode": "READONLY"})
        assert await client.register("a", V1) == first
        assert await client.fail("POST", "/subjects/b/versions", {"schema": V1}) == 42205
        assert await client.fail("DELETE", "/subjects/a") == 42205
        assert await client.fail("PUT", "/mode", {"mode": "IMPORT"}) == 42205
        assert await client.fail("PUT", "/mode", {"mode": "ANY"}) == 42204
        assert await client.fail("GET", "/mode/b") == 40409
        assert await client.call("PUT", "/mode/b", {"mode": "IMPORT"}) == {"mode": "IMPORT"}
        assert [await client.register("b", V2, id=57, version=3) for _ in range(2)] == [57, 57]
        assert await client.get("/subjects/b/versions") == [3]
        for body in ({"id": 57}, {"id": 58, "version": 3}, {}):
            assert await client.fail("POST", "/subjects/b/versions", {"schema": INCOMPATIBLE, **body}) == 42205
        assert await client.call("DELETE", "/mode") == {"mode": "READONLY"}
        await client.purge("/subjects/b")
        assert await client.fail("GET", "/mode/b") == 40409
        await client.call("PUT", "/mode/b", {"mode": "IMPORT"})
        assert await client.fail("POST", "/subjects/b/versions", {"schema": INCOMPATIBLE, "id": 57}) == 42205
        assert await client.fail("POST", "/subjects/c/versions", {"schema": V1, "id": 99}) == 42205


async def test_the_managed_topic_is_protected_and_a_new_one_has_other_ids():
    async with open_registry() as client:
        first, node = await client.register("a", V1), client.node
        admin, topic = node.topic_admin, node.topics.get("_schemas")
        for change in (admin.delete_topic("_schemas"), admin.create_partitions("_schemas", 2)):
            with pytest.raises(InvalidRequestError, match=r"schema\.registry\.managed=false"):
                await change
        with pytest.raises(PolicyViolationError):
            await node.partitions.get(topic, 0).raise_log_start(1)
        for name, value in [
            ("cleanup.policy", "compact,delete"),
            ("cleanup.policy", None),
            ("delete.retention.ms", "1"),
        ]:
            with pytest.raises(InvalidConfigError, match=name):
                await admin.set_topic_configs("_schemas", {name: value})
        insert = await client.send("POST", "/api/v1/topics/_schemas/records", {"records": [{"key": "k", "value": 1}]})
        assert (insert.status, insert.json()["title"]) == (400, "INVALID_TOPIC_EXCEPTION")

        await admin.set_topic_configs("_schemas", {"schema.registry.managed": "false"})
        await admin.delete_topic("_schemas")
        assert await client.get("/subjects") == []
        assert await client.register("a", INCOMPATIBLE) != first
        assert await client.fail("GET", f"/schemas/ids/{first}") == 40403


async def test_a_topic_of_another_registry_is_read_only_until_it_is_adopted():
    async with open_registry() as client:
        assert (await client.send("POST", ADOPT)).status == 400
        await mirror(client, confluent_schema("t-value", 4, 21, json.dumps(json.loads(V1), sort_keys=True)))
        assert await client.get("/api/v1/schema-registry") == {"state": "foreign", "subjects": 1, "schemas": 1}
        assert await client.get("/mode") == {"mode": "READONLY"}
        assert await client.register("t-value", V1) == 21
        assert await client.fail("POST", "/subjects/t-value/versions", {"schema": V2}) == 42205
        assert await client.fail("PUT", "/mode", {"mode": "READWRITE"}) == 42205
        assert (await client.call("POST", ADOPT))["state"] == "managed"
        assert await client.register("t-value", V2) > 100_000_000
        assert await client.get("/subjects/t-value/versions") == [4, 5]


async def test_a_topic_with_contexts_is_not_adopted():
    async with open_registry() as client:
        await mirror(client, confluent_schema(":.eu:a", 1, 1, V1))
        assert "contexts" in (await client.send("POST", ADOPT)).json()["detail"]


async def test_an_external_registry_turns_it_off():
    async with open_registry(schema_registry_url="http://registry.invalid") as client:
        assert await client.fail("GET", "/subjects") == 42299
        assert await client.fail("POST", "/subjects/a/versions", {"schema": V1}) == 42299
        assert (await client.get("/api/v1/schema-registry"))["state"] == "external"


async def test_a_subject_has_the_acls_of_its_topic():
    async with open_registry() as client:
        secret, access = await client.register("secret-value", V2), client.node.access
        await client.call("PUT", "/mode/imported", {"mode": "IMPORT"})
        await client.call("POST", "/subjects/imported/versions", {"schema": '"long"', "id": 2**31 - 1})
        credential = derive_credential("pw", Mechanism.SCRAM_SHA_256, b"salt", ITERATIONS_MIN)
        await access.set_credential("bob", Mechanism.SCRAM_SHA_256, credential)
        await access.add_acls(
            [
                acl("User:*", Operation.ALL, CLUSTER_NAME, kind=ResourceType.CLUSTER),
                acl("User:bob", Operation.WRITE, "orders"),
                acl("User:bob", Operation.ALL, "_schemas.acme.", is_prefix=True),
            ]
        )
        bob = {"authorization": f"Basic {b64encode(b'bob:pw').decode()}"}
        for subject in ("orders-key", "acme.Order"):
            own = await client.call("POST", f"/subjects/{subject}/versions", {"schema": V1}, **bob)
        assert await client.get("/subjects", **bob) == ["acme.Order", "orders-key"]
        assert len(await client.get("/schemas", **bob)) == 2
        assert (await client.get(f"/schemas/ids/{own['id']}", **bob))["schema"] == V1
        assert (await client.get(f"/schemas/ids/{own['id']}?fetchMaxId=true", **bob))["maxId"] == own["id"]
        assert await client.fail("GET", "/subjects") == 40101
        references = [{"name": "R", "subject": "secret-value", "version": 1}]
        for method, target, body in [
            ("GET", f"/schemas/ids/{secret}", None),
            ("GET", "/subjects/secret-value/versions", None),
            ("GET", "/subjects/__deleted.secret-value/versions/1", None),
            ("POST", "/subjects/orders-value/versions", {"schema": '["R"]', "references": references}),
            ("DELETE", "/subjects/orders-key", None),
            ("PUT", "/config/orders-key", {"compatibility": "NONE"}),
            ("PUT", "/config", {"compatibility": "NONE"}),
        ]:
            assert await client.fail(method, target, body, **bob) == 40301, target
        for method, subject, options in [
            ("POST", "common.proto", "Write --topic _schemas.common.proto"),
            ("GET", "common.proto", "Describe --topic _schemas.common.proto"),
            ("GET", "a;b", "Describe --topic '_schemas.a;b'"),
        ]:
            denied = await client.send(method, f"/subjects/{subject}/versions", {"schema": V1}, **bob)
            assert denied.json()["message"].endswith(f"timesplit acls add --allow User:bob --operation {options}")
        assert "--topic" not in (await client.send("GET", "/subjects/*-value/versions", None, **bob)).json()["message"]
        # An imported id changes how the records of every topic are decoded.
        await client.call("PUT", "/mode/acme.New", {"mode": "IMPORT"}, **bob)
        assert await client.fail("POST", "/subjects/acme.New/versions", {"schema": V1, "id": 1}, **bob) == 42205


async def test_a_bearer_token_has_the_acls_of_its_user(monkeypatch):
    async with open_registry(tokens=FakeTokenChecker()) as client:
        monkeypatch.setattr("tests.gateway.http.test_authentication.NOW", client.node.now_ms() + 3_600_000)
        cluster = acl("User:*", Operation.ALL, CLUSTER_NAME, kind=ResourceType.CLUSTER)
        await client.node.access.add_acls([cluster, acl("User:carol", Operation.WRITE, "t")])
        request = "POST", "/subjects/t-value/versions", {"schema": V1}
        assert (await client.call(*request, authorization="Bearer carol"))["version"] == 1
        assert await client.fail(*request, authorization="Bearer dave") == 40301
        assert await client.fail(*request, authorization="Bearer late") == 40101


async def test_the_options_of_confluents_java_client_are_applied_or_rejected():
    async with open_registry() as client:
        await client.register("a", V1)
        assert await client.fail("POST", "/subjects/a/versions?normalize=false&force=true", {"schema": V2}) == 42205
        assert await client.fail("POST", "/subjects/a/versions", {"schema": V2, "schemaTagsToAdd": [{}]}) == 42201
        assert (await client.call("POST", "/compatibility/subjects/a/versions/", {"schema": V2}))["is_compatible"]
        user = await client.register("b", '["R"]', references=[{"name": "R", "subject": "a", "version": 1}])
        await client.call("DELETE", "/subjects/b")
        assert await client.get("/subjects/a/versions/1/referencedby?deleted=false") == []
        assert await client.get("/subjects/a/versions/1/referencedby?deleted=true") == [user]


async def test_only_a_new_version_is_validated_and_a_known_one_may_come_with_its_id():
    async with open_registry() as client:
        await client.call("PUT", "/mode", {"mode": "IMPORT"})
        assert await client.register("a", LAX, id=7, version=3) == 7
        assert await client.register("json", '{"required": true}', schemaType="JSON", id=8) == 8
        assert await client.fail("POST", "/subjects/b/versions", {"schema": '"Missing"', "id": 9}) == 42201
        respelled = json.dumps(json.loads(LAX), sort_keys=True)
        for mode in ("READONLY", "READWRITE"):
            await client.call("PUT", "/mode", {"mode": mode})
            for members in ({}, {"id": 7}, {"id": 7, "version": 3}):
                assert await client.register("a", respelled, **members) == 7
            for members in ({"id": 8}, {"id": 7, "version": 4}, {"id": 7, "schema": V1}):
                assert await client.fail("POST", "/subjects/a/versions", {"schema": LAX, **members}) == 42205
        assert (await client.call("POST", "/subjects/a", {"schema": respelled}))["id"] == 7
        assert await client.fail("POST", "/subjects/b/versions", {"schema": LAX}) == 42201
        await client.register("b", '["R"]', references=[{"name": "R", "subject": "a", "version": 3}])
        await client.register("a", record_schema())
        assert await client.get("/subjects/a/versions") == [3, 4]


async def test_validate_new_schemas_applies_by_subject_or_by_default():
    async with open_registry() as client:
        assert await client.call("PUT", "/config", {"validateNewSchemas": False}) == {"validateNewSchemas": False}
        await client.call("PUT", "/config/strict", {"validateNewSchemas": "true"})
        await client.call("PUT", "/config/lax", {"compatibility": "FULL"})
        assert await client.get("/config/lax") == {"compatibilityLevel": "FULL", "validateNewSchemas": False}
        for prefix in ("/compatibility", ""):
            await client.call("POST", f"{prefix}/subjects/lax/versions", {"schema": LAX})
            assert await client.fail("POST", f"{prefix}/subjects/strict/versions", {"schema": LAX}) == 42201
        assert await client.fail("POST", "/subjects/lax/versions", {"schema": V1}) == 40901
        assert (
            await client.fail("POST", "/subjects/j/versions", {"schema": '{"type": 1}', "schemaType": "JSON"}) == 42201
        )
