"""The Kubernetes manifests are valid, and configure three nodes that form a cluster."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.support.certificates import Authority
from tests.support.deployment import DOCKER, container_settings, substitute_variables, value_in_image
from tests.support.polling import wait_until
from tests.support.ports import free_ports
from tests.support.server_process import NodeProcess
from timesplit.config.settings import Settings, parse_address, parse_advertise, parse_join_addresses, parse_members

FOLDER = DOCKER / "kubernetes"
POSTGRES_PORT = 8432
MODEL = Path(__file__).with_name("kubectl_model.py")
RESOURCES = {
    (one["kind"], one["metadata"]["name"]): one
    for path in sorted(FOLDER.glob("*.yaml"))
    for one in yaml.safe_load_all(path.read_text())
}
SET = RESOURCES["StatefulSet", "timesplit"]["spec"]
POD = SET["template"]["spec"]
(CONTAINER,) = POD["containers"]
NODES = RESOURCES["Service", "timesplit-nodes"]


def settings_of_pod(number: int, *, zone: str = "", without: str = "") -> Settings:
    """Return the settings with which a pod's command starts its node. `without` is a removed variable."""
    facts = {
        "metadata.name": f"timesplit-{number}",
        "metadata.namespace": "events",
        "metadata.labels['apps.kubernetes.io/pod-index']": str(number),
        "spec.nodeName": f"machine-{number}",
        "metadata.labels['topology.kubernetes.io/zone']": zone,
    }
    variables: dict[str, str] = {}
    for one in CONTAINER["env"]:
        source = one.get("valueFrom")
        if source and "configMapKeyRef" in source:
            continue  # The ConfigMap is optional, and a new cluster does not have it.
        variables[one["name"]] = (
            facts[source["fieldRef"]["fieldPath"]] if source else substitute_variables(one["value"], variables, "(")
        )
    variables.pop(without, None)
    command = [word.replace('timesplit "$@"', 'env -u "$@"') for word in CONTAINER["command"] + CONTAINER["args"]]
    lines = subprocess.check_output(command, env=variables, text=True).splitlines()
    return container_settings(dict(line.split("=", 1) for line in lines))


def test_the_commented_variable_starts_the_postgres_listener_on_the_exposed_port(monkeypatch) -> None:
    options = re.findall(r"# - (\{.*)", (FOLDER / "statefulset.yaml").read_text())
    assert not settings_of_pod(1).postgres
    monkeypatch.setitem(CONTAINER, "env", [*CONTAINER["env"], *map(yaml.safe_load, options)])
    settings = settings_of_pod(1)
    assert (settings.postgres, settings.postgres_dialect) == (f"0.0.0.0:{POSTGRES_PORT}", "postgresql")


def test_the_manifests_are_valid() -> None:
    program = Path(sys.executable).with_name("kubernetes-validate")
    command = [str(program), "--strict", "--quiet", *map(str, sorted(FOLDER.glob("*.yaml")))]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_pods_bootstrap_a_cluster_under_stable_names() -> None:
    first = SET["ordinals"]["start"]
    numbers = range(first, first + SET["replicas"])
    names = {number: (f"timesplit-{number}.{SET['serviceName']}", 9192) for number in numbers}
    for number in numbers:
        settings = settings_of_pod(number)
        assert settings.node_id == number
        assert parse_members(settings) == names
        assert parse_address(settings.peer, "peer")[1] == 9192
        assert parse_advertise(settings) == (f"timesplit-{number}.{SET['serviceName']}.events.svc", None)
    assert NODES["metadata"]["name"] == SET["serviceName"]
    assert NODES["spec"]["publishNotReadyAddresses"]
    assert SET["podManagementPolicy"] == "Parallel", "no pod is ready until the others have started"


def test_pods_that_are_not_listed_join_through_the_bootstrap_members() -> None:
    for settings in (settings_of_pod(4), settings_of_pod(11), settings_of_pod(1, without="TIMESPLIT_MEMBERS")):
        assert parse_join_addresses(settings) == list(parse_members(settings_of_pod(1)).values())


def test_pods_spread_over_zones_and_use_them_as_racks() -> None:
    (spread,) = POD["topologySpreadConstraints"]
    assert (spread["topologyKey"], spread["labelSelector"]) == ("topology.kubernetes.io/zone", SET["selector"])
    assert [settings_of_pod(1, zone=zone).rack for zone in ("eu-1a", "")] == ["eu-1a", ""]


def run_upgrade(folder: Path, procedure: int, **state: object) -> dict:
    """Run a procedure of the manual against a model of the StatefulSet controller, and return its final state."""
    page = (DOCKER.parent / "docs/operations/kubernetes.md").read_text()
    commands = re.findall(r"```bash\n(.*?)```", page.partition("### Upgrade the StatefulSet")[2], re.DOTALL)[procedure]
    shutil.copytree(FOLDER, folder / "docker/kubernetes")
    (folder / "state.json").write_text(json.dumps(state))
    (folder / "kubectl").write_text(f'#!/bin/sh\nexec {sys.executable} -IS {MODEL} "$@"\n')
    (folder / "kubectl").chmod(0o755)
    done = subprocess.run(["sh", "-c", commands], cwd=folder, env={"PATH": f"{folder}:{os.defpath}"}, check=False)
    return json.loads((folder / "state.json").read_text()) | {"code": done.returncode}


@pytest.mark.parametrize("count", [3, 10, 0, ""])
@pytest.mark.parametrize("procedure", [0, 1], ids=["rolling", "all at once"])
def test_the_documented_upgrade_replaces_all_pods_and_keeps_their_number(tmp_path, procedure, count):
    state = run_upgrade(tmp_path, procedure, replicas=count, partition=2)  # An earlier rollout was interrupted.
    assert (state["replicas"], state["code"] == 0) == (count, bool(count))
    assert sorted(state.get("new", [])) == [*range(count or 0)]


@pytest.mark.parametrize(("fault", "replaced"), [({"down": [0]}, []), ({"down_with_first_new": [0]}, [2])])
def test_a_rolling_upgrade_replaces_no_pod_while_another_is_down(tmp_path, fault, replaced):
    state = run_upgrade(tmp_path, 0, replicas=3, **fault)
    assert (state["new"], state["code"]) == (replaced, 1)


@pytest.mark.parametrize("client_auth", ["none", "requested", "required"])
def test_with_tls_a_pod_that_waits_for_the_others_is_live_but_not_ready(tmp_path: Path, client_auth: str) -> None:
    authority = Authority(tmp_path)
    node = NodeProcess(tmp_path / "data", "--join", f"127.0.0.1:{free_ports(1)[0]}")
    node.environment |= {
        "TIMESPLIT_HTTP": node.http,
        "TIMESPLIT_HTTP_TLS": "true",
        "TIMESPLIT_TLS_CERTIFICATE": str(authority.issue("node")),
        "TIMESPLIT_TLS_CLIENT_CA": "" if client_auth == "none" else str(authority.ca),
        "TIMESPLIT_TLS_CLIENT_AUTH": client_auth,
    }

    def passes(probe: str) -> bool:
        _, *arguments = CONTAINER[probe]["exec"]["command"]
        return subprocess.call([sys.executable, *arguments], env=node.environment) == os.EX_OK

    node.spawn()
    try:
        wait_until(lambda: passes("startupProbe"), what="the startup probe", pause_s=0.3)
        assert (passes("livenessProbe"), passes("readinessProbe")) == (True, False)
    finally:
        node.kill()


def test_every_resource_selects_these_pods_and_the_ports_of_the_node() -> None:
    labels = SET["template"]["metadata"]["labels"]
    settings = settings_of_pod(1)
    ports = {parse_address(getattr(settings, name), name)[1] for name in ("kafka", "http", "peer")} | {POSTGRES_PORT}
    assert {port["containerPort"] for port in CONTAINER["ports"]} == ports
    for kind, name in (("Service", "timesplit"), ("Service", "timesplit-nodes")):
        assert RESOURCES[kind, name]["spec"]["selector"] == labels
        assert {port["port"] for port in RESOURCES[kind, name]["spec"]["ports"]} <= ports
    assert RESOURCES["PodDisruptionBudget", "timesplit"]["spec"]["selector"]["matchLabels"] == labels
    policy = RESOURCES["NetworkPolicy", "timesplit"]["spec"]
    assert policy["podSelector"]["matchLabels"] == labels
    assert {port["port"] for rule in policy["ingress"] for port in rule["ports"]} == ports


def test_clients_need_no_login_so_the_policy_admits_only_pods_of_the_same_namespace() -> None:
    assert settings_of_pod(1).insecure == "true"
    for rule in RESOURCES["NetworkPolicy", "timesplit"]["spec"]["ingress"]:
        assert {kind for source in rule["from"] for kind in source} == {"podSelector"}


def test_the_container_is_the_image_of_the_dockerfile() -> None:
    user, group = map(int, value_in_image("USER")[0].split(":"))
    context = POD["securityContext"]
    assert (context["runAsUser"], context["runAsGroup"], context["fsGroup"]) == (user, group, group)
    settings = settings_of_pod(1)
    assert [mount["mountPath"] for mount in CONTAINER["volumeMounts"]] == [settings.data]
    assert POD["terminationGracePeriodSeconds"] * 1000 > settings.stop_deadline_ms
