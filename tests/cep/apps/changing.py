"""Faust app whose outputs and version come from environment variables. The last release can run its first form."""

import os

import faust

from timesplit import cep

name, changes = os.environ["APP"], os.environ["CHANGES"].split()
app = faust.App(
    name,
    broker=f"kafka://{os.environ['BROKER']}",
    broker_session_timeout=6.0,
    broker_heartbeat_interval=2.0,
    topic_partitions=1,
    datadir=os.environ["DATADIR"],
    version=2 if "version" in changes else 1,
)
options = {"on_change": "continue"} if "version" in changes else {}
if os.environ["WATERMARKS"] == "guessed":
    options |= {"watermarks": "guessed", "lateness": 1}
events = cep.merge(app, os.environ["TOPICS"], key="g", **options)
if "added" in changes:
    events.select("g").group_by("g").running(total=cep.count()).to(f"{name}-added")
totals = events.select("g", "x").group_by("g").running(total=cep.sum("x")).group_by("g").tumbling("1s")
counts = [cep.count()] if "version" in changes else []
totals.agg(cep.max("total"), *counts).final().to(f"{name}-out", exactly_once=True)

if __name__ == "__main__":
    app.main()
