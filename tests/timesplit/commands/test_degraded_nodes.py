"""Commands against a node that lags behind the leader, or cannot reach some partitions."""

import json
from contextlib import contextmanager
from types import SimpleNamespace
from urllib.parse import urlencode

import anyio

from sharding.api.consistency import ConsistencyLevel, Freshness
from sharding.errors import NotLeaderError
from tests.gateway.http.test_app import API, ApiHarness
from tests.timesplit.commands.test_commands import alone
from timesplit.clients.node_client import NodeClient, RetriableError
from timesplit.commands import splits

__all__ = ["alone"]


def connect(api, monkeypatch):
    client = api.client()

    def send(method, path, query):
        response = anyio.run(lambda: client.request(method, API + path, None, query=urlencode(query or {})))
        if response.status == 503:
            raise RetriableError(response.json()["detail"])
        return response

    @contextmanager
    def stream(_self, path, query):
        response = send("GET", path, query)
        header = response.headers["x-consistency"]
        yield SimpleNamespace(warnings=(), late_warnings=(), consistency=header, iter_chunks=lambda: [response.body])

    monkeypatch.setattr(
        NodeClient, "request", lambda _, method, path, query=None, **__: send(method, path, query).json()
    )
    monkeypatch.setattr(NodeClient, "stream", stream)


def test_latest_accepts_a_consistency_level_and_names_the_missing_partitions(alone, monkeypatch):
    connect(api := ApiHarness(), monkeypatch)
    api.stream.freshness = Freshness(level=ConsistencyLevel.EVENTUAL, incomplete_splits=[1], missing_partitions=[0, 6])
    result = alone("latest", "t", "--by", "_key", "--consistency", "eventual", "--no-strict", "--json")
    assert (result.code, api.stream.levels[-1].level) == (0, ConsistencyLevel.EVENTUAL)
    assert result.err.splitlines()[-1].endswith(": 0,6")


def test_the_table_of_splits_has_the_sealed_ones_if_a_partition_is_unreachable(alone, monkeypatch):
    connect(api := ApiHarness(), monkeypatch)
    api.stream.rejection = NotLeaderError(message="Cannot read partition 6.")
    result = alone("splits", "t")
    assert (result.code, "historic" in result.out, "partition 6" in result.err) == (0, True, True)
    assert alone("splits", "t", "--json").code == 1


def test_a_seal_waits_a_limited_time_until_the_node_lists_the_split_as_historic(alone, monkeypatch):
    states = ["sealing", "sealing", "historic"]

    def request(_self, method, _path, **_):
        return {"number": 3} if method == "POST" else {"splits": [{"number": 3, "state": states.pop(0)}]}

    monkeypatch.setattr(NodeClient, "request", request)
    monkeypatch.setattr(splits, "POLL_INTERVAL_S", 60)
    monkeypatch.setattr(splits, "CATCH_UP_POLL_S", 0)
    assert json.loads(alone("splits", "t", "--seal", "--json").out)["splits"][0]["state"] == "historic"
    states.append("sealing")
    monkeypatch.setattr(splits, "CATCH_UP_S", 0)
    result = alone("splits", "t", "--seal", "--json")
    assert (result.code, "Split 3 is sealed" in result.err) == (0, True)
