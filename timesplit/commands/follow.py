"""`timesplit events --follow`: prints events as they arrive, and resumes after a lost connection.

The node streams server-sent events, with a resume token after each page of rows.
"""

import signal
import sys
from collections.abc import Callable, Collection, Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final, NoReturn, cast

import click
import orjson

from ..clients.http_api import StreamingResponse
from ..clients.node_client import NodeClient, RetriableError, Row
from ..clients.retry import call_with_retry
from .data_warnings import show_warnings
from .tables import format_cell
from .time_options import UNITS_PER_MS

EVENT_STREAM: Final = "text/event-stream"


class Follower:
    """Follows an events query. `after` is the resume token up to which every event has been shown exactly once."""

    def __init__(self, client: NodeClient, path: str, query: Mapping[str, str], after: str | None) -> None:
        self._client = client
        self._path = path
        self._query = query
        self.after = after

    def run(self, show: Callable[[Row], None]) -> NoReturn:
        """Show events until interrupted. Raises ClientError or RetriesExhaustedError."""
        if self.after is None and "from" not in self._query:
            self.after = self._fetch_current_token()
        while True:
            call_with_retry("following the topic", partial(self._stream, show), (RetriableError,))

    def _fetch_current_token(self) -> str:
        """Return a token that skips all existing events, even those whose timestamps are in the future."""
        empty_range = {**self._query, "from": "now", "to": "now", "format": "jsonl", "strict": "false"}
        with self._client.stream(self._path, empty_range) as response:
            response.read()
            return response.as_of

    def _stream(self, show: Callable[[Row], None]) -> None:
        """Show one streaming response until it is cut short. Raises RetriableError if no page arrived."""
        query = {**self._query, "follow": "true"}
        if self.after is not None:
            # `from` applies only to the first request. After that, every new event is shown.
            query.pop("from", None)
            query["after"] = self.after
        has_begun = False
        try:
            with self._client.stream(self._path, query, EVENT_STREAM) as response:
                show_warnings(response.warnings)
                for rows, token in _iter_pages(response):
                    has_begun = True
                    with _defer_interrupt():
                        for row in rows:
                            show(row)
                        sys.stdout.flush()
                        self.after = token
        except RetriableError:
            if not has_begun:
                raise


def _iter_pages(response: StreamingResponse) -> Iterator[tuple[Sequence[Row], str]]:
    """Parse server-sent events into pages of rows, each with its resume token. A page may be empty."""
    rows: list[Row] = []
    token, partial_line = "", b""
    for chunk in response.iter_chunks():
        *lines, partial_line = (partial_line + chunk).split(b"\n")
        for line in lines:
            name, _, text = line.partition(b": ")
            if name == b"data":
                rows.append(cast("Row", orjson.loads(text)))
            elif name == b"id":
                token = text.decode()
            elif not line and token:
                yield rows, token
                rows, token = [], ""


@contextmanager
def _defer_interrupt() -> Generator[None]:
    """Defer Ctrl-C until the block ends, so that the printed rows match the resume token. A second one interrupts."""
    received: list[int] = []

    def on_signal(number: int, _: object) -> None:
        received.append(number)
        if len(received) > 1:
            raise KeyboardInterrupt

    before = signal.getsignal(signal.SIGINT)
    if before is not signal.default_int_handler:  # SIGINT is ignored in a background job of a shell
        yield
        return
    signal.signal(signal.SIGINT, on_signal)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, before)
    if received:
        raise KeyboardInterrupt


def show_line(row: Row, schema: Mapping[str, str], requested: Collection[str] = ()) -> None:
    """Print an event on one line: its time, key, attributes (or value, without a schema) and `requested` columns."""
    cells = [format_cell(row[name], is_time=True) for name in ("_ts", "_key") if row.get(name) is not None]
    hidden = {"_ts", "_key", "_partition", "_offset", "_headers", "_unsettled", *(["_value"] if schema else [])}
    hidden -= {*requested} - {"_ts", "_key"}
    times = {name: UNITS_PER_MS[kind] for name, kind in schema.items() if kind in UNITS_PER_MS}
    cells += [
        ("" if name == "_value" else f"{name}=")
        + format_cell(value, is_time=name in times, units_per_ms=times.get(name, 1))
        for name, value in row.items()
        if name not in hidden and value is not None
    ]
    click.echo("  ".join(cells))


def show_json_line(row: Row) -> None:
    sys.stdout.buffer.write(orjson.dumps(row, option=orjson.OPT_APPEND_NEWLINE))
