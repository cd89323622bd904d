"""`timesplit aggregate`: compute aggregates over a time range, by window and group."""

from collections.abc import Mapping
from typing import cast

import click
import orjson

from ..clients.node_address import NodeTarget
from ..clients.node_client import NodeClient, Row, get_rows, make_path
from .connection_options import node_options, topic_argument
from .consistency_options import consistency_options, warn_if_stale
from .data_warnings import show_warnings, strict_option
from .events import fetch_attributes, localize_where
from .tables import show_json, show_table
from .time_options import UNITS_PER_MS, parse_time_options

# Columns whose types are known without the topic's schema.
WINDOW = ("window_start", "window_end")
BUILTIN_COLUMNS = frozenset({*WINDOW, "count", "_unsettled", "_key", "_partition"})


@click.command(name="aggregate")
@topic_argument
@click.argument("agg", default="count")
@click.option(
    "--from",
    "first",
    help="Start of the range (inclusive): RFC 3339, epoch milliseconds, or a relative time such as now-15m.",
)
@click.option("--to", "end", help="End of the range (exclusive), in the same formats as --from.")
@click.option(
    "--every", help="Window size, such as 1m, 1h, 1d, 1mo, 1q or 1y. Default: one window for the whole range."
)
@click.option(
    "--origin",
    help="Time to which windows are aligned, such as 2026-01-04 for weeks that start on Sunday. Default: a Monday"
    " for whole weeks, and otherwise 1970-01-01T00:00:00Z.",
)
@click.option("--tz", help="Time zone to align windows to, such as Europe/Berlin.")
@click.option("--by", help="Attributes to group by, comma-separated.")
@click.option("--where", help="Filter, such as \"origin in ('JFK','LGA') and (dep_delay>=60 or dep_delay=null)\".")
@click.option("--find", help="Include only records that contain this text (case-insensitive).")
@click.option(
    "--fill",
    type=click.Choice(["none", "null", "prev", "0"]),
    help="Add rows for empty windows, filled with null, the previous value or 0.",
)
@click.option(
    "--complete",
    type=click.Choice(["now", "watermark"]),
    default="now",
    show_default=True,
    help="Include all acknowledged events (now), or only final ones (watermark).",
)
@consistency_options
@strict_option
@node_options
def command(
    topic: str,
    *,
    first: str | None,
    end: str | None,
    origin: str | None,
    address: NodeTarget,
    is_json: bool,
    **query_options: str | bool | None,
) -> None:
    """Compute aggregates such as 'count,sum(qty),ohlc(price)' over a time range."""
    query = {name: str(value) for name, value in query_options.items() if value is not None}
    query |= parse_time_options(**{"from": first, "to": end, "origin": origin})
    client = NodeClient(address)
    query |= localize_where(client, topic, query)
    with client.stream(make_path("topics", topic, "aggregate"), {**query, "format": "json"}) as response:
        found = cast("Row", orjson.loads(response.read()))
        warn_if_stale(response.consistency)
        show_warnings([*response.warnings, *response.late_warnings])
    if is_json:
        show_json(found)
        return
    rows = get_rows(found, "rows")
    needs_schema = any(name not in BUILTIN_COLUMNS for name in (rows[0] if rows else ()))
    schema = fetch_attributes(client, topic) if needs_schema else dict[str, str]()
    times = {name: per_ms for row in rows[:1] for name in row if (per_ms := _find_time_units(name, schema))}
    times |= dict.fromkeys(["_ts", *(WINDOW if "every" in query else ())], 1)
    show_table(rows, times=times, drop_first=["_unsettled"])


def _find_time_units(column: str, schema: Mapping[str, str]) -> int | None:
    """Return the number of a result column's units in a millisecond, or None unless it holds timestamps.

    A timestamp attribute in `--by` does, and so do aggregates such as its min, max, first and last, but not counts and
    deviations.
    """
    function, _, rest = column.rpartition("(")
    if function in {"count", "distinct", "stddev", "var"}:
        return None
    return UNITS_PER_MS.get(schema.get(rest.removesuffix(")"), ""))
