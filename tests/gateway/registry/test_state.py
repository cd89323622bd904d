"""The registry's state and rules, without a node."""

import json
import random
from base64 import b64encode
from hashlib import md5
from uuid import UUID

import pytest

from gateway.registry import changes
from gateway.registry.commands import Delete, NewSchema, Register, SetConfig
from gateway.registry.errors import RegistryCode, RegistryError
from gateway.registry.records import Reference, RegistryRecord, SubjectConfig
from gateway.registry.state import RegistryState


def confluent_record(keytype, subject, value, **key):
    encoded = None if value is None else json.dumps(value).encode()
    return RegistryRecord(json.dumps({"keytype": keytype, "subject": subject, **key, "magic": 1}).encode(), encoded)


def confluent_schema(subject, version, schema_id, text, **more):
    value = {"subject": subject, "version": version, "id": schema_id, "schema": text, "deleted": False, **more}
    return confluent_record("SCHEMA", subject, value, version=version)


def build(records):
    state = RegistryState()
    for record in records:
        state.apply(record)
    return state


def register(state, subject, text, references=()):
    command, unused_id = (
        Register(subject, NewSchema(references=references)),
        max((one for one in state.copy_ids() if isinstance(one, int)), default=0) + 1,
    )
    return changes.register(state, command, text, unused_id, str(UUID(int=unused_id)))


def test_the_records_of_confluents_registry_keep_their_ids_and_deletions():
    state = build(
        [
            RegistryRecord(b'{"keytype":"NOOP","magic":0}', None),
            confluent_schema("a", 1, 1, '"int"'),
            confluent_schema("a", 2, 21, '"long"'),
            confluent_schema("b", 1, 1, '"int"'),
            confluent_schema("p", 1, 3, "syntax", schemaType="PROTOBUF", ts=5, offset=4),
            confluent_schema("gone", 1, 4, '"bytes"'),
            confluent_record("SCHEMA", "gone", None, version=1),
            confluent_record("DELETE_SUBJECT", "a", {"subject": "a", "version": 1}),
            confluent_record("CONFIG", None, {"compatibilityLevel": "FULL", "validateFields": False}),
            confluent_record("MODE", "b", {"subject": "b", "mode": "READONLY"}),
            confluent_schema(":.eu:a", 1, 1, '"string"'),
            confluent_schema("twice", 1, 21, '"string"'),
            RegistryRecord(b"\xff", b"x"),
        ]
    )
    found = [(one.subject, one.version, one.id, one.deleted) for one in state.iter_versions(has_deleted=True)]
    assert found == [("a", 1, 1, True), ("a", 2, 21, False), ("b", 1, 1, False), ("p", 1, 3, False)]
    assert (state.find_by_id(1).subject, state.find_by_id(3).schema_type) == ("b", "PROTOBUF")
    assert (state.get_config("a").compatibility_level, state.get_mode("b")) == ("FULL", "READONLY")
    assert (state.context_count, state.unreadable_count) == (1, 2)
    assert state.find_by_id(state.find_by_id(21).guid).id == 21
    state.apply(confluent_record("CLEAR_SUBJECT", None, {"subject": None}))
    assert [*state.subjects["a"]] == [2]


def test_a_new_version_is_written_in_confluents_format():
    (record,), version = register(RegistryState(), "a", '"int"')
    assert record.key == b'{"keytype":"SCHEMA","subject":"a","version":1,"magic":1}'
    expected = {"subject": "a", "version": 1, "id": 1, "guid": version.guid, "schema": '"int"'}
    assert json.loads(record.value) == expected


def test_a_mirrored_version_is_replaced_under_the_same_key_bytes():
    mirrored = confluent_schema("a", 1, 1, '"int"')
    (record,) = changes.delete(build([mirrored]), Delete("a", 1)).records
    assert record.key == mirrored.key


def test_the_limits_on_size_and_count_reject_only_new_schemas(monkeypatch):
    state = build(register(RegistryState(), "a", '"int"').records)
    with pytest.raises(RegistryError) as caught:
        register(state, "b", "x" * changes.RECORD_BYTES_MAX)
    assert caught.value.code is RegistryCode.SCHEMA_TOO_LARGE
    monkeypatch.setattr(changes, "SCHEMAS_MAX", 1)
    assert register(state, "b", '"int"').result.id == state.get_version("a", 1).id
    with pytest.raises(RegistryError, match="limit of 1 schemas"):
        register(state, "b", '"long"')
    monkeypatch.setattr(changes, "STATE_BYTES_MAX", state.size_bytes - 1)
    with pytest.raises(RegistryError, match="MiB"):
        changes.set_config(state, SetConfig("c", SubjectConfig("NONE")))
    assert changes.delete(state, Delete("a")).result == [1]


def resolve(state, version):
    return version.schema, [resolve(state, state.subjects[one.subject][one.version]) for one in version.references]


@pytest.mark.parametrize("seed", range(5))
def test_an_id_keeps_its_schema_through_deletions_lost_batches_and_compaction(seed):
    chance, state, log, meanings = random.Random(seed), RegistryState(), [], {}
    for _ in range(300):
        subject, live = chance.choice("abc"), [*state.iter_versions()]
        try:
            if chance.random() < 0.35:
                used = chance.sample(live, min(len(live), chance.choice([0, 0, 1])))
                references = tuple(Reference("r", one.subject, one.version) for one in used)
                records = register(state, subject, str(chance.randrange(6)), references).records
            else:
                version = chance.choice([None, -1, chance.randint(1, 4)])
                records = changes.delete(state, Delete(subject, version, chance.random() < 0.5)).records
        except RegistryError:
            continue
        for record in records[: chance.choice([len(records)] * 3 + [chance.randint(0, len(records))])]:
            state.apply(record)
            log.append(record)
        for one in state.iter_versions(has_deleted=True):
            meanings.setdefault(one.id, resolve(state, one))
        assert {one: resolve(state, state.find_by_id(one)) for one in meanings} == meanings
    latest = {record.key: index for index, record in enumerate(log)}
    compacted = build(one for index, one in enumerate(log) if latest[one.key] == index and one.value is not None)
    assert (compacted.subjects, compacted.size_bytes) == (state.subjects, state.size_bytes)
    assert state.unreadable_count == 0
    assert any(subject.startswith("__deleted.") for subject in state.subjects)


RULE = {"name": "r", "kind": "CONDITION", "mode": "WRITE", "type": "CEL", "params": {"k": "v"}, "expr": "x"}


@pytest.mark.parametrize(
    ("members", "hashed"),
    [
        ({}, b""),
        ({"references": [{"name": "n", "subject": "s", "version": 2}]}, b"ns\0\0\0\2"),
        ({"metadata": {}}, b"\1"),
        ({"metadata": {"properties": {"b": "2", "a": "1"}, "tags": {"f": ["PII"]}}}, b"\1fPIIa1b2"),
        ({"ruleSet": {"domainRules": [{**RULE, "disabled": True}]}}, b"\1rCONDITIONWRITECELkvx\1"),
        ({"metadata": {"properties": {"a": "encrypted"}}, "md5": b64encode(md5(b'"int"?').digest()).decode()}, b"?"),
    ],
)
def test_a_mirrored_schema_has_the_guid_that_confluents_serializers_write(members, hashed):
    # The bytes follow `Schema.updateHash` and `MD5.ofSchema` in Confluent's registry 8.
    state = build([confluent_schema("a", 1, 1, '"int"', **members)])
    assert state.find_by_id(1).guid == str(UUID(bytes=md5(b'"int"' + hashed).digest()))


def test_loading_a_schema_that_many_subjects_share_does_not_list_its_uses(monkeypatch):
    monkeypatch.setattr(RegistryState, "list_uses", lambda *_: pytest.fail("This takes quadratic time."))
    state = build([confluent_schema(f"t{number}-key", 1, 1, '"string"') for number in range(3)])
    assert (len(state.subjects), state.id_count) == (3, 1)
