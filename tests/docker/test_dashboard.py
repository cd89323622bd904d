"""The Grafana dashboard and the alerts query only exported metrics, and each alert links to the manual."""

import json
import re

import promql_parser
import pytest
import yaml
from prometheus_client import CollectorRegistry, ProcessCollector

from tests.manual.test_reference import read_metric_labels
from tests.support.deployment import DOCKER

PANELS = json.loads((DOCKER / "grafana" / "dashboards" / "timesplit.json").read_text())["panels"]
QUERIES = [target["expr"] for panel in PANELS for target in panel.get("targets", ())]
(GROUP,) = yaml.safe_load((DOCKER / "alerts.yaml").read_text())["groups"]
ALERTS = GROUP["rules"]
PROMETHEUS_METRICS = {"up": {"job"}}
TARGET_LABELS = {"instance", "job"}


def known_metrics() -> dict[str, set[str]]:
    """Return the labels of each metric. Timesplit's come from the manual, which another test verifies."""
    registry = CollectorRegistry()
    ProcessCollector(registry=registry)
    found = {sample.name: set[str]() for family in registry.collect() for sample in family.samples}
    for name, label in read_metric_labels().items():
        labels = set(label.split())
        if name.endswith("_duration_seconds"):
            found |= {f"{name}_bucket": {*labels, "le"}, f"{name}_sum": labels, f"{name}_count": labels}
        else:
            found[name] = labels
    return found | PROMETHEUS_METRICS


def find_selectors(query: str) -> list[promql_parser.VectorSelector]:
    found: list[promql_parser.VectorSelector] = []

    def visit(part: promql_parser.Expr) -> None:
        if isinstance(part, promql_parser.MatrixSelector):
            part = part.vector_selector
        if isinstance(part, promql_parser.VectorSelector) and str(part) not in map(str, found):
            found.append(part)

    promql_parser.walk(promql_parser.parse(query), visit)
    return found


@pytest.mark.parametrize("query", [*QUERIES, *(alert["expr"] for alert in ALERTS)])
def test_a_query_names_metrics_and_labels_that_nodes_have(query: str) -> None:
    text = query.replace("$__rate_interval", "1m")
    known, metrics = known_metrics(), find_selectors(text)
    assert metrics
    for metric in metrics:
        assert metric.name in known
        assert {one.name for one in metric.matchers.matchers} <= known[metric.name] | TARGET_LABELS
    labels = {label for found in re.findall(r"by \((.*?)\)", text) for label in found.split(", ")}
    assert labels <= TARGET_LABELS.union(*(known[metric.name] for metric in metrics))


@pytest.mark.parametrize("query", [*QUERIES, *(alert["expr"] for alert in ALERTS)])
def test_a_query_selects_nodes_by_their_metrics_and_not_by_a_job_name(query: str) -> None:
    metrics = find_selectors(query.replace("$__rate_interval", "1m"))
    assert "job" not in {one.name for metric in metrics for one in metric.matchers.matchers}
    # Other services also have `up` and `process_*`.
    assert any(str(metric.name).startswith("timesplit_") for metric in metrics)


@pytest.mark.parametrize("alert", ALERTS, ids=lambda alert: alert["alert"])
def test_an_alert_has_a_description_and_links_to_the_manual(alert: dict) -> None:
    annotations = alert["annotations"]
    assert alert["labels"]["severity"] in {"critical", "warning"}
    assert annotations["summary"]
    assert annotations["description"].endswith(".")
    page, _, anchor = annotations["manual"].partition("#")
    headings = re.findall(r"^##+ (.+)$", (DOCKER.parent / page).read_text(), re.MULTILINE)
    assert anchor in {heading.lower().replace(" ", "-") for heading in headings}
    labels = set[str]().union(*(known_metrics()[metric.name] for metric in find_selectors(alert["expr"])))
    assert set(re.findall(r"\$labels\.(\w+)", str(annotations))) <= labels | TARGET_LABELS


def test_prometheus_reads_the_alerts() -> None:
    (file,) = yaml.safe_load((DOCKER / "prometheus.yaml").read_text())["rule_files"]
    volumes = yaml.safe_load((DOCKER / "compose.yaml").read_text())["services"]["prometheus"]["volumes"]
    assert f"./alerts.yaml:{file}:ro" in volumes
