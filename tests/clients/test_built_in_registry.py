"""Confluent's Python serializers and `timesplit schemas` against the built-in registry of a node without settings."""

import json
import shlex
from contextlib import suppress

import pytest
from click.testing import CliRunner
from confluent_kafka import Producer
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from confluent_kafka.schema_registry.error import SchemaRegistryError

from tests.gateway.registry.test_state import confluent_schema
from tests.support.confluent_serdes import FORMATS, ORDER, make_serde, read_schema_id
from tests.support.polling import wait_until
from tests.support.registry_fixtures import prefix
from tests.support.server_process import NodeProcess
from timesplit.cli import program
from timesplit.clients.node_client import ClientError, RetriableError

pytestmark = pytest.mark.clients


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    node = NodeProcess(tmp_path_factory.mktemp("registry") / "data").start()
    try:
        yield node
    finally:
        node.kill()


def run(node, *arguments, stdin=None, exit_code=0):
    """Run a command in this process, and return its standard output."""
    environment = {"TIMESPLIT_HTTP": node.http}
    result = CliRunner().invoke(program, arguments, input=stdin, env=environment, catch_exceptions=False)
    assert result.exit_code == exit_code, result.output
    return result.stdout


def run_json(node, *arguments, **options):
    return json.loads(run(node, *arguments, "--json", **options))


def query_proposed(node, topic, columns, expected, options=()):
    """Apply the proposed attributes, and wait until a query returns these rows."""

    def has_schemas():
        proposal = node.get_json(f"/api/v1/topics/{topic}/proposal")
        return proposal["sampled"] == len(expected) and not proposal["unreadable"]

    def has_rows():
        with suppress(RetriableError):
            statement = f'SELECT {columns} FROM "{topic}" ORDER BY _offset'
            lines = run(node, "query", statement, "--json", *options).splitlines()
            return [tuple(json.loads(line).values()) for line in lines] == expected
        return False

    wait_until(has_schemas, what=f"the writer schemas of {topic}")
    run(node, "topics", "propose", topic, "--apply")
    wait_until(has_rows, what=f"the rows of {topic}")


@pytest.mark.flow
@pytest.mark.parametrize("name", FORMATS)
def test_a_serializer_registers_and_evolves_its_schema_and_its_records_become_queryable(served, name):
    topic, settings = f"orders-{name}", {"url": f"http://{served.http}"}
    with SchemaRegistryClient(settings) as writer, SchemaRegistryClient(settings) as reader:
        orders = [{**ORDER, "remark": "old"}, {**ORDER, "quantity": 4, "note": "new"}]
        values = [make_serde(name, writer, [*order][-1]).serialize(topic, order) for order in orders]
        assert read_schema_id(values[0]) != read_schema_id(values[1])
        assert make_serde(name, reader, "remark").deserialize(topic, values[0]) == orders[0]
        assert make_serde(name, reader, "note").serialize(topic, orders[1]) == values[1]
        with pytest.raises(SchemaRegistryError, match="quantity") as caught:
            make_serde(name, writer, "note", has_text_quantity=True).serialize(topic, {**ORDER, "quantity": "5"})
        assert caught.value.http_status_code == 409
        assert reader.get_versions(f"{topic}-value") == [1, 2]
    run(served, "topics", "create", topic)
    producer = Producer({"bootstrap.servers": served.kafka})
    for value in values:
        producer.produce(topic, value)
    assert producer.flush(60) == 0
    producer.close()
    # Both Protobuf fields have the same number, so the second version renames the field.
    old_note = "old" if name == "protobuf" else None
    # In Avro, nothing says whether `note` is the former `remark`, which fails the query by default.
    options = ["--no-strict"] if name == "avro" else []
    expected = [(3, "Köln", old_note), (4, "Köln", "new")]
    query_proposed(served, topic, 'quantity, "buyer.city", note', expected, options)


def test_the_command_in_the_warning_about_a_renamed_field_completes_the_sum(served):
    run(served, "topics", "create", "payments", "--schema", '{"amount": "long"}')
    producer = Producer({"bootstrap.servers": served.kafka})
    with SchemaRegistryClient({"url": f"http://{served.http}"}) as client:
        for name in ("amount", "cents"):
            text = f'syntax = "proto3"; message Payment {{ int64 {name} = 1; }}'
            schema_id = client.register_schema("payments-value", Schema(text, "PROTOBUF"))
            producer.produce("payments", prefix(schema_id) + b"\0\x08\x0a")
    assert producer.flush(60) == 0
    producer.close()
    path = "/api/v1/topics/payments/aggregate?agg=sum(amount)"
    (warning,) = served.get_json(f"{path}&strict=false")["meta"]["warnings"]
    assert "cents" in warning["message"]
    assert "of Payment number 1" in run(served, *shlex.split(warning["command"])[1:])
    found = served.get_json(path)
    assert (found["rows"][0]["sum(amount)"], found["meta"].get("warnings", [])) == (20, [])


def test_the_commands_register_check_show_and_delete_schemas_with_references(served, tmp_path):
    def write(name, body):
        (tmp_path / name).write_text(f'syntax = "proto3"; {body}')
        return str(tmp_path / name)

    subject, reference = "cli/50% off", ("--reference", "common.proto=cli:common")
    common = run_json(served, "schemas", "register", "cli:common", write("c.proto", "message C {}"))
    first = write("first.proto", 'import "common.proto"; message M { C c = 1; }')
    broken = write("broken.proto", "message M { int32 c = 1; }")
    with pytest.raises(ClientError, match=r"^Invalid schema.*common\.proto"):
        run(served, "schemas", "register", subject, first)
    registered = run(served, "schemas", "register", subject, first, *reference)
    assert run(served, "schemas", "register", subject, first, *reference) == registered
    assert "is compatible" in run(served, "schemas", "check", subject, first, *reference, "--version", "1")
    assert "'M.c'" in run(served, "schemas", "check", subject, broken, exit_code=3)

    assert "NONE" in run(served, "schemas", "compatibility", subject, "--set", "none")
    run(served, "schemas", "register", subject, broken, "--normalize")
    assert "BACKWARD" in run(served, "schemas", "compatibility", subject, "--reset")
    listed = run_json(served, "schemas", "--prefix", "cli")["subjects"]
    assert [(one["subject"], one["version"]) for one in listed] == [(subject, 2), ("cli:common", 1)]
    assert "common.proto=cli:common:1" in run(served, "schemas", "versions", subject)
    assert run(served, "schemas", "show", "--id", str(common["id"])) == 'syntax = "proto3";\n\nmessage C {\n}\n'
    shown = run(served, "schemas", "show", subject, "--version", "1")
    assert run(served, "schemas", "register", subject, "-", "--type", "protobuf", *reference, stdin=shown) == registered

    assert "READONLY" in run(served, "schemas", "mode", subject, "--set", "readonly")
    with pytest.raises(ClientError, match="READONLY"):
        run(served, "schemas", "delete", subject)
    assert "IMPORT" in run(served, "schemas", "mode", subject, "--set", "import", "--force")
    assert run_json(served, "schemas", "mode", subject, "--reset") == {"mode": "READWRITE"}
    assert run_json(served, "schemas", "delete", subject, "--version", "2")["versions"] == [2]
    with pytest.raises(ClientError, match="--permanent"):
        run(served, "schemas", "delete", subject, "--version", "2")
    versions = run_json(served, "schemas", "versions", subject, "--deleted")["versions"]
    assert [one["deleted"] for one in versions] == [False, True]
    assert run_json(served, "schemas", "delete", subject, "--permanent")["versions"] == [1, 2]
    assert subject not in run(served, "schemas", "list", "--deleted")
    assert run_json(served, "schemas", "adopt")["state"] == "managed"


def test_show_prints_the_same_schema_with_all_digits_and_without_control_characters(served):
    register = ("schemas", "register", "odd", "-", "--type", "json")
    registered = run(served, *register, stdin='{"title": "Köln \\u001b\\u009b", "maximum": 99999999999999999999.99}')
    shown = run(served, "schemas", "show", "odd")
    assert shown == '{\n  "title": "Köln \\u001b\\u009b",\n  "maximum": 99999999999999999999.99\n}\n'
    assert run(served, *register, stdin=shown) == registered


@pytest.mark.evidence
def test_adopt_takes_over_the_topic_of_another_registry_and_its_records_become_queryable(tmp_path):
    text = 'syntax = "proto3"; // \x1b[2J\nmessage M { map<string, int32> tags = 1; int32 quantity = 2; }'
    foreign = confluent_schema("orders-value", 4, 21, text, schemaType="PROTOBUF")
    register = ("schemas", "register", "orders-value", "-", "--type", "protobuf")
    changed = text.replace("}", "string note = 3; }")
    node = NodeProcess(tmp_path / "data").start()
    try:
        with pytest.raises(ClientError, match="_schemas"):
            run(node, "schemas", "adopt")
        run(node, "topics", "create", "_schemas", "--partitions", "1", "--config", "cleanup.policy=compact")
        run(node, "topics", "create", "orders")
        producer = Producer({"bootstrap.servers": node.kafka})
        producer.produce("_schemas", foreign.value, foreign.key)
        producer.produce("orders", b"\0\0\0\0\x15\0\x10\x07")
        assert producer.flush(60) == 0
        producer.close()
        assert "READONLY" in run(node, "schemas", "mode")
        with pytest.raises(ClientError, match="adopt"):
            run(node, *register, stdin=changed)
        assert run_json(node, "schemas", "adopt") == {"state": "managed", "subjects": 1, "schemas": 1}
        assert run(node, "schemas", "show", "orders-value") == text.replace("\x1b", "\\u001b") + "\n"
        assert run_json(node, *register, stdin=text)["id"] == 21
        assert run_json(node, *register, stdin=changed)["version"] == 5
        query_proposed(node, "orders", "quantity", [(7,)])
    finally:
        node.kill()


@pytest.mark.parametrize(
    "arguments",
    [
        ("show",),
        ("show", "--id", "1", "--version", "1"),
        ("compatibility", "", "--set", "NONE"),
        ("compatibility", "s", "--set", "NONE", "--reset"),
        ("mode", "--force"),
        ("register", "s", "-"),
        ("register", "s", "-", "--type", "avro", "--reference", "no-subject"),
    ],
)
def test_wrong_usage_of_the_commands_is_rejected(served, arguments):
    assert run(served, "schemas", *arguments, stdin='"int"', exit_code=2) == ""
