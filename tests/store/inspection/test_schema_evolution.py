"""Attributes follow field numbers, aliases and defaults as the formats' reference readers do."""

import io
import json
import shlex
from random import Random

import fastavro
import pytest
from google.protobuf import descriptor_pool, message_factory
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.timestamp_pb2 import Timestamp

from store.decoding.outlines import Writer
from store.decoding.schema_cache import SchemaCache, SchemaKind, SchemaText
from store.errors import InvalidSchemaError
from store.inspection.attribute_warnings import inspect_sample
from store.inspection.evolution_warnings import find_evolution_warnings
from store.inspection.field_binder import bind_schema, load_roots
from store.inspection.located_records import SampledRecord
from store.inspection.range_warnings import explain_examples
from store.inspection.samples import Sample
from store.model.declarations import Declaration, expand_names
from store.model.field_ids import list_digests
from store.model.schema import Schema, alter_schema
from tests.support.registry_fixtures import avro, decode_cells, make_record, prefix, serialized
from tests.support.tiers import sampled

ATTRIBUTE_TYPES = {"int": "long", "long": "long", "double": "double", "boolean": "boolean", "string": "string"}
PROTOBUF_TYPES = {"int": "INT32", "long": "INT64", "boolean": "BOOL"}
PROMOTIONS = {"int": "long", "string": "bytes", "bytes": "string"}


def cache_of(*schemas):
    """Cache Avro schemas and Protobuf files with the ids 1, 2 and so on."""
    cache = SchemaCache()
    for schema_id, one in enumerate(schemas, 1):
        is_protobuf = isinstance(one, FileDescriptorProto)
        text = serialized(one) if is_protobuf else json.dumps(one)
        cache.add(schema_id, SchemaKind.PROTOBUF if is_protobuf else SchemaKind.AVRO, SchemaText(text))
    return cache


def list_roots(cache, *, is_key=False):
    writers = [Writer(is_key, one, root) for one in cache.kinds for root in cache.find_outline(one).roots]
    return load_roots([one for one in writers if not one.root.startswith("Inner")], cache)


def bind(declarations, cache, **options):
    return bind_schema(Schema.of(expand_names(declarations)), declarations, list_roots(cache, **options)).declared()


def decode(declarations, cache, *values):
    return decode_cells(declarations, [make_record(one) for one in values], cache)


def warn(declarations, cache):
    return [one.warning for one in find_evolution_warnings("t", Schema.of(declarations), list_roots(cache))]


def apply_command(declarations, warning):
    *start, change = shlex.split(warning.command)
    assert start == ["timesplit", "topics", "alter", "t", "--attribute"]
    return alter_schema(Schema.of(declarations), dict([change.split("=")])).declared()


def record(name="R", aliases=(), **fields):
    members = [{"name": key, **(one if isinstance(one, dict) else {"type": one})} for key, one in fields.items()]
    return {"type": "record", "name": name, "aliases": [*aliases], "fields": members}


def proto(syntax="proto3", **messages):
    """Build a file. A field is its number, its type and optionally its other properties."""
    file = FileDescriptorProto(name="t.proto", syntax=syntax)
    for message_name, fields in messages.items():
        message = file.message_type.add(name=message_name)
        for name, (number, kind, *rest) in fields.items():
            typed = {"type": f"TYPE_{kind}"} if kind.isupper() else {"type_name": kind}
            message.field.add(**{"name": name, "number": number, "label": 1, **typed, **dict(*rest)})
    return file


# Generated chains. A version is a list of fields, and a field with the type `record` has `fields` itself.


def make_value(random, kind):
    text = random.choice(["", "east", "a=b as c", "é"])
    values = {"int": random.randrange(-9, 9), "long": random.choice([0, 1 << 40]), "double": random.choice([0.0, 2.5])}
    return {**values, "boolean": random.random() < 0.5, "string": text, "bytes": text.encode()}[kind]


def make_field(random, numbers, depth):
    number = next(numbers)
    field = {"name": f"f{number}", "number": number, "aliases": []}
    if depth < 2 and random.random() < 0.3:
        return {**field, "type": "record", "fields": [make_field(random, numbers, depth + 1) for _ in range(2)]}
    kind = random.choice([*ATTRIBUTE_TYPES])
    return {
        **field,
        "type": kind,
        "default": random.choice(["", "EUR"]) if kind == "string" else make_value(random, kind),
    }


def evolve(random, fields, numbers, depth=0):
    """Remove, rename, promote, add and reorder fields."""
    changed = []
    for old in fields:
        field, draw = dict(old), random.random()
        if draw < 0.3:
            field |= {"name": f"f{next(numbers)}", "aliases": [*old["aliases"], old["name"]]}
        if old["type"] == "record":
            field["fields"] = evolve(random, old["fields"], numbers, depth + 1)
        elif random.random() < 0.3:
            field["type"] = PROMOTIONS.get(old["type"], old["type"])
        if draw < 0.9:
            changed.append(field)
    changed += [make_field(random, numbers, depth) for _ in range(random.randrange(not changed, 2))]
    random.shuffle(changed)
    return changed


def make_chain(seed):
    random, numbers = Random(seed), iter(range(1, 10_000))
    versions = [[make_field(random, numbers, 0) for _ in range(4)]]
    for _ in range(3):
        versions.append(evolve(random, versions[-1], numbers))
    return random, versions


def make_row(random, fields):
    return {
        one["name"]: make_row(random, one["fields"]) if one["type"] == "record" else make_value(random, one["type"])
        for one in fields
    }


def iter_leaves(fields, steps=()):
    for one in fields:
        if one["type"] == "record":
            yield from iter_leaves(one["fields"], (*steps, one["name"]))
        else:
            yield (*steps, one["name"]), one


def get_default(field):
    return {one["name"]: get_default(one) for one in field["fields"]} if "fields" in field else field["default"]


def to_avro(fields, name="R"):
    members = [
        {
            "name": one["name"],
            "aliases": one["aliases"],
            "type": to_avro(one["fields"], f"Inner{one['number']}") if "fields" in one else one["type"],
            "default": get_default(one),
        }
        for one in fields
    ]
    return {"type": "record", "name": name, "fields": members}


def to_messages(fields, name="R"):
    messages = {name: {}}
    for one in fields:
        kind = f"Inner{one['number']}" if "fields" in one else PROTOBUF_TYPES.get(one["type"], one["type"].upper())
        messages[name][one["name"]] = one["number"], kind
        messages |= to_messages(one["fields"], kind) if "fields" in one else {}
    return messages


def make_class(file):
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(file.SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("R"))


def declare_leaves(fields):
    """Declare the fields except `bytes`, which are text only if an earlier version has them as a string."""
    leaves = {steps: one["type"] for steps, one in iter_leaves(fields)}
    return {".".join(steps): ATTRIBUTE_TYPES.get(kind, "string") for steps, kind in leaves.items()}


def as_text(value):
    return value.decode() if isinstance(value, bytes) else value


@pytest.mark.parametrize("seed", sampled(range(12), quick_count=4))
def test_a_chain_of_avro_changes_gives_the_values_of_fastavro(seed):
    random, versions = make_chain(seed)
    schemas = [*map(to_avro, versions)]
    cache = cache_of(*schemas)
    values = [avro(schemas[at], make_row(random, one), at + 1) for at, one in enumerate(versions)]
    for at, fields in enumerate(versions):
        declared = bind(declare_leaves(fields), cache_of(*schemas[: at + 1]))
        found = decode(declared, cache, *values)
        for written, value in enumerate(values):
            reader = schemas[at] if written <= at else with_later_names(schemas[at], schemas[written])
            row = fastavro.schemaless_reader(io.BytesIO(value[5:]), schemas[written], reader)
            for steps, _ in iter_leaves(fields):
                expected = row
                for step in steps:
                    expected = expected[step]
                assert found[".".join(steps)][written] == as_text(expected), (at, written, declared[".".join(steps)])


def with_later_names(reader, writer):
    """Give a reader the aliases of a later writer in reverse, and its wider types. Avro has no rule for either."""
    fields = []
    for one in reader["fields"]:
        later = next((other for other in writer["fields"] if one["name"] in (other["name"], *other["aliases"])), one)
        kind = later["type"] if isinstance(one["type"], str) else with_later_names(one["type"], later["type"])
        fields.append({**one, "type": kind, "aliases": [later["name"]]})
    return {**reader, "fields": fields}


@pytest.mark.parametrize("seed", sampled(range(12), quick_count=4))
def test_a_chain_of_protobuf_changes_gives_the_values_of_the_generated_class(seed):
    random, versions = make_chain(seed)
    files = [proto(**to_messages(one)) for one in versions]
    cache, classes = cache_of(*files), [*map(make_class, files)]
    payloads = [kind(**make_row(random, one)).SerializeToString() for kind, one in zip(classes, versions, strict=True)]
    for at, fields in enumerate(versions):
        declared = bind(declare_leaves(fields), cache_of(*files[: at + 1]))
        found = decode(declared, cache, *(prefix(n) + b"\0" + one for n, one in enumerate(payloads, 1)))
        for written, payload in enumerate(payloads):
            for steps, field in iter_leaves(fields):
                message = classes[at].FromString(payload)
                for step in steps[:-1]:
                    message = getattr(message, step) if message is not None and message.HasField(step) else None
                expected = None if message is None else as_text(getattr(message, steps[-1]))
                # The generated class cuts a wider number off, and an attribute does not.
                if field["type"] != "int" or found[".".join(steps)][written] != 1 << 40:
                    assert found[".".join(steps)][written] == expected, (at, written, declared[".".join(steps)])


@pytest.mark.parametrize("convert", [to_avro, lambda one: proto(**to_messages(one))], ids=["avro", "protobuf"])
@pytest.mark.parametrize("seed", sampled(range(4), quick_count=2))
def test_the_suggested_commands_end_all_warnings(seed, convert):
    _, versions = make_chain(seed)
    cache, declared = cache_of(*map(convert, versions)), expand_names(declare_leaves(versions[1]))
    warnings = warn(declared, cache)
    assert warnings
    for one in warnings:
        declared = apply_command(declared, one)
    assert warn(declared, cache) == []


# Single cases


def test_a_renamed_protobuf_field_warns_with_both_names_until_it_is_bound():
    cache = cache_of(proto(Payment={"amount": (1, "INT64")}), proto(Payment={"cents": (1, "INT64")}))
    values, declared = [prefix(one) + b"\0\x08\x0a" for one in (1, 2)], {"amount": "long"}
    assert decode(declared, cache, *values) == {"amount": [10, None]}
    (warning,) = warn(declared, cache)
    assert warning.cause == "the field is amount in schema 1, and cents in schema 2"
    declared = apply_command(declared, warning)
    assert declared == {"amount": "long of Payment number 1 default 0"}
    assert decode(declared, cache, *values) == {"amount": [10, 10]}


def test_a_number_wins_over_a_name_that_another_field_has_taken():
    old, new = proto(R={"amount": (1, "INT64")}), proto(R={"legacy": (1, "INT64"), "amount": (2, "INT64")})
    cache, values = cache_of(old, new), (prefix(1) + b"\0\x08\x05", prefix(2) + b"\0\x08\x06\x10\x07")
    assert decode(bind({"amount": "long"}, cache_of(old)), cache, *values) == {"amount": [5, 6]}
    assert decode(bind({"amount": "long"}, cache), cache, *values) == {"amount": [0, 7]}
    assert decode({"amount": "long of R number 2 alias amount"}, cache, *values) == {"amount": [5, 7]}
    assert len(warn({"amount": "long"}, cache)) == 1


def test_a_binding_leaves_other_types_and_json_alone():
    cache = cache_of(
        proto(Order={"amount": (1, "INT64")}, Login={"tries": (1, "INT64")}),
        [record("Login", tries="long"), record("Order", id="long")],
    )
    declared = {"amount": "long of Order number 1 default 9"}
    values = prefix(1) + b"\0\x08\x05", prefix(1) + b"\x02\x02\x08\x05", prefix(2) + b"\0\x02", prefix(2) + b"\x02\x02"
    assert decode(declared, cache, *values, b"{}") == {"amount": [5, None, None, 9, None]}
    assert warn(declared, cache) == []
    by_header = make_record(b"\x08\x05", __value_schema_id=prefix(1) + b"\x02\x02")
    assert decode_cells(declared, [by_header], cache) == {"amount": [None]}


def test_the_aliases_of_a_writer_need_no_binding_but_a_chain_of_them_does():
    schemas = [
        record(amount={"type": "long", "default": 0}),
        record(cents={"type": "long", "aliases": ["amount"]}),
        record("S", ["R"], total={"type": "long", "aliases": ["cents"]}),
    ]
    cache, values = cache_of(*schemas), [prefix(one) + b"\x02" for one in (1, 2, 3)]
    assert decode({"amount": "long"}, cache, *values) == {"amount": [1, 1, None]}
    declared = bind({"amount": "long"}, cache_of(schemas[0]))
    (warning,) = warn(declared, cache)
    assert decode(apply_command(declared, warning), cache, *values) == {"amount": [1, 1, 1]}


def test_a_default_applies_to_a_missing_field_but_not_to_a_null_or_to_a_null_parent():
    time = {"type": "long", "logicalType": "timestamp-micros"}
    added = {"currency": {"type": ["string", "null"], "default": "EUR"}, "at": {"type": time, "default": 1_500}}
    old, new = (record(after=["null", record("Inner", id="long", **one)]) for one in ({}, added))
    cache = cache_of(old, new)
    declared = bind({"after.currency": "string", "after.at": "timestamp(ns)"}, cache)
    values = avro(old, {"after": {"id": 1}}, 1), avro(old, {"after": None}, 1)
    assert decode(declared, cache, *values, avro(new, {"after": {"id": 1, "currency": None, "at": 2}}, 2)) == {
        "after.currency": ["EUR", None, None],
        "after.at": [1_500_000, None, 2_000],
    }


def test_records_of_one_name_in_different_namespaces_keep_their_own_fields():
    cache = cache_of([record("a.Event", n={"type": "long", "default": 9}), record("b.Event", m="long")])
    values = prefix(1) + b"\x00\x02", prefix(1) + b"\x02\x04"
    assert decode({"n": "long of Event default 9"}, cache, *values) == {"n": [1, 9]}


def repair(declared, cache):
    """Apply the suggested commands. Only the warnings about names inside `json` attributes have none."""
    for one in warn(declared, cache):
        declared = apply_command(declared, one) if one.command else declared
    assert [one for one in warn(declared, cache) if not declared[one.attribute].startswith("json")] == []
    return declared


@pytest.mark.parametrize(("package", "name"), [("v2", "Payment"), ("", "Charge")])
def test_a_renamed_protobuf_message_warns_until_it_is_bound_or_called_another_type(package, name):
    old, new = proto(Payment={"amount": (1, "INT64")}), proto(**{name: {"cents": (1, "INT64"), "void": (2, "BOOL")}})
    new.package = package
    cache, values = cache_of(old, new), [prefix(one) + b"\0\x08\x0a" for one in (1, 2)]
    plain = {"amount": "long", "void": "boolean"}
    for declared in (plain, bind(plain, cache_of(old)), bind(plain, cache)):
        assert decode(repair(declared, cache), cache, *values) == {"amount": [10, 10], "void": [False, False]}
    declared = {"amount": f"long of Payment,!{package}{'.' * bool(package)}{name} number 1"}
    assert warn(declared, cache) == []
    assert decode(declared, cache, *values) == {"amount": [10, None]}
    assert warn({"amount": "long"}, cache_of(old, proto(Login={"user": (1, "STRING")}))) == []


def test_a_renamed_protobuf_enum_symbol_has_one_name():
    files = [proto(R={"state": (1, "State")}) for _ in range(2)]
    for file, names in zip(files, [("NONE", "CANCELED"), ("UNKNOWN", "CANCELLED")], strict=True):
        file.enum_type.add(name="State", value=[{"name": one, "number": at} for at, one in enumerate(names)])
    cache, values = cache_of(*files), [prefix(n) + one for n in (1, 2) for one in (b"\0", b"\0\x08\x01")]
    early = bind({"state": "string"}, cache_of(files[0]))
    assert "CANCELED or CANCELLED" in warn(early, cache)[0].cause
    for declared in (repair(early, cache), bind({"state": "string"}, cache)):
        assert decode(declared, cache, *values) == {"state": ["UNKNOWN", "CANCELLED"] * 2}


@pytest.mark.parametrize("label", [1, 3], ids=["single", "repeated"])
def test_a_rename_inside_a_json_attribute_warns_about_the_older_version(label):
    def make(field, symbol):
        file = proto(R={"order": (1, "Inner")}, Inner={field: (1, "State", {"label": label}), "next": (2, "Inner")})
        file.enum_type.add(name="State", value=[{"name": "NONE", "number": 0}, {"name": symbol, "number": 1}])
        return file

    old, declared = make("state", "CANCELED"), {"order": "json"}
    assert warn(declared, cache_of(old, old)) == []
    for new, cause in (("state", "CANCELLED"), "CANCELED is now CANCELLED"), (("s", "CANCELED"), "state is now s"):
        (warning,) = warn(declared, cache_of(old, make(*new)))
        assert (warning.cause, "with schema 1:" in warning.message) == (cause, True)
    schemas = [record(order=[record("Inner", **one)]) for one in ({"a": "long"}, {"b": aliased("a"), "c": "long"})]
    assert [one.cause for one in warn(declared, cache_of(*schemas))] == ["a is now b"]


def test_values_that_were_stored_without_the_writers_aliases_warn():
    cache, declared = cache_of(record(cents=aliased("amount"))), {"amount": "long"}
    assert warn(declared, cache) == []
    (found,) = find_evolution_warnings("t", Schema.of(declared), roots := list_roots(cache), roots)
    declared = apply_command(declared, found.warning)
    assert declared == {"amount": "long of R alias cents"}
    assert [*find_evolution_warnings("t", Schema.of(declared), roots, roots)] == []


def test_concatenated_protobuf_messages_are_merged_as_by_the_generated_class():
    member = {"oneof_index": 0}
    fields = {"n": (1, "INT64", member), "s": (2, "STRING", member), "inner": (3, "Inner", member)}
    file = proto(R=fields, Inner={"a": (1, "INT64"), "b": (2, "INT64")})
    file.message_type[0].oneof_decl.add(name="choice")
    kind, declared = make_class(file), expand_names({"n": "long", "inner.a": "long"})
    parts = [
        kind(**one).SerializeToString() for one in ({"n": 0}, {"s": "x"}, {"inner": {"a": 1}}, {"inner": {"b": 2}})
    ]
    payloads = [one + other for one in parts for other in parts]
    messages = [*map(kind.FromString, payloads)]
    assert decode(declared, cache_of(file), *(prefix(1) + b"\0" + one for one in payloads)) == {
        "n": [one.n if one.HasField("n") else None for one in messages],
        "inner.a": [one.inner.a if one.HasField("inner") else None for one in messages],
    }
    cache = cache_of(proto(R={"at": (1, "google.protobuf.Timestamp")}))
    value = prefix(1) + b"\0\x0a\x02\x08\x01\x0a\x02\x10\x02"
    assert decode({"at": "timestamp(ns)"}, cache, value) == {"at": [1_000_000_002]}


@pytest.mark.parametrize("syntax", ["proto2", "editions"])
def test_protobuf_groups_and_delimited_messages_are_read(syntax):
    group = {"type": "TYPE_GROUP" if syntax == "proto2" else "TYPE_MESSAGE"}
    fields = {"one": (1, "Inner", group), "many": (2, "Inner", {**group, "label": 3})}
    file = proto(syntax, R=fields, Inner={"n": (1, "INT64")})
    if syntax == "editions":
        file.options.features.message_encoding = file.options.features.DELIMITED
    value = prefix(1) + bytes.fromhex("00 0b08050c 13080614 13080714")
    declared = {"a": "long from one.n", "b": "long from many[1].n"}
    assert decode(declared, cache_of(file), value) == {"a": [5], "b": [7]}


def test_a_default_that_names_an_enum_alias_has_the_name_of_the_written_values():
    file = proto("proto2", R={"state": (1, "State", {"default_value": "RUNNING"})})
    file.enum_type.add(name="State", value=[{"name": one, "number": 1} for one in ("STARTED", "RUNNING")])
    cache, values = cache_of(file), (prefix(1) + b"\0", prefix(1) + b"\0\x08\x01")
    assert decode(bind({"state": "string"}, cache), cache, *values) == {"state": ["STARTED"] * 2}


def aliased(*names):
    return {"type": "long", "aliases": [*names]}


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ([{"fee": "long"}, {"id": "long"}], [{"fee": "long"}, {"fee": {"type": "long", "default": 7}}], [1, 7, None]),
        ([{"id": "long"}] * 2, [{"fee": {"type": "long", "default": one}} for one in (6, 7)], [6, 7, None]),
        ([{"a": "long"}, {"a": "long", "b": "long"}], [{"fee": aliased("a")}, {"fee": aliased("b")}], [1, 2, None]),
        ([{"fee": "long"}, {"id": "long"}], [{"fee": "long"}, {"fee": "long"}], [1, None, None]),
    ],
)
def test_each_record_of_a_nested_union_is_resolved_on_its_own(old, new, expected):
    schemas = [record(pay=[record("Card", **a), record("Cash", **b), record("Gift", id="long")]) for a, b in (old, new)]
    cache, plain = cache_of(*schemas), expand_names({"pay.fee": "long", "whole": "json from pay"})
    values = [prefix(1) + bytes([2 * at, *[2, 4][: len(one)]]) for at, one in enumerate([*old, {"id": "long"}])]
    values += [prefix(2) + bytes([2 * at, 6]) for at in range(3)]
    assert warn(plain, cache)
    for declared in (repair(plain, cache), repair(bind({"pay.fee": "long"}, cache), cache)):
        assert decode(declared, cache, *values)["pay.fee"] == [*expected, 3, 3, None]
    assert json.loads(decode(plain, cache, values[-1])["whole"][0]) == {"id": 3}


def test_a_reused_avro_name_belongs_to_the_field_that_has_it_as_an_alias():
    old, new = record(price="long"), record(old_price=aliased("price"), price={"type": "long", "default": 0})
    cache, values = cache_of(old, new), (prefix(1) + b"\x02", prefix(2) + b"\x04\x06")
    plain = {"old_price": "long", "price": "long"}
    for declared in (
        bind(plain, cache),
        repair(plain, cache),
        repair({**plain, "price": "long of R default 0"}, cache),
    ):
        assert decode(declared, cache, *values) == {"old_price": [1, 2], "price": [0, 3]}
    both = {"price": "long of R alias price"}
    assert (decode(both, cache, *values), warn(both, cache)) == ({"price": [1, 3]}, [])


def test_avro_fields_may_swap_their_names():
    cache = cache_of(record(a="long", b="long"), record(b=aliased("a"), a=aliased("b")))
    declared, values = bind({"a": "long", "b": "long"}, cache), [prefix(one) + b"\x02\x04" for one in (1, 2)]
    assert (decode(declared, cache, *values), warn(declared, cache)) == ({"a": [2, 2], "b": [1, 1]}, [])


def test_a_null_is_reported_until_the_declaration_accepts_it():
    optional = {"type": ["null", "long"], "default": None}
    cache = cache_of(record(amount=optional), record(cents=optional))
    declared = bind({"amount": "long"}, cache)
    (warning,) = warn(declared, cache)
    assert warning.cause == "the field is amount in schema 1, and absent in schema 2"
    assert apply_command(declared, warning) == {"amount": "long of R default null"}
    assert decode({"amount": "long of R alias cents"}, cache, prefix(2) + b"\x02\x04") == {"amount": [2]}


def test_a_string_that_becomes_bytes_stays_text():
    cache, values = cache_of(record(region="string"), record(region="bytes")), [prefix(n) + b"\x08east" for n in (1, 2)]
    (warning,) = warn({"region": "string"}, cache)
    assert decode(apply_command({"region": "string"}, warning), cache, *values) == {"region": ["east", "east"]}
    assert bind({"region": "string"}, cache_of(record(region="bytes"))) == {"region": "string"}


def test_an_explicit_default_of_proto2_applies_to_an_unset_field():
    cache = cache_of(proto("proto2", R={"n": (1, "INT64", {"default_value": "5"}), "m": (2, "INT64")}))
    declared = bind({"n": "long", "m": "long"}, cache)
    assert decode(declared, cache, prefix(1) + b"\0", prefix(1) + b"\0\x08\x00") == {"n": [5, 0], "m": [None, None]}


def test_fields_of_keys_lists_and_maps_follow_renames():
    def make(items, name):
        inner = record("Inner", **name)
        return record(**{key: {**one, "type": {"type": "array", "items": inner}} for key, one in items.items()})

    old = make({"items": {}}, {"sku": "long"})
    new = make({"lines": {"aliases": ["items"]}}, {"code": {"type": "long", "aliases": ["sku"]}})
    cache = cache_of(old, new)
    declared = bind({"code": "long from _key.lines[0].code"}, cache, is_key=True)
    keys = avro(old, {"items": [{"sku": 3}]}, 1), avro(new, {"lines": [{"code": 4}]}, 2)
    assert decode_cells(declared, [make_record(key=one) for one in keys], cache) == {"code": [3, 4]}


@pytest.mark.parametrize(
    "text",
    [
        "long of a.B number 1 default 0",
        "string of R,!S number 1 symbol -1:A symbol 2:B",
        "long from a.b of R beside c default null else 1 branch A,B alias a.c default 2 branch C beside a.d as e",
        'string from a."b c" lenient of R,S alias x alias a."y as z" utf8 default "p as q" else null as r of s',
        'json of R default {"a": [1, 2]}',
    ],
)
def test_a_binding_has_one_spelling_and_is_part_of_the_definition(text):
    declaration = Declaration.parse("n", text)
    assert declaration.text == text
    assert declaration.unbound().binding is declaration.simplified().binding is None
    assert list_digests({"n": text}) != list_digests({"n": declaration.unbound().text})


@pytest.mark.parametrize(
    "text",
    [
        "long of",
        "long of R number x",
        "long of R number 1.2",
        "long of R default NaN",
        "long of R default EUR",
        "long of R default 1 else 2",
        "long of R branch A default 1 else 2",
        "long of R branch A number 1",
        "long default 1",
        "long from _headers.h of R",
        "double of R = a * 2",
        f"string of R default {json.dumps('x' * 1_000)}",
    ],
    ids=lambda one: one[:30],
)
def test_an_invalid_binding_is_rejected(text):
    with pytest.raises(InvalidSchemaError, match="'n'"):
        Declaration.parse("n", text)


def test_a_binding_survives_a_new_type_and_a_rename_but_not_a_new_path():
    schema = Schema.of({"n": "long of R number 1 default 7"})
    changes = {"long": "long of R number 1 default 7", "double": "double of R number 1", "long from m": "long from m"}
    for change, expected in {**changes, "as m": "long of R number 1 default 7 as m"}.items():
        assert alter_schema(schema, {"n": change}).declared() == {"n": expected}


def test_a_timestamp_beyond_nanoseconds_gets_a_command_that_reads_it():
    cache = cache_of(proto(R={"at": (1, "google.protobuf.Timestamp")}))
    times = [Timestamp(seconds=one).SerializeToString() for one in (1_767_605_400, 253_402_300_799)]
    values, declared = [prefix(1) + bytes([0, 10, len(one)]) + one for one in times], {"at": "timestamp(ns)"}
    records = [SampledRecord(0, make_record(one)) for one in values]
    (warning,) = inspect_sample("t", Schema.of(declared), Sample(records, cache)).warnings
    assert explain_examples("t", Schema.of(declared), "at", Sample(records[1:], cache)).widening == warning.command
    assert decode(apply_command(declared, warning), cache, *values)["at"][1] == 253_402_300_799_000_000


def test_googles_common_types_are_decoded():
    from google.protobuf.struct_pb2 import Value
    from google.type.interval_pb2 import Interval
    from google.type.latlng_pb2 import LatLng
    from google.type.money_pb2 import Money

    contents = {
        "price": Money(currency_code="EUR", units=12),
        "place": LatLng(latitude=1.5),
        "open": Interval(start_time={"seconds": 253_402_300_799}),
        "extra": Value(string_value="x"),
    }
    fields = {name: (at, one.DESCRIPTOR.full_name) for at, (name, one) in enumerate(contents.items(), 1)}
    file = proto(R={**fields, "day": (5, "google.type.DayOfWeek"), "odd": (6, "google.type.DayOfWeek")})
    file.dependency.extend([*(one.DESCRIPTOR.file.name for one in contents.values()), "google/type/dayofweek.proto"])
    parts = [
        bytes([at << 3 | 2, one.ByteSize()]) + one.SerializeToString() for at, one in enumerate(contents.values(), 1)
    ]
    expected = {
        "price.units": ("long", 12),
        "price.currency_code": ("string", "EUR"),
        "place.latitude": ("double", 1.5),
        "open.start_time": ("timestamp(us)", 253_402_300_799_000_000),
        "extra": ("string", "x"),
        "day": ("string", "MONDAY"),
        "odd": ("string", "99"),
    }
    cache, declared = cache_of(file), {name: kind for name, (kind, _) in expected.items()}
    for one in (expand_names(declared), bind(declared, cache)):
        found = decode(one, cache, prefix(1) + b"\0" + b"".join(parts) + b"\x28\x01\x30\x63")
        assert found == {name: [value] for name, (_, value) in expected.items()}


@pytest.mark.parametrize(
    ("old", "new", "affects_result"),
    [
        (proto(M={"id": (1, "INT64")}), proto(M={"id": (1, "INT64"), "n": (2, "INT64")}), True),
        (proto("proto2", M={"id": (1, "INT64")}), proto("proto2", M={"id": (1, "INT64"), "n": (2, "INT64")}), False),
        (proto("proto2", M={"n": (1, "INT64")}), proto("proto2", M={"net": (1, "INT64"), "n": (2, "INT64")}), True),
        (record(n="long"), record(net={"type": "long", "aliases": ["n"]}, n="long"), True),
    ],
    ids=["added with a default", "added without a default", "name reused in Protobuf", "name reused in Avro"],
)
def test_an_absent_field_is_advice_only_if_the_attribute_is_rightly_null(old, new, affects_result):
    (warning,) = warn({"n": "long"}, cache_of(old, new))
    assert warning.affects_result is affects_result
