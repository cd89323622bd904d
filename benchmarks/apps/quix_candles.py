"""The candles of `benchmarks.apps.candles` in Quix Streams, which runs in an environment of its own."""

import os

from quixstreams import Application
from quixstreams.dataframe.windows import First, Last, Max, Min, Sum

# Quix Streams has no telemetry of its own. This switches off that of librdkafka (KIP-714).
NO_TELEMETRY = {"enable.metrics.push": False}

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
candles = windows.agg(open=First("px"), high=Max("px"), low=Min("px"), close=Last("px"), volume=Sum("qty"))
candles.final().to_topic(app.topic(os.environ["OUTPUT"], value_serializer="json"))
app.run()
