"""The candles of `benchmarks.apps.candles` in Quix Streams, which runs in an environment of its own.

This is the fastest of four ways that were tried. With `agg` instead of `reduce`, and with windows that close by key,
which is the default, the worker needs half as much CPU again.
"""

import os

from quixstreams import Application

# Quix Streams has no telemetry of its own. This switches off that of librdkafka (KIP-714).
NO_TELEMETRY = {"enable.metrics.push": False}
COLUMNS = ("open", "high", "low", "close", "volume")


def open_candle(tick: dict) -> list:
    return [tick["px"]] * 4 + [tick["qty"]]


def add_tick(candle: list, tick: dict) -> list:
    price = tick["px"]
    return [candle[0], max(candle[1], price), min(candle[2], price), price, candle[4] + tick["qty"]]


def to_row(window: dict) -> dict:
    return {"start": window["start"], **dict(zip(COLUMNS, window["value"], strict=True))}


app = Application(
    os.environ["BROKER"],
    consumer_group=os.environ["OUTPUT"],
    auto_offset_reset="earliest",
    state_dir=os.environ["DATADIR"],
    processing_guarantee="exactly-once",
    consumer_extra_config=NO_TELEMETRY,
    producer_extra_config=NO_TELEMETRY,
)
windows = app.dataframe(app.topic("ticks", value_deserializer="json")).tumbling_window(duration_ms=10_000)
candles = windows.reduce(add_tick, open_candle).final(closing_strategy="partition").apply(to_row)
candles.to_topic(app.topic(os.environ["OUTPUT"], value_serializer="json"))
app.run()
