"""docker/compose.yaml is valid for Compose and for Timesplit, and its nodes advertise reachable addresses."""

import re
import subprocess
import sys
from pathlib import Path

import httpx
import pytest
import yaml

from tests.support.deployment import DOCKER, container_settings, substitute_variables, value_in_image
from tests.support.polling import wait_until
from tests.support.ports import free_ports
from tests.support.s3_servers import ServedBucket, find_seaweedfs, run_weed
from tests.support.server_cluster import ProcessCluster
from tests.support.server_process import NodeProcess
from timesplit.config.settings import parse_address, parse_advertise, parse_members

FILE = DOCKER / "compose.yaml"
WITH_CERTIFICATES = DOCKER / "compose.certificates.yaml"
LINES = [line for line in (DOCKER / ".env").read_text().splitlines() if "=" in line and not line.startswith("#")]
DEFAULTS = dict(line.split("=", 1) for line in LINES)
SERVICES: dict[str, dict] = yaml.safe_load(substitute_variables(FILE.read_text(), DEFAULTS, "{"))["services"]


def nodes(profile: str) -> dict[str, dict]:
    return {
        name: one
        for name, one in SERVICES.items()
        if profile in one.get("profiles", ()) and one["image"] == "timesplit"
    }


def test_compose_understands_the_files() -> None:
    program = Path(sys.executable).with_name("check-jsonschema")
    command = [str(program), "--builtin-schema", "vendor.compose-spec", str(FILE), str(WITH_CERTIFICATES)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout


def test_the_default_profile_starts_one_node() -> None:
    assert [len(nodes(profile)) for profile in (DEFAULTS["COMPOSE_PROFILES"], "three")] == [1, 3]


@pytest.mark.parametrize("profile", ["one", "three", "bucket"])
def test_a_client_on_the_host_reaches_each_node_at_its_advertised_address(profile: str) -> None:
    published: dict[str, tuple[str, str]] = {}
    for name, service in nodes(profile).items():
        settings = container_settings(service["environment"])
        for port in service["ports"]:
            _, outside, inside = port.split(":")
            assert outside not in published, f"port {outside} is published twice"
            published[outside] = name, inside
        kafka_port, http_port = (str(parse_address(text, name)[1]) for text in (settings.kafka, settings.http))
        host, advertised_port = parse_advertise(settings) or ("", None)
        assert host == "localhost"
        assert published[str(advertised_port)] == (name, kafka_port)
        # A node reports the HTTP port that it listens on.
        assert published[http_port] == (name, http_port)
        assert (name, str(parse_address(settings.postgres, name)[1])) in published.values()


@pytest.mark.parametrize("profile", ["one", "three", "bucket"])
def test_one_service_builds_the_image_and_the_others_do_not_pull_it(profile: str) -> None:
    others = [one["pull_policy"] for one in nodes(profile).values() if "build" not in one]
    assert others == ["never"] * (len(nodes(profile)) - 1)


def test_every_service_returns_after_a_reboot() -> None:
    assert {one["restart"] for one in SERVICES.values()} == {"unless-stopped"}


def test_the_three_nodes_list_each_other_and_have_separate_volumes() -> None:
    services = nodes("three")
    settings = [container_settings(service["environment"]) for service in services.values()]
    assert len({service["volumes"][0] for service in services.values()}) == 3
    for one in settings:
        there = {(name, parse_address(each.peer, name)[1]) for name, each in zip(services, settings, strict=True)}
        assert set(parse_members(one).values()) == there
        assert parse_members(one)[one.node_id] == (list(services)[settings.index(one)], 9192)


def test_a_node_keeps_its_data_in_a_volume_and_has_the_time_to_stop() -> None:
    for service in (nodes("one") | nodes("three") | nodes("bucket")).values():
        settings = container_settings(service["environment"])
        assert service["volumes"][0].endswith(f":{settings.data}")
        assert settings.data in value_in_image("VOLUME")
        assert int(service["stop_grace_period"].removesuffix("s")) * 1000 > settings.stop_deadline_ms


def test_each_of_the_three_nodes_mounts_its_own_certificate() -> None:
    added = yaml.safe_load(WITH_CERTIFICATES.read_text())["services"]
    assert added.keys() == nodes("three").keys()
    for name, service in added.items():
        settings = container_settings(nodes("three")[name]["environment"] | service["environment"])
        assert service["volumes"] == [f"./keys/node{settings.node_id}:{settings.peer_tls}:ro"]


def test_prometheus_scrapes_each_node() -> None:
    (job,) = yaml.safe_load((DOCKER / "prometheus.yaml").read_text())["scrape_configs"]
    targets = {(name, one["port"]) for one in job["dns_sd_configs"] for name in one["names"]}
    http = {name: container_settings(one["environment"]).http for name, one in (nodes("one") | nodes("three")).items()}
    assert targets == {(name, parse_address(text, name)[1]) for name, text in http.items()}


def test_the_bucket_is_at_the_nodes_endpoint_and_is_not_published() -> None:
    (node,) = nodes("bucket").values()
    host, port = container_settings(node["environment"]).remote_endpoint.removeprefix("http://").split(":")
    assert SERVICES[host]["profiles"] == ["bucket"]
    assert f"-s3.port={port}" in SERVICES[host]["command"]
    assert "ports" not in SERVICES[host]


@pytest.mark.evidence
@pytest.mark.timeout(180)
@pytest.mark.skipif(find_seaweedfs() is None, reason="run tests/programs/install_seaweedfs.sh")
def test_the_node_of_the_bucket_profile_can_use_a_new_seaweedfs(tmp_path: Path) -> None:
    store, (service,) = SERVICES["seaweedfs"], nodes("bucket").values()
    keys = [f"{name}={text}" for name, text in store["environment"].items()]
    options = [one.replace("0.0.0.0", "127.0.0.1").replace("=/data", "=.") for one in store["command"]]
    with run_weed(["env", *keys, str(find_seaweedfs()), *options], tmp_path / "bucket") as server:
        variables = ServedBucket(server.endpoint, "history").aws_environment | service["environment"]
        del variables["TIMESPLIT_ADVERTISE"]
        variables["TIMESPLIT_REMOTE_ENDPOINT"] = server.endpoint
        node = NodeProcess(tmp_path / "data", environment=variables).start()
        try:
            url = f"http://{node.http}/api/v1/cluster/remote/check"
            wait_until(lambda: httpx.post(url, timeout=90).json()["is_ok"], what="access to the bucket", pause_s=0.5)
        finally:
            node.stop()
        assert httpx.get(f"{server.endpoint}/history").status_code == httpx.codes.FORBIDDEN


def test_every_mounted_path_exists() -> None:
    mounts = [volume.split(":")[0] for service in SERVICES.values() for volume in service["volumes"]]
    assert [mount for mount in mounts if mount.startswith(".") and not (DOCKER / mount).exists()] == []


@pytest.mark.clients
def test_commands_in_each_of_the_three_containers_reach_the_other_nodes(tmp_path: Path) -> None:
    """Each container is a loopback address of its own, so the advertised `localhost` is closed, as it is inside one."""
    ports = dict(zip(("8080", "8081", "8082", "8432", "9092", "9093", "9094", "19092"), free_ports(8), strict=True))

    def to_loopback(text: str) -> str:
        text = re.sub(r"timesplit-(\d)", r"127.0.0.1\1", text)
        return re.sub(r":(\d+)", lambda found: f":{ports[found[1]]}", text)

    cluster = ProcessCluster(tmp_path)
    for node, (name, service) in zip(cluster.nodes.values(), nodes("three").items(), strict=True):
        variables = dict(service["environment"])
        del variables["TIMESPLIT_MEMBERS"], variables["TIMESPLIT_PEER"]  # ProcessCluster chooses these
        sources = {volume.split(":")[1]: volume.split(":")[0] for volume in service["volumes"]}
        config = tmp_path / f"{name}.properties"
        config.write_text(to_loopback((DOCKER / sources[variables.pop("TIMESPLIT_COMMAND_CONFIG")]).read_text()))
        node.environment |= {key: to_loopback(str(text).replace("0.0.0.0", name)) for key, text in variables.items()}
        node.environment["TIMESPLIT_COMMAND_CONFIG"] = str(config)
        node.http = node.environment["TIMESPLIT_HTTP"]

    def execute(node_id: int, *arguments: str, stdin: str = "") -> str:
        command, environment = [sys.executable, "-m", "timesplit", *arguments], cluster.nodes[node_id].environment
        done = subprocess.run(
            command, input=stdin, env=environment, capture_output=True, text=True, timeout=60, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    with cluster:
        cluster.start()
        execute(1, "topics", "create", "trades", "--schema", '{"price": "double"}')
        seals = [httpx.post(f"http://{node.http}/api/v1/topics/trades/splits/seal") for node in cluster.running]
        assert [one.status_code for one in seals] == [204] * 3
        follower = cluster.nodes[1].get_json("/api/v1/topics/trades/partitions")["partitions"][0]["leader_id"] % 3 + 1

        execute(follower, "produce", "trades", stdin='{"price": 101.5}\n')
        execute(follower, "splits", "trades", "--seal")
        execute(follower, "backup", str(tmp_path / "backup"), "trades")
        execute(follower, "restore", str(tmp_path / "backup"), "trades", "--as", "copy")
        assert "101.5" in execute(follower, "events", "copy")
