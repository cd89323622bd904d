"""How a backup handles the responses to its flush requests."""

import json
from unittest.mock import Mock

import pytest

from timesplit.backups.flush import flush
from timesplit.clients.http_api import ProblemError
from timesplit.clients.node_client import ClientError


def make_error(status: int, title: str) -> ClientError:
    error = ClientError(title)
    error.__cause__ = ProblemError(status, json.dumps({"title": title}).encode())
    return error


def flush_warnings(response: object) -> list[str]:
    return flush(Mock(request_object=Mock(side_effect=[response])), "a")


def test_a_node_whose_buffers_are_unknown_is_named() -> None:
    assert flush_warnings({"unsure_nodes": []}) == []
    assert flush_warnings({"unsure_nodes": [2]})[0].startswith("node 2 did not")


def test_a_deleted_or_forbidden_topic_does_not_stop_the_backup() -> None:
    assert flush_warnings(make_error(404, "UNKNOWN_TOPIC_OR_PARTITION")) == []
    assert flush_warnings(make_error(403, "TOPIC_AUTHORIZATION_FAILED")) == ["this user may not flush a"]


def test_a_flush_that_fails_fails_the_backup() -> None:
    with pytest.raises(ClientError):
        flush_warnings(make_error(500, "UNKNOWN_SERVER_ERROR"))
