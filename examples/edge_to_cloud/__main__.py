"""Send sensor data through three layers, cut the link to the cloud, and check that every result arrives exactly once.

    sensors -> embedded database -> edge node with a cep app -> HTTPS -> cluster of three nodes

The readings stay at the edge. Only the aggregates and alerts of `app.py` reach the cloud. Everything runs on this
machine, in a temporary directory. docs/guides/edge-sync.md explains the steps.

    pip install '.[cep,certificates]'
    python -m examples.edge_to_cloud
"""

import argparse
import random
import secrets
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path
from statistics import fmean

import timesplit

from .link import Link
from .processes import Processes

MINUTE_MS = 60_000
SENSORS = ["bearing", "inlet", "motor"]
READINGS = {"sensor": "string", "temp": "double"}
# An edge promises that no record reaches its topic more than `lateness.ms` after its event time, and the next layer
# waits accordingly. This example replays old readings, so the readings and their results are up to 12 minutes behind.
DELAYED = {"lateness.ms": 15 * MINUTE_MS}
RESULTS = {
    "minutes": {"sensor": "string", "count": "long", "mean(temp)": "double as mean_temp"},
    "alerts": {"sensor": "string"},
}


def start_cloud(processes, peer_ports):
    """Start three nodes with HTTPS, an administrator, and a user who may only write results."""
    processes.run("cluster init keys --nodes 3 --hosts 127.0.0.1,127.0.0.1,127.0.0.1")
    members = ",".join(f"{number}@127.0.0.1:{port}" for number, port in enumerate(peer_ports, 1))
    for number, port in enumerate(peer_ports, 1):
        keys = f"keys/node{number}"
        tls = {"http_tls": True, "tls_certificate": f"{keys}/tls.crt", "tls_key": f"{keys}/tls.key"}
        processes.start_node(f"cloud{number}", node_id=number, members=members, peer=f"127.0.0.1:{port}", **tls)
    address, *_ = [processes.wait_for_node(f"cloud{number}")["http"] for number in (1, 2, 3)]

    anonymous = f"--http https://{address} --ca-file keys/node1/ca.crt"
    admin = f"{anonymous} --user admin --password-file admin.secret"
    for user in ("admin", "plant-7"):
        (processes.folder / f"{user}.secret").write_text(secrets.token_urlsafe())
        processes.run(f"users add {user} --new-password-file {user}.secret {anonymous}")
    processes.run(f"acls add --allow admin --operation All --cluster --topic '*' {anonymous}")
    processes.run(f"acls add --allow plant-7 --operation Write --topic minutes --topic alerts {admin}")
    return address, admin


def start_edge(processes):
    """Start a node that logs in to the cloud as plant-7."""
    processes.start_node(
        "edge", sync_user="plant-7", sync_password_file="plant-7.secret", sync_ca_file="keys/node1/ca.crt"
    )
    return processes.wait_for_node("edge")


def make_readings(start_ms, minute_count):
    """Return a reading of each sensor for every second. Now and then, a sensor overheats."""
    rng = random.Random(7)
    return [
        {"at": at, "sensor": sensor, "temp": round(rng.uniform(85, 95) if rng.random() < 0.01 else rng.gauss(60, 3), 1)}
        for at in range(start_ms + 500, start_ms + minute_count * MINUTE_MS, 1_000)
        for sensor in SENSORS
    ]


def compute_results(readings):
    """Compute the rows that the cloud should have, without Timesplit."""
    temps, previous, alerts = defaultdict(list), {}, []
    for one in readings:
        sensor, temp = one["sensor"], one["temp"]
        temps[one["at"] // MINUTE_MS * MINUTE_MS + MINUTE_MS - 1, sensor].append(temp)
        if sensor in previous and previous[sensor] <= 80 < temp:
            alerts.append((one["at"], sensor, "plant-7"))
        previous[sensor] = temp
    minutes = [(*key, "plant-7", len(found), round(fmean(found), 6)) for key, found in temps.items()]
    return {"minutes": sorted(minutes), "alerts": sorted(alerts)}


def check_cloud(cloud, readings):
    """Exit unless the cloud has exactly the results of these readings."""
    expected = compute_results(readings)
    for topic, schema in RESULTS.items():
        columns = ["_ts", "sensor", "site", *(["count", "mean_temp"] if "count" in schema else [])]
        rows = cloud.events(topic, columns=columns).select(columns).to_pylist()
        found = sorted(tuple(round(v, 6) if isinstance(v, float) else v for v in row.values()) for row in rows)
        if found != expected[topic]:
            raise SystemExit(f"The cloud's {topic} are\n{found}\nbut should be\n{expected[topic]}")
    print(
        f"The cloud has {len(expected['minutes'])} aggregates and {len(expected['alerts'])} alerts,"
        f" which match a direct computation from {len(readings):,} readings."
    )


def main(stack, folder, peer_ports):
    processes = stack.enter_context(Processes(folder))
    print("Starting a cloud of three nodes, an edge node with its app, and an embedded database.")
    cloud_address, admin = start_cloud(processes, peer_ports)
    password, ca_file = (folder / "admin.secret").read_text(), folder / "keys/node1/ca.crt"
    cloud = stack.enter_context(
        timesplit.connect(f"https://{cloud_address}", user="admin", password=password, ca_file=ca_file)
    )
    link = stack.enter_context(Link(cloud_address))
    addresses = start_edge(processes)
    edge_url = f"http://{addresses['http']}"
    edge = stack.enter_context(timesplit.connect(edge_url))

    edge.create_topic("readings", schema=READINGS)
    for topic, schema in RESULTS.items():
        cloud.create_topic(topic, schema={**schema, "site": "string"}, configs={"sync.source.field": "site"})
        edge.create_topic(topic, schema=schema, configs=DELAYED)
    to_cloud = edge.sync(f"https://{link.address}", topics=list(RESULTS), source="plant-7", linger="1s")
    app = [str(Path(__file__).with_name("app.py")), "worker", "--without-web"]
    processes.start("app", app, BROKER=addresses["kafka"])

    device = stack.enter_context(timesplit.open(folder / "device"))
    device.create_topic("readings", schema=READINGS, configs=DELAYED)
    to_edge = device.sync(edge_url, topics="readings", source="pump-1")

    # The sensors replay ten recent minutes, so that the example need not wait for the clock.
    start_ms = (time.time_ns() // 1_000_000 // MINUTE_MS - 11) * MINUTE_MS
    readings = make_readings(start_ms, 10)

    def measure(first_minute, end_minute):
        """Store the readings of some minutes on the device, and wait until the edge has published their results."""
        first_ms, end_ms = start_ms + first_minute * MINUTE_MS, start_ms + end_minute * MINUTE_MS
        device.insert("readings", [one for one in readings if first_ms <= one["at"] < end_ms], time="at", key="sensor")
        to_edge.wait(60)
        edge.seal("readings", watermark=end_ms - 1)  # With live sensors, the watermark advances by itself.
        so_far = [one for one in readings if one["at"] < end_ms]
        counts = {topic: len(rows) for topic, rows in compute_results(so_far).items()}
        processes.wait_until(lambda: all(len(edge.events(name)) >= counts[name] for name in counts), "the app's rows")
        return so_far

    print("\n1. The link is up.")
    before_outage = measure(0, 3)
    to_cloud.wait(60)
    check_cloud(cloud, before_outage)

    print("\n2. The link is cut. The device and the app continue, and the results wait at the edge.")
    link.cut()
    measure(3, 10)
    processes.wait_until(lambda: all(one.state == "offline" for one in to_cloud.status().values()), "the state offline")
    print(f"\n$ timesplit sync status\n{processes.run(f'sync status --http {edge_url}')}")
    check_cloud(cloud, before_outage)

    print("\n3. The link is back, and the edge catches up.")
    link.restore()
    to_cloud.wait(60)
    print(f"\n$ timesplit sources\n{processes.run(f'sources {admin}')}")
    check_cloud(cloud, readings)
    print(
        f"The cloud's topics are {' and '.join(one.name for one in cloud.topics())}. The readings stayed at the edge."
    )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--peer-ports", type=int, nargs=3, default=[9592, 9692, 9792], help="ports of the cloud's nodes"
    )
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as path, ExitStack() as running:
        main(running, Path(path), arguments.peer_ports)
