"""`timesplit events --follow` resumes after an interrupted response and prints each event once."""

from collections import deque
from collections.abc import Generator, Iterator, Mapping
from contextlib import contextmanager
from types import SimpleNamespace
from typing import cast

import pytest

from timesplit.clients import retry
from timesplit.clients.errors import RetriesExhaustedError
from timesplit.clients.node_client import ClientError, NodeClient, RetriableError
from timesplit.commands import follow as following
from timesplit.commands.follow import Follower

FIRST = b'data: {"x":1}\n\n'


def end_page(token: str, x: int) -> bytes:
    return b'id: %s\ndata: {"x":%d}\n\n' % (token.encode(), x)


class FakeNode:
    """A fake node that streams the given responses in order, and then rejects every request.

    A response is a list of chunks, in which None interrupts it. A query that does not follow gets the token "now".
    """

    def __init__(self, *responses: list[bytes | None]) -> None:
        self._responses = deque(responses)
        self.queries: list[Mapping[str, str]] = []

    @contextmanager
    def stream(self, _: str, query: Mapping[str, str], accept: str = "") -> Generator[object]:
        self.queries.append(query)
        if "follow" not in query:
            yield SimpleNamespace(as_of="now", read=bytes)
            return
        assert accept == following.EVENT_STREAM
        if not self._responses:
            raise ClientError("enough")
        yield FakeEventStream(self._responses.popleft())


class FakeEventStream:
    warnings = ()

    def __init__(self, pieces: list[bytes | None]) -> None:
        self._pieces = pieces

    def iter_chunks(self) -> Iterator[bytes]:
        for piece in self._pieces:
            if piece is None:
                raise RetriableError("gone")
            yield piece


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retry, "PAUSE_S", 0)


def run_follower(node: FakeNode, query: Mapping[str, str], after: str | None = None) -> tuple[list[object], str | None]:
    follower, rows = Follower(cast("NodeClient", node), "/events", query, after), []
    with pytest.raises((ClientError, RetriesExhaustedError)):
        follower.run(lambda row: rows.append(row["x"]))
    return rows, follower.after


def test_the_start_time_applies_only_until_the_first_page() -> None:
    node = FakeNode([FIRST, None], [FIRST, end_page("a", 2), None])
    query = {"columns": "x", "from": "now-1h", "where": "x>0"}
    assert run_follower(node, query) == ([1, 2], "a")
    first, retried, resumed = node.queries
    assert first == retried == {**query, "follow": "true"}
    assert resumed == {"columns": "x", "where": "x>0", "follow": "true", "after": "a"}


def test_only_new_events_are_printed_without_a_start_time() -> None:
    node = FakeNode([end_page("b", 7)])
    assert run_follower(node, {"columns": "x"}) == ([7], "b")
    assert (node.queries[0]["from"], node.queries[0]["to"], node.queries[1]["after"]) == ("now", "now", "now")
    node = FakeNode([end_page("b", 8)])
    assert run_follower(node, {"columns": "x"}, after="a") == ([8], "b")
    assert node.queries[0]["after"] == "a"


def test_following_gives_up_on_a_node_that_stays_down(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retry, "RETRY_TIMEOUT_S", 0.01)
    node = FakeNode(*[[None]] * 100_000)
    assert run_follower(node, {"columns": "x"}, after="a") == ([], "a")
    assert 1 < len(node.queries) < 100_000


def test_an_event_stream_resumes_from_its_last_complete_page() -> None:
    node = FakeNode(
        [FIRST[:7], FIRST[7:] + end_page("b", 2), b": the node is there\nid: c\n\n", FIRST, None],
        [None],
        [FIRST + end_page("d", 2)],
    )
    assert run_follower(node, {"columns": "x"}) == ([1, 2, 1, 2], "d")
    assert [one.get("after") for one in node.queries] == [None, "now", "c", "c", "d"]
    assert all(one["follow"] == "true" and "from" not in one for one in node.queries[1:])
