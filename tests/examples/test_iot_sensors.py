"""examples/iot_sensors.py and its two commands turn an auto-created topic of nested JSON into means and alerts."""

import random
import shlex
import time
from datetime import UTC, datetime
from pathlib import Path

import orjson
import pandas as pd
import pytest
from confluent_kafka import Producer

from tests.cep.runtime.test_app import ROOT, read_published, worker
from tests.support.server_process import NodeProcess
from tests.timesplit.backups.test_backup import run

pytestmark = pytest.mark.clients

MINUTE_MS = 60_000
DEVICES = [f"dev-{number:02}" for number in range(8)]


def make_readings(end_ms: int) -> pd.DataFrame:
    """Return two hours of readings, one per device every ten seconds. The first device stops after an hour."""
    rng = random.Random(1)
    rows = [
        (at + rng.randrange(2_000), device, round(rng.uniform(15, 25), 2))
        for at in range(end_ms - 120 * MINUTE_MS, end_ms, 10_000)
        for device in DEVICES
        if device != DEVICES[0] or at < end_ms - 60 * MINUTE_MS
    ]
    return pd.DataFrame(rows, columns=["ts", "device", "temp_c"])


def send(node: NodeProcess, readings: pd.DataFrame) -> None:
    """Send readings as a gateway does that has buffered them: all at once, and without record timestamps."""
    producer = Producer({"bootstrap.servers": node.kafka, "enable.idempotence": True})
    for at, device, temp_c in readings.itertuples(index=False):
        text = datetime.fromtimestamp(at // 1_000, UTC).replace(microsecond=at % 1_000 * 1_000).isoformat()
        value = {"ts": text, "device": {"id": device}, "readings": {"temp_c": temp_c}}
        producer.produce("sensors", orjson.dumps(value), key=device)
    assert producer.flush(60) == 0


def documented_commands() -> list[list[str]]:
    text = (ROOT / "examples" / "iot_sensors.py").read_text().replace("\\\\\n", "")
    return [shlex.split(line)[1:] for line in text.splitlines() if line.startswith("    timesplit ")]


def test_two_commands_give_means_per_minute_and_an_alert_for_a_total_outage(node: NodeProcess, tmp_path: Path) -> None:
    end_ms = time.time_ns() // 1_000_000 // MINUTE_MS * MINUTE_MS - 5 * MINUTE_MS
    readings = make_readings(end_ms)
    send(node, readings)
    alter, copy = documented_commands()
    for command in (alter, copy):
        result = run(node, *command)
        assert result.code == 0, result.err

    minutes = readings.groupby([readings.ts // MINUTE_MS * MINUTE_MS, "device"]).temp_c
    with worker(node, "iot", "sensors-timed", "committed", tmp_path, module="examples.iot_sensors"):
        means = read_published(node, "temperatures", minutes.ngroups, is_unique=True, within_s=150)
        alerts = read_published(node, "silent-devices", len(DEVICES), is_unique=True, within_s=150)
    assert {(row["window_start"], row["device.id"]): row["count"] for row in means} == minutes.count().to_dict()
    found = {(row["window_start"], row["device.id"]): row["mean(readings.temp_c)"] for row in means}
    assert found == pytest.approx(minutes.mean().to_dict())
    assert {row["device.id"]: row["match_end"] for row in alerts} == readings.groupby("device").ts.max().to_dict()

    # The result topic can be queried without a further command.
    totals = node.post_json("/api/v1/sql", {"q": "SELECT sum(count) AS n FROM temperatures"})
    assert totals["rows"] == [{"n": len(readings)}]

    # The unchanged producer's new records get their payload times.
    send(node, readings.tail(1).assign(device="new"))
    # The older records keep their wrong times, which would fail a query of the whole topic.
    statement = """SELECT epoch_ms(_ts) AS ts FROM sensors WHERE "device.id" = 'new'"""
    newest = node.post_json("/api/v1/sql?strict=false", {"q": statement})
    assert newest["rows"] == [{"ts": readings.ts.iloc[-1]}]
