"""Faust app that uses the features of Faust's user guide beside `cep`. Each writes what it sees to a file."""

import os
from pathlib import Path

import faust
import orjson

from timesplit import cep


class Sum(faust.Record):
    g: str
    total: int


app = faust.App(
    os.environ["APP"],
    broker=f"kafka://{os.environ['BROKER']}",
    topic_partitions=2,
    datadir=os.environ["DATADIR"],
    web_bind="127.0.0.1",
    web_port=int(os.environ["WEB_PORT"]),
    processing_guarantee="exactly_once" if os.environ["EXACTLY_ONCE"] else "at_least_once",
)
events = cep.merge(app, app.topic(os.environ["TOPICS"]))
sums = events.group_by(Sum.g).tumbling("10s").agg(total=cep.sum("x")).final()
topics = {
    name: app.topic(f"{app.conf.id}-{name}", value_type=Sum, partitions=1, internal=True)
    for name in ("to", "sink", "echo")
}
sums.to(topics["to"])
totals = app.Table("totals", default=int)
windowed = app.Table("windowed", default=int).tumbling(10)
everywhere = app.GlobalTable("everywhere", default=int)
members = app.SetTable("members")
counts = app.Table("counts", default=int)
regrouped = app.Table("regrouped", default=int)


def report(feature: str, value: object) -> None:
    with (Path(os.environ["DATADIR"]) / feature).open("ab") as file:
        file.write(orjson.dumps(value) + b"\n")


@app.agent(sums.rows(Sum), sink=[topics["sink"]])
async def update_tables(stream):
    async for one in stream:
        totals[one.g] += one.total
        windowed[one.g] += one.total
        everywhere[one.g] += one.total
        members[one.g].add(one.total)
        report("table", totals[one.g])
        report("windowed table", windowed[one.g].current())
        report("global table", everywhere[one.g])
        report("set table", sorted(members[one.g]))
        yield one


@app.agent(events.batches())
async def count_events(stream):
    async for batch in stream:
        for event in batch.events:
            counts["all"] += event.attributes["x"]
            report("table on batches", counts["all"])


@app.agent(sums.rows(Sum))
async def regroup_records(stream):
    async for one in stream.echo(topics["echo"]).group_by(Sum.g):
        regrouped[one.g] += one.total
        report("group_by", regrouped[one.g])


@app.agent(sums.rows())
async def forward_rows(stream):
    async for row in stream.through(f"{app.conf.id}-through"):
        report("through", [row.key, row.timestamp_ms % 10_000, row.values["total"]])


@app.agent(sums.rows())
async def forward_values(stream):
    async for one in stream.through(app.topic(f"{app.conf.id}-values", value_type=Sum, internal=True)):
        report("through a topic object", one.total)


for name, topic in topics.items():

    @app.agent(topic, name=f"read-{name}")
    async def read_topic(stream, name=name):
        async for one in stream:
            report(name, one.total)


@app.task
async def run_task():
    report("task", True)


@app.timer(0.1)
async def run_timer():
    report("timer", True)


@app.crontab("* * * * * *")
async def run_crontab():
    report("crontab", True)


@app.page("/totals/{key}")
async def show_total(view, _request, key):
    return view.json(totals[key])


@app.command()
async def start_client():
    """Start the app as `agent.ask` does, and report whether its stream is running."""
    await app.maybe_start_client()
    report("command", [not service.should_stop for service in app._extra_service_instances])


if __name__ == "__main__":
    app.main()
