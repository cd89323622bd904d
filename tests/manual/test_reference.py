"""The tables in docs/reference/ match the code: settings and metrics."""

import re
from collections.abc import Iterator
from dataclasses import fields
from pathlib import Path

import httpx
import pytest
from confluent_kafka.admin import AdminClient, NewTopic
from prometheus_client import Metric
from prometheus_client.openmetrics.parser import text_string_to_metric_families as openmetrics_families
from prometheus_client.parser import text_string_to_metric_families

from sharding.api.standby_roles import ClusterRole
from sharding.cluster.catalog import Catalog
from sharding.topics.configs import COMMON_SETTING_NAMES, TOPIC_SETTINGS, TopicSetting
from tests.support.markdown import DOCS
from tests.support.metric_names import lint_metric
from tests.support.polling import wait_until
from tests.support.s3_servers import ServedBucket
from tests.support.server_process import NodeProcess
from timesplit.config.settings import Settings, get_setting_spec
from timesplit.observability.standby_metrics import collect_standby_metrics


def read_page(name: str) -> str:
    return (DOCS / "reference" / name).read_text()


def read_section(page: str, heading: str) -> str:
    """Return the text under a heading of a reference page, up to the next heading of the same or a higher level."""
    depth = heading.index(" ")
    below = read_page(page).split(f"\n{heading}\n", 1)[1]
    return re.split(rf"\n#{{2,{depth}}} ", below, maxsplit=1)[0]


def rows(text: str) -> list[list[str]]:
    """Return the rows of all tables in the text, without header rows and backticks."""
    tables = re.findall(r"^\|.*\n\|[-|]+\n((?:\|.*\n?)*)", text, re.MULTILINE)
    lines = [line for table in tables for line in table.splitlines()]
    return [[plain(cell) for cell in re.split(r"(?<!\\)\|", line)[1:-1]] for line in lines]


def plain(text: str) -> str:
    return text.replace("`", "").replace("\\|", "|").strip()


def setting_row(setting: TopicSetting) -> list[str]:
    return [setting.name, setting.default or "", plain(setting.documentation)]


def format_range(minimum: int | None, maximum: int | None) -> str:
    """Format a setting's range, without a maximum that is too high for anyone to reach."""
    if minimum is None or maximum is None:
        return ""
    return f"{minimum} or more" if maximum >= 2**50 else f"{minimum} to {maximum}"


def test_every_node_setting_is_documented() -> None:
    expected = []
    for setting in fields(Settings):
        meaning = get_setting_spec(setting.name)
        bounds = format_range(meaning.minimum, meaning.maximum)
        expected.append([setting.name, str(setting.default), bounds, meaning.description])
        if meaning.unit in {"ms", "days", "bytes", "bytes/s"}:
            assert f"_{meaning.unit.replace('/', '_per_')}" in setting.name, "the page has no column for the unit"
    thread_pools = read_section("node-settings.md", "## Thread pools of libraries")
    assert sorted(rows(read_page("node-settings.md").replace(thread_pools, ""))) == sorted(expected)


def test_every_topic_setting_is_documented_including_those_without_effect() -> None:
    settings = TOPIC_SETTINGS.values()
    common = rows(read_section("topic-settings.md", "## Common settings"))
    assert tuple(row[0] for row in common) == COMMON_SETTING_NAMES
    advanced = rows(read_section("topic-settings.md", "## Advanced settings"))
    maintained = re.findall(r"`(\S+)`", read_section("topic-settings.md", "### Settings that Timesplit maintains"))
    listed = common + advanced + [setting_row(TOPIC_SETTINGS[name]) for name in maintained]
    assert sorted(listed) == sorted(setting_row(one) for one in settings if one.has_effect)
    ignored = re.findall(r"`(\S+)`", read_section("topic-settings.md", "## Settings without effect"))
    assert ignored == [one.name for one in settings if not one.has_effect]


def read_metric_labels() -> dict[str, str]:
    """Return the labels of each documented metric, separated by spaces."""
    series = [re.findall(r"\w+", row[0]) for row in rows(read_section("metrics.md", "## Metric list"))]
    return {name: " ".join(labels) for name, *labels in series}


def names_and_labels(family: Metric) -> Iterator[tuple[str, str]]:
    """Yield each metric name with its label names. A histogram has a single name."""
    for one in family.samples:
        is_histogram = family.type == "histogram"
        yield family.name if is_histogram else one.name, " ".join(label for label in one.labels if label != "le")


def list_standby_metrics() -> dict[str, str]:
    catalog = Catalog()
    catalog.role = ClusterRole(standby_of="a")
    return {f"timesplit_{one.name}": " ".join(one.labels) for one in collect_standby_metrics(catalog)}


def sync_to_itself(node: NodeProcess) -> None:
    """Give a node a source and a blocked channel, without which some metrics have no series."""
    node.post_json("/api/v1/topics", {"name": "central"})
    for topic, destination in (("figures", "central"), ("timed", "missing")):
        url, path = f"http://{node.http}", f"/api/v1/topics/{topic}/sync"
        body = {"url": url, "topic": destination, "source": "plant"}
        httpx.put(url + path, json=body, timeout=60, trust_env=False).raise_for_status()
        node.post_json(f"{path}/wait", {})
    assert node.metric("timesplit_http_rows_inserted_total") == 4, "two records were inserted, and then delivered"
    assert [one["kind"] for one in node.get_json("/health/ready")["reasons"]] == ["sync"]


@pytest.mark.clients
def test_every_exported_metric_is_documented(tmp_path: Path, moto_bucket: ServedBucket) -> None:
    node = NodeProcess(tmp_path / "data", environment=moto_bucket.node_environment()).start()
    try:
        tiered = dict.fromkeys(("remote.storage.enable", "runs.enabled", "iceberg.enable"), "true")
        node.post_json("/api/v1/topics", {"name": "tiered", "configs": tiered})
        node.post_json("/api/v1/topics", {"name": "figures", "schema": {"x": "long"}})
        node.post_json("/api/v1/topics", {"name": "timed", "configs": {"event.time.path": "ts"}})
        node.post_json("/api/v1/topics", {"name": "unique", "configs": {"deduplicate.ms": "1000"}})
        node.post_json("/api/v1/topics/figures/records", {"records": [{"value": {"x": 1}}, {"value": "no object"}]})
        node.get_json("/api/v1/topics/figures/aggregate")
        node.post_json("/api/v1/groups/readers/offsets", {"to": "earliest", "topics": {"figures": None}})
        admin = AdminClient({"bootstrap.servers": node.kafka})
        rejected = admin.create_topics([NewTopic("figures", 1)])["figures"].exception(30)
        assert rejected is not None, "the error counter appears only after the first error"
        sync_to_itself(node)
        source = {"cluster_id": "c", "topic_id": "t", "first_offsets": [0], "settings": {}}
        httpx.put(f"http://{node.http}/api/v1/topics/m/mirror", json=source, timeout=60, trust_env=False)
        node.post_json("/api/v1/topics", {"name": "timesplit.apps"})
        node.post_json("/api/v1/topics/timesplit.apps/records", {"records": [{"value": {"app": "a", "group": "g"}}]})
        wait_until(lambda: b"cep_app_stalled" in node.get("/metrics", accept="text/plain"), pause_s=0.2)
        node.post_json("/api/v1/sql", {"q": "CREATE MATERIALIZED VIEW copied AS FROM figures"})
        wait_until(lambda: b"materialized_view_lag" in node.get("/metrics", accept="text/plain"), pause_s=0.2)
        text = node.get("/metrics", accept="text/plain").decode()
        openmetrics = node.get("/metrics", accept="application/openmetrics-text; version=1.0.0").decode()
    finally:
        node.stop()
    families = list(text_string_to_metric_families(text))
    samples = [one for family in families for one in family.samples]
    ours = {
        name: label for family in families for name, label in names_and_labels(family) if name.startswith("timesplit_")
    }
    assert not [name for name in ours if "standby" in name], "the node is a primary"
    assert read_metric_labels() == ours | list_standby_metrics()
    assert [one for family in families for one in lint_metric(family)] == []
    strict = [family.name for family in openmetrics_families(openmetrics)]
    assert sorted(strict) == sorted(family.name for family in families)
    not_json = [one.value for one in samples if one.name == "timesplit_values_not_json_total"]
    assert sum(not_json) == 1
