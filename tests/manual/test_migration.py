"""Runs the `timesplit` commands of docs/guides/migrate.md on Avro records whose registry needs a login."""

import json
import re
import shlex

import pytest

from tests.clients.test_built_in_registry import run, run_json
from tests.gateway.registry.test_state import confluent_schema
from tests.support.fake_kafka import FakeKafka
from tests.support.manual_pages import BLOCK, commands
from tests.support.markdown import DOCS
from tests.support.polling import wait_until
from tests.support.registry_fixtures import avro
from tests.support.schema_registry import Registered, local_registry
from tests.support.server_process import NodeProcess
from timesplit.clients.command_config import read_credentials
from timesplit.clients.node_client import ClientError

PAGE = (DOCS / "guides" / "migrate.md").read_text()
ORDER = {"type": "record", "name": "Order", "fields": [{"name": "quantity", "type": "long"}]}
T0, HOUR_MS = 1_767_600_000_000, 3_600_000


def test_the_login_of_the_guide_is_understood(tmp_path):
    (file := tmp_path / "kafka.properties").write_text(re.search(r"```ini\n(.*?)```", PAGE, re.DOTALL)[1])
    found = read_credentials(file)
    assert (found.user, found.password, found.ca_file) == ("mirror", "SECRET", "ca.pem")


def fill(kafka, registry):
    registry.user, registry.schemas = "me:secret", {7: Registered(json.dumps(ORDER))}
    kafka.create("orders", 1, {})
    kafka.append("orders", 0, [(T0 + n * HOUR_MS, None, avro(ORDER, {"quantity": n})) for n in (1, 2, 3)])
    kafka.commit("billing", "orders", 0, 2, "")
    # The built-in registry rejects these limits, the second of which is the default of Kafka 3.
    limits = {"max.message.bytes": "1000012", "message.timestamp.after.max.ms": str(2**63 - 1)}
    kafka.create("_schemas", 1, {"cleanup.policy": "compact", **limits})
    schema = confluent_schema("orders-value", 1, 7, json.dumps(ORDER))
    kafka.append("_schemas", 0, [(T0, schema.key, schema.value)])


@pytest.mark.clients
def test_a_trial_uses_the_teams_registry_and_the_move_takes_over_its_schemas(tmp_path, monkeypatch):
    monkeypatch.setattr("timesplit.mirrors.promotion.QUIET_S", 0)
    (config := tmp_path / "kafka.properties").write_text("security.protocol=PLAINTEXT\n")
    with FakeKafka() as kafka, local_registry() as registry:
        fill(kafka, registry)
        page = PAGE.replace("kafka:9092", kafka.address).replace(config.name, str(config))
        lines = [shlex.split(one.line) for _, block in BLOCK.findall(page) for one in commands(block)]
        mirror, query, create, group, promote, mirror_schemas, promote_schemas, adopt = (
            words for program, *words in lines if program == "timesplit"
        )
        setting = "TIMESPLIT_SCHEMA_REGISTRY_URL"
        node = NodeProcess(tmp_path / "data", environment={setting: f"http://me:secret@{registry.address}"}).start()
        try:
            run(node, *mirror, "--once")
            assert "mirror, caught up at" in run(node, "topics", "list")
            assert run_json(node, *query) == {"sold": 6}
            run(node, *create)
            hourly = {"q": "SELECT sold FROM hourly ORDER BY began"}
            wait_until(lambda: node.post_json("/api/v1/sql", hourly)["rows"] == [{"sold": 1}, {"sold": 2}], pause_s=0.2)
            assert re.search(r"orders\s+0\s+2\s", run(node, *group))
            run(node, "topics", "alter", "orders", "--config", "recovery.ms=600000")
            run(node, *promote)
            assert "promoted" in run(node, "topics", "describe", "orders")
            assert "promotion" in node.get_json("/api/v1/topics/orders/watermark")["reason"]
            run(node, *mirror_schemas)
            with pytest.raises(ClientError, match="promote"):
                run(node, *adopt)
            run(node, *promote_schemas)
            run(node, *adopt)
            node.stop()
            del node.environment[setting]
            assert run_json(node.start(), *query) == {"sold": 6}
        finally:
            node.stop()
