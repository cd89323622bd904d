"""The Kafka pages list the supported APIs, and their client examples run."""

import json
import subprocess
import sys

import pytest

from gateway.kafka.dispatch import API_TABLE
from gateway.wire.apis import SUPPORTED_APIS
from tests.support.markdown import DOCS, find_code_blocks, parse_table
from tests.support.server_process import NodeProcess

COMPATIBILITY = (DOCS / "reference" / "kafka-compatibility.md").read_text()
CLIENT_GUIDE = (DOCS / "guides" / "kafka-clients.md").read_text()
DEFAULT_KAFKA = "127.0.0.1:9092"


def test_the_kafka_api_table_matches_the_supported_versions() -> None:
    names = {api_spec.key: api_spec.name for api_spec in SUPPORTED_APIS}
    expected = [[str(key), names[key], f"{api.min_version} to {api.max_version}"] for key, api in API_TABLE.items()]
    assert [list(row.values()) for row in parse_table(COMPATIBILITY, "| Key | API | Versions |")] == expected


@pytest.mark.clients
def test_the_kafka_client_examples_produce_and_consume_records(served: NodeProcess) -> None:
    for program in find_code_blocks(CLIENT_GUIDE, "python"):
        subprocess.run([sys.executable, "-c", program.replace(DEFAULT_KAFKA, served.kafka)], check=True, timeout=50)
    script = find_code_blocks(CLIENT_GUIDE, "bash")[0].replace(DEFAULT_KAFKA, served.kafka)
    done = subprocess.run(["bash", "-ec", script], check=True, timeout=50, stdout=subprocess.PIPE)
    assert [json.loads(line)["price"] for line in done.stdout.splitlines()] == [103.0, 102.5]
