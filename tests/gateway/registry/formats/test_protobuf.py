"""Validation, canonical forms and compatibility of Protobuf schemas."""

from base64 import b64decode, b64encode

import pytest
from google.protobuf import descriptor_pb2, struct_pb2

from gateway.registry.formats.model import CompatibilityLevel, RejectedSchemaError, ResolvedReference, SchemaSource
from gateway.registry.formats.operations import check_schema, load_schema, parse_schema
from gateway.registry.formats.protobuf_builtins import BUILTIN_FILES
from gateway.registry.formats.protoc import compile_text


def proto(body, syntax='syntax = "proto3";', references=()):
    return SchemaSource("PROTOBUF", f"{syntax}\n{body}", tuple(ResolvedReference(*one) for one in references))


def message(fields):
    return proto(f"message M {{ {fields} }}")


def proto2(fields):
    return proto(f"message M {{ {fields} }}", 'syntax = "proto2";')


def describe(source):
    return descriptor_pb2.FileDescriptorProto.FromString(b64decode(load_schema(source).render()))


def encode(file):
    return SchemaSource("PROTOBUF", b64encode(file.SerializeToString()).decode())


def importing(kind):
    return proto(
        'import "a.proto"; message M { A a = 1; }', references=[("a.proto", proto(f"message A {{ {kind} x = 1; }}"))]
    )


@pytest.mark.parametrize(
    ("old", "new", "facts"),
    [
        (message("int32 a = 1;"), message("uint64 renamed = 1; string b = 2;"), ()),
        (message("int32 a = 1; string b = 2;"), message("bytes b = 2;"), ()),
        (message("int32 a = 1;"), message("sint32 a = 1;"), ("'M.a'", "sint32")),
        (message("float a = 1;"), message("double a = 1;"), ("'M.a'", "float", "double")),
        (message("int32 a = 1;"), message("enum E { Z = 0; } E a = 1;"), ()),
        (message("string a = 1;"), message("repeated string a = 1;"), ()),
        (message("optional int32 a = 1;"), message("repeated int32 a = 1;"), ("'M.a'", "repeated")),
        (message("int32 a = 1;"), message("optional int32 a = 1;"), ()),
        (message("bytes a = 1;"), message("M a = 1;"), ("'M.a'", "message M")),
        (message("map<string, int32> a = 1;"), message("map<string, int64> b = 1;"), ()),
        (message("map<string, int32> a = 1;"), message("map<string, string> a = 1;"), ("map<string, string>",)),
        (message("map<string, int32> a = 1;"), message(""), ()),
        (message("message N {}"), message(""), ("'M.N'",)),
        (proto("message A {} message B {}"), proto("message B {} message C {} message A {}"), ()),
        (proto("package a;"), proto("package b;"), ("'a'", "'b'")),
        (message("int32 a = 1;"), message("oneof o { int32 a = 1; int32 b = 2; }"), ()),
        (message("int32 a = 1; int32 b = 2;"), message("oneof o { int32 a = 1; int32 b = 2; }"), ("a, b", "'M.o'")),
        (message("oneof o { int32 a = 1; int32 b = 2; }"), message("oneof o { int32 a = 1; }"), ("'M.b'",)),
        (message("oneof o { int32 a = 1; int32 b = 2; }"), message(""), ()),
        (proto2(""), proto2("required int32 a = 1;"), ("'M.a'", "required")),
        (proto2("required int32 a = 1;"), proto2(""), ("'M.a'", "required")),
        (importing("int32"), importing("int64"), ()),
        (importing("int32"), importing("string"), ("'A.x'",)),
    ],
)
def test_a_change_is_backward_compatible_or_the_reason_names_the_field(old, new, facts):
    reasons = check_schema(CompatibilityLevel.BACKWARD, new, [old])
    assert len(reasons) == bool(facts)
    assert all(fact in reasons[0] for fact in facts), reasons


PROTO3 = proto("""
    package shop.v1;  // import "ignored.proto";
    import "google/protobuf/timestamp.proto";
    import public "confluent/meta.proto";
    option java_package = "com.shop \\"ü\\"\\n";
    message Order {
      message Line { string sku = 1 [json_name = "SKU"]; }
      reserved 9, 20 to max; reserved "old";
      repeated int32 sizes = 7 [packed = false,
        (confluent.field_meta) = { tags: ["a"] params { key: "k" value: "v" } }];
      oneof payment { string card = 2; Line voucher = 3; }
      optional google.protobuf.Timestamp at = 1;
      map<string, Line> line_by_sku = 4;
      enum Side {
        option allow_alias = true; NONE = 0; SELL = 2; BUY = 1; BID = 1 [deprecated = true]; reserved 5 to 6;
      }
    }
    service Shop { rpc Watch(stream Order) returns (Order) { option deprecated = true; } }
""")
PROTO2 = proto(
    r"""
    import "google/protobuf/descriptor.proto";
    message M {
      message First {}
      repeated group Item = 1 { required bytes data = 2 [default = "\001\""]; }
      message Last { optional double x = 1 [default = -inf, (unit) = 1.5]; optional string s = 2 [default = "a\\b"]; }
      extensions 100 to 199;
      extend M { optional int32 extra = 100; }
    }
    extend google.protobuf.FieldOptions { optional float unit = 50000; }
    """,
    'syntax = "proto2";',
)
EDITION = proto(
    "option features.field_presence = IMPLICIT;"
    "message M { reserved old; int32 a = 1 [features.field_presence = EXPLICIT]; }",
    'edition = "2023";',
)


@pytest.mark.parametrize("source", [PROTO3, PROTO2, EDITION], ids=["proto3", "proto2", "edition"])
def test_text_and_descriptor_have_one_canonical_form_that_loses_nothing(source):
    parsed, file = parse_schema(source), describe(source)
    assert parse_schema(encode(file)) == parsed
    assert describe(source._replace(text=parsed.canonical)) == file
    assert parse_schema(source._replace(text=parsed.normalized)).canonical == parsed.normalized


def test_the_descriptor_of_a_generated_class_is_printed_as_text():
    canonical = parse_schema(
        SchemaSource("PROTOBUF", b64encode(struct_pb2.DESCRIPTOR.serialized_pb).decode())
    ).canonical
    assert "message Struct {\n  map<string, .google.protobuf.Value> fields = 1;\n}" in canonical


def test_only_the_normalized_form_ignores_the_order_of_fields():
    first = parse_schema(message("int32 a = 1; map<int32, M> b = 2; map<int32, M> c = 3;"))
    second = parse_schema(message("map<int32, M> c = 3; map<int32, M> b = 2; int32 a = 1;"))
    assert first.canonical != second.canonical
    assert first.normalized == second.normalized


def test_a_map_as_java_clients_spell_it_equals_the_short_form():
    entry = (
        "repeated TagsEntry tags = 1; message TagsEntry { option map_entry = true; string key = 1; int32 value = 2; }"
    )
    assert parse_schema(message(entry)) == parse_schema(message("map<string, int32> tags = 1;"))
    assert parse_schema(message(f"{entry} message Inner {{}}")) == parse_schema(
        message("map<string, int32> tags = 1; message Inner {}")
    )


def list_positions(nested):
    return {one.name: index for index, one in enumerate(nested) if one.name in {"A", "B"}}


@pytest.mark.parametrize(
    "members",
    [
        "map<string, A> x = 1; message A {} message B {}",
        "map<string, A> x = 3; message A { map<int32, B> z = 1; message C {} } map<int32, B> y = 2; message B {}",
        "message A {} map<string, A> x = 3; int32 n = 2; message B {} map<int32, B> y = 1;",
    ],
)
def test_a_map_before_a_message_is_printed_as_valid_text_with_the_same_message_indexes(members):
    source = message(members)
    parsed, file = parse_schema(source), describe(source)
    positions = list_positions(file.message_type[0].nested_type)
    for text in parsed:
        assert "map_entry" not in text, "protoc and Go's parsers reject that option."
        compiled = compile_text(text, [])
        nested = compiled.message_type[0].nested_type
        assert list_positions(nested) == positions
        assert list_positions(one for one in nested if not one.options.map_entry) == positions, "as Java counts"
        assert list_positions(describe(source._replace(text=text)).message_type[0].nested_type) == positions
        assert parse_schema(source._replace(text=text)).canonical == parse_schema(encode(compiled)).canonical == text
    assert describe(source._replace(text=parsed.canonical)) == file
    assert parse_schema(encode(file)) == parsed


def test_a_map_before_a_group_keeps_the_message_indexes():
    source = proto2("map<string, int32> x = 1; optional group A = 2 {} message B {}")
    assert describe(source._replace(text=parse_schema(source).canonical)) == describe(source)


def test_confluent_options_need_no_import_because_kafka_connect_gives_none():
    options = '[(confluent.field_meta) = { params: [{ key: "connect.type", value: "int16" }] }]'
    source = proto(f"package io.confluent.demo; message M {{ int32 a = 1 {options}; }}")
    parsed = parse_schema(source)
    assert '(confluent.field_meta) = { params { key: "connect.type" value: "int16" } }' in parsed.canonical
    assert parse_schema(encode(describe(source))) == parsed


def test_a_custom_option_survives_in_a_package_that_hides_its_name():
    option = "package acme; extend google.protobuf.MessageOptions { int32 level = 50000; }"
    references = [("o.proto", proto(f'import "google/protobuf/descriptor.proto"; {option}'))]
    source = proto('package com.acme; import "o.proto"; message M { option (.acme.level) = 1; }', references=references)
    assert describe(source._replace(text=parse_schema(source).canonical)) == describe(source)


def test_every_well_known_file_can_be_imported_without_a_reference():
    imports = "".join(f'import "{name}";' for name in sorted(BUILTIN_FILES))
    source = proto(f"{imports} message M {{ confluent.type.Decimal a = 1; google.type.Money b = 2; }}")
    assert parse_schema(source).canonical.count("import") == len(BUILTIN_FILES)


def test_an_import_never_reads_a_file(tmp_path, monkeypatch):
    (tmp_path / "local.proto").write_text('syntax = "proto3"; message Local {}')
    monkeypatch.chdir(tmp_path)
    for path in ('"local.proto"', f'"{tmp_path}/local.proto"', '"google/type/date.proto" "/../../../local.proto"'):
        with pytest.raises(RejectedSchemaError, match=r"local\.proto"):
            parse_schema(proto(f"import {path}; message M {{ Local a = 1; }}"))


@pytest.mark.parametrize(
    ("source", "fact"),
    [
        (message("int32 a = 1; int32 b = 1;"), "Line 2"),
        (message("Missing a = 1;"), "Missing"),
        (message("int32 a = 1"), 'Expected ";"'),
        (SchemaSource("PROTOBUF", " "), "empty"),
        (SchemaSource("PROTOBUF", "abcd"), "neither"),
        (encode(descriptor_pb2.FileDescriptorProto(message_type=[{"name": "A {} message B"}])), "invalid"),
        (proto('import "a";', references=[("a", SchemaSource("AVRO", '"int"'))]), "AVRO"),
        (proto('import "a";', references=[("a", proto('import "a";'))]), "cycle"),
    ],
)
def test_an_invalid_schema_is_rejected_with_the_cause(source, fact):
    with pytest.raises(RejectedSchemaError) as caught:
        parse_schema(source)
    assert fact in str(caught.value)
