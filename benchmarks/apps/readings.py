"""Exactly-once statistics per device over the merged TOPICS of the soak test, in windows of WINDOW_MS."""

import os
import time

import faust

from timesplit import cep

app = faust.App(
    "soak-readings",
    broker=f"kafka://{os.environ['BROKER']}",
    topic_partitions=1,
    topic_replication_factor=3,
    datadir=os.environ["DATADIR"],
)
EVENT_S, STALL_S, STALL_EVERY_S = 0.002, 15, 90
stall_due_s = time.monotonic() + STALL_EVERY_S


def keep_slowly(_attributes: object) -> bool:
    """Keep every event. Now and then, one call blocks for longer than the worker's session of ten seconds."""
    global stall_due_s  # noqa: PLW0603 - the app is a script
    if is_stalling := time.monotonic() > stall_due_s:
        stall_due_s = time.monotonic() + STALL_EVERY_S
    time.sleep(STALL_S if is_stalling else EVENT_S)
    return True


events = cep.merge(app, *os.environ["TOPICS"].split(",")).filter(keep_slowly)
windows = events.group_by("device").tumbling(int(os.environ["WINDOW_MS"]))
windows.agg(cep.count(), cep.sum("reading"), cep.max("reading")).final().to(os.environ["OUTPUT"], exactly_once=True)

if __name__ == "__main__":
    app.main()
