"""Values that release 0.5 stored as null, because they had another type, are converted after the upgrade."""

from pathlib import Path

import pytest

from tests.support.remote_processes import call
from tests.support.server_process import NodeProcess

from .clients import insert, query
from .contents import seal
from .samples import ReleasedCode

RELEASE_0_5 = "a3daacdce"
SCHEMA = {"customer": "string", "price": "double", "qty": "long lenient"}
VALUES = [
    {"customer": "17", "price": 12.5, "qty": 1},
    {"customer": 17, "price": "12.5", "qty": "2"},
    {"customer": 17, "price": "N/A", "qty": ""},
] * 20
TOTALS = "SELECT customer, sum(price) AS price, sum(qty) AS qty FROM {} GROUP BY 1 ORDER BY 1"


@pytest.mark.evidence
def test_runs_the_log_and_compacted_topics_of_release_0_5_gain_the_converted_values(tmp_path: Path) -> None:
    records = [{"key": str(number), "value": value} for number, value in enumerate(VALUES)]
    topics = {"sealed": {}, "live": {}, "compacted": {"cleanup.policy": "compact", "view.enabled": "false"}}
    old = ReleasedCode(RELEASE_0_5).create_node(tmp_path / "data")
    try:
        old.start()
        for name, configs in topics.items():
            call(old, "POST", "/topics", {"name": name, "partitions": 1, "schema": SCHEMA, "configs": configs})
            insert(old, name, records)
        seal(old, "sealed")
        assert query(old, TOTALS.format("sealed")) == [("17", 250, 20), (None, None, 40)]
        assert old.stop() == 0
    finally:
        old.kill()

    node = NodeProcess(tmp_path / "data")
    try:
        node.start()
        for name in topics:
            # Markers are no faults, so even a strict query succeeds.
            found = call(node, "POST", "/sql?format=json&strict=true", {"q": TOTALS.format(name)})
            assert found["rows"] == [{"customer": "17", "price": 500, "qty": 60}]
        (split,) = [one for one in call(node, "GET", "/topics/sealed/splits")["splits"] if one["state"] == "historic"]
        assert split["has_field_ids"]
        assert node.stop() == 0
    finally:
        node.kill()
