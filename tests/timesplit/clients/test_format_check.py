"""A client checks its node's data format once, before any request that relies on it."""

import json

import pytest
from click.testing import CliRunner

import timesplit
from raft.formats import CURRENT_RELEASE
from tests.support.last_release import FORMAT_10_RELEASE, export_last_release, use_source
from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess
from tests.timesplit.databases.test_connected import CLUSTER, LIVE, Response, problem, scripted_server
from timesplit.cli import program
from timesplit.clients import format_check
from timesplit.clients.errors import NotConnectedError, OldFormatError
from timesplit.clients.format_check import FORMAT_MIN, FormatCheckingClient
from timesplit.clients.http_api import API, ProblemError
from timesplit.errors import LoginError

FIRST_RELEASE = "ef58cbe"
CHECK = "GET /api/v1/cluster"
DELETE = "DELETE /api/v1/topics/t"
DONE = (200, {}, b"{}")


def describe_cluster(data_format: int, *known_formats: int) -> Response:
    nodes = [{"node_id": node_id, "format_known": known} for node_id, known in enumerate(known_formats, 1)]
    return 200, {}, json.dumps({"format": data_format, "nodes": nodes}).encode()


def delete_topic(client: FormatCheckingClient) -> None:
    client.request("DELETE", f"{API}/topics/t")


def test_clients_accept_every_format_that_a_node_can_run_beside():
    assert CURRENT_RELEASE.lowest == FORMAT_MIN


def test_a_client_and_its_copies_check_only_once():
    with scripted_server(CLUSTER, DONE, DONE, DONE) as (url, requests):
        client = FormatCheckingClient(url, 60)
        copy = client.for_node(2)
        for sender in client, client, copy:
            delete_topic(sender)
    assert requests == [CHECK, DELETE, DELETE, DELETE]


@pytest.mark.parametrize(
    ("cluster", "facts"),
    [
        (describe_cluster(10, 11, 11, 10), "format 10, .* 11 or later.* on node 3\\. Upgrade"),
        (describe_cluster(6, 6, 6), "format 6, .* on nodes 1, 2\\. Upgrade"),
        ((200, {}, b'{"nodes":[{"node_id":1}]}'), "format 2, .* on node 1\\. Upgrade"),
    ],
    ids=["held back by one node", "old release", "first release"],
)
def test_an_old_cluster_gets_no_request_and_the_error_names_its_format_and_nodes(cluster, facts):
    with scripted_server(cluster) as (url, requests), pytest.raises(OldFormatError, match=facts):
        delete_topic(FormatCheckingClient(url, 60))
    assert requests == [CHECK]


def test_a_client_waits_a_limited_time_for_a_format_that_all_nodes_support(monkeypatch):
    monkeypatch.setattr(format_check, "ACTIVATION_PAUSE_S", 0)
    activating = describe_cluster(3, 11, 11)
    with scripted_server(activating, CLUSTER, DONE, activating) as (url, requests):
        delete_topic(FormatCheckingClient(url, 60))
        monkeypatch.setattr(format_check, "ACTIVATION_WAIT_S", 0)
        with pytest.raises(OldFormatError, match=r"format 3, .* once all nodes have started"):
            delete_topic(FormatCheckingClient(url, 60))
    assert requests == [CHECK, CHECK, DELETE, CHECK]


@pytest.mark.parametrize(
    ("failure", "error_type"),
    [(problem(503, "SERVICE_UNAVAILABLE"), ProblemError), ((200, {"Content-Length": "9"}, b"{"), NotConnectedError)],
)
def test_a_check_that_fails_sends_no_request_and_is_repeated(failure, error_type):
    with scripted_server(failure, describe_cluster(10, 10)) as (url, requests):
        client = FormatCheckingClient(url, 60)
        for expected in error_type, OldFormatError:
            with pytest.raises(expected):
                delete_topic(client)
    assert requests == [CHECK, CHECK]


@pytest.mark.parametrize("response", [(403, {}, b"<html>"), (200, {}, b"<html>")])
def test_a_proxy_that_hides_the_cluster_stops_no_request(response):
    with scripted_server(response, DONE, DONE) as (url, requests):
        client = FormatCheckingClient(url, 60)
        delete_topic(client)
        delete_topic(client)
    assert requests == [CHECK, DELETE, DELETE]


def test_a_wrong_password_is_sent_only_to_the_check():
    with scripted_server(LIVE, problem(401, "UNAUTHORIZED")) as (url, requests), pytest.raises(LoginError):
        timesplit.connect(url, user="ada", password="wrong")
    assert requests[1:] == [CHECK]


def test_a_connection_to_a_starting_node_is_checked_before_its_first_request():
    with scripted_server(LIVE, problem(503, "SERVICE_UNAVAILABLE"), describe_cluster(10, 10)) as (url, _):
        database = timesplit.connect(url)
        with pytest.raises(OldFormatError):
            database.delete_topic("t")


@pytest.mark.system
@pytest.mark.parametrize(
    ("commit", "data_format"),
    [
        pytest.param(FORMAT_10_RELEASE, 10, marks=pytest.mark.evidence),
        pytest.param(FIRST_RELEASE, 2, marks=pytest.mark.evidence),
    ],
)
def test_commands_and_connections_name_the_format_of_a_real_old_node(tmp_path, commit, data_format):
    node = NodeProcess(tmp_path / "data")
    use_source(node, export_last_release(commit))
    try:
        node.start()
        node.post_json("/api/v1/topics", {"name": "t"})
        wait_until(lambda: node.get_json("/api/v1/cluster").get("format", data_format) == data_format)
        fact = f"uses data format {data_format},"
        for words in (
            ["cluster"],
            ["top", "--once"],
            ["topics", "delete", "t"],
            ["backup", str(tmp_path / "backup")],
            ["mirror", "run", node.kafka, "--topics", "t"],
            ["standby", "status"],
        ):
            error = CliRunner().invoke(program, [*words, "--http", node.http]).exception
            assert (type(error), fact in str(error)) == (OldFormatError, True), words
        with pytest.raises(OldFormatError, match=fact):
            timesplit.connect(node.http)
        assert node.get_json("/api/v1/topics/t")["name"] == "t"
    finally:
        node.kill()


@pytest.mark.evidence
def test_commands_and_connections_work_against_a_node_of_the_last_release(tmp_path):
    def run(*words):
        result = CliRunner().invoke(
            program, [*map(str, words), "--http", node.http], standalone_mode=False, catch_exceptions=False
        )
        assert not result.return_value, result.output
        return result.stdout

    node = NodeProcess(tmp_path / "data")
    use_source(node, export_last_release())
    (tmp_path / "a.jsonl").write_text('{"time": "2026-01-05T09:30:00Z", "k": "ada", "n": 1, "at": {"x": 2}}\n')
    try:
        node.start()
        assert f"Data format {FORMAT_MIN}" in run("cluster")
        run("load", "t", tmp_path / "a.jsonl", "--create", "--time", "time", "--key", "k")
        with timesplit.connect(node.http) as database, database.writer("t", key="k") as writer:
            writer.write({"k": "bob", "n": 2})
        run("insert", "t", '{"n": 3}')
        for words in "cluster disk", "top --once", "topics describe t", "topics propose t", "watermark t", "events t":
            assert run(*words.split())
        run("erase", "t", "--key", "ada", "--no-wait")
        run("backup", tmp_path / "backup")
        run("restore", tmp_path / "backup", "t", "--as", "restored")
        run("topics", "copy", "restored", "copied")
        assert json.loads(run("query", "SELECT list(n ORDER BY n) AS n FROM copied", "--json")) == {"n": [2, 3]}
    finally:
        node.kill()
