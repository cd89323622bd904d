"""What customers use is counted here; the billing department's own Kafka gets a row an hour for each, and gets it once.

No invoice is wrong because a worker was killed: row and progress are committed together, where the rows go.

    timesplit topics create requests --schema '{"customer": "string", "bytes": "long"}'
    BILLING=kafka://billing.example.com:9092 python -m examples.usage_for_billing worker --without-web
"""

import os

import faust

from timesplit import cep

app = faust.App(
    os.environ.get("APP", "usage"),
    broker=f"kafka://{os.environ.get('BROKER', '127.0.0.1:9092')}",
    topic_partitions=1,
    datadir=os.environ.get("DATADIR"),
)

billing = os.environ.get("BILLING")
if not billing:
    raise SystemExit("BILLING names the broker that gets the rows, as kafka://billing.example.com:9092")

requests = cep.merge(app, "requests").group_by("customer")
hourly = requests.tumbling("1h").agg(cep.count(), cep.sum("bytes"))

hourly.final().to("usage", broker=billing, exactly_once=True)


if __name__ == "__main__":
    app.main()
