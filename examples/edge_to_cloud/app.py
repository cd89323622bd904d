"""The edge node's event processing agent: each sensor's mean per minute, and an alert when it passes 80 degrees."""

import os

import faust

from timesplit import cep

app = faust.App(
    "plant",
    broker=f"kafka://{os.environ.get('BROKER', '127.0.0.1:9092')}",
    topic_partitions=1,
    processing_guarantee="exactly_once",
)

temp = cep.col("temp")
sensors = cep.merge(app, "readings", strict=True).group_by("sensor")
sensors.tumbling("1m").agg(cep.count(), cep.mean("temp")).final().to("minutes")
sensors.match(cep.pattern("normal", temp <= 80).next("hot", temp > 80).within("1m")).to("alerts")

if __name__ == "__main__":
    app.main()
