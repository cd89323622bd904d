"""Faust app whose agent appends each window's start to a list in a table, and logs the list in a file."""

import os
import time
from pathlib import Path

import faust
import orjson

from timesplit import cep

app = faust.App(
    os.environ["APP"],
    broker=f"kafka://{os.environ['BROKER']}",
    broker_session_timeout=6.0,
    broker_heartbeat_interval=1.0,
    broker_rebalance_timeout=float(os.environ.get("REBALANCE_S", "0")) or None,
    topic_partitions=3,
    datadir=os.environ["DATADIR"],
    processing_guarantee="exactly_once" if os.environ["EXACTLY_ONCE"] else "at_least_once",
)
events = cep.merge(app, os.environ["TOPICS"], key=os.environ["KEY"] or None)
if gate := os.environ.get("GATE"):

    def wait_for_gate(_: object) -> bool:
        """Block the worker for as long as the file exists."""
        while Path(gate).exists():
            Path(f"{gate}-reached").touch()
            time.sleep(0.05)
        return True

    events = events.filter(wait_for_gate)
starts = (app.GlobalTable if os.environ["GLOBAL"] else app.Table)("starts", default=list)


def log_update(key: str) -> None:
    with Path(os.environ["UPDATES"]).open("ab") as file:
        file.write(orjson.dumps([key, starts[key]]) + b"\n")


@app.agent(events.group_by("g").tumbling("10s").agg(cep.count()).final().rows())
async def append_starts(rows):
    async for row in rows:
        starts[row.key] = [*starts[row.key], row.values["window_start"]]
        log_update(row.key)


if __name__ == "__main__":
    app.main()
