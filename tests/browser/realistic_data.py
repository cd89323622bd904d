"""Topics in the shapes that users have: from Debezium, from Telegraf, with nested JSON, and in large numbers.

Each builder creates its topics and returns their names. A test that shares its node must delete them.
"""

import json
import math
import urllib.request
from datetime import UTC, datetime

from tests.support.connect_records import decimal, envelope, struct, temporal
from tests.support.server_process import NodeProcess

from .sample_node import BEGIN_MS

HOUR_MS = 3_600_000
PAYMENTS_BEGIN_MS = 1_170_288_000_000  # 2007-02-01, long before the changes were captured
INTERNAL_TOPICS = (
    "connect-configs",
    "connect-offsets",
    "connect-status",
    "orders-app-totals-changelog",
    "orders-app-__assignor-__leader",
    "orders-app-orders-Order.account_id-repartition",
)


def apply_proposal(node: NodeProcess, topic: str) -> None:
    """Declare the attributes that `timesplit topics propose` finds."""
    path = f"/api/v1/topics/{topic}"
    schema = {one["name"]: one["declaration"] for one in node.get_json(f"{path}/proposal")["attributes"]}
    _send(node, "PATCH", path, json.dumps({"schema": schema}))


def add_debezium_topic(node: NodeProcess, name: str = "shop.public.payment", *, is_declared: bool = False) -> str:
    """Write a snapshot of 60 rows, 10 updates, and 5 deletions with their tombstones, in Connect's JSON envelope."""
    changes = [("r", row) for row in range(60)] + [("u", row) for row in range(10)]
    changes += [("d", row) for row in range(10, 15)]
    records = []
    for number, (op, row) in enumerate(changes):
        at_ms = BEGIN_MS + number * 1000
        key = envelope(payment_id=_integer(row)).decode()
        records.append({"key": key, "timestamp": at_ms, "value": _change(op, row, at_ms)})
        if op == "d":
            records.append({"key": key, "timestamp": at_ms, "value": None})
    return _add_topic(node, name, records, is_declared=is_declared)


def add_telegraf_http_topic(node: NodeProcess, name: str = "telegraf", *, is_declared: bool = True) -> str:
    """Write five measurements of two hosts through InfluxDB's API, which creates the topic."""
    _send(node, "POST", f"/write?db={name}", "\n".join(_points()))
    if is_declared:
        apply_proposal(node, name)
    return name


def add_telegraf_kafka_topic(node: NodeProcess, name: str = "telegraf-kafka", *, is_declared: bool = False) -> str:
    """Write the same points as Telegraf's Kafka output does: one line per record, without a key."""
    records = [
        {"value": f"{line}\n", "value_format": "text", "timestamp": int(line.split()[-1]) // 10**6}
        for line in _points()
    ]
    return _add_topic(node, name, records, is_declared=is_declared, configs={"value.format": "line"})


def add_nested_topic(node: NodeProcess, name: str = "web-orders", *, is_declared: bool = False) -> str:
    """Write 120 orders with objects, a list, a rare field, and names that SQL must quote."""
    records = [{"key": f"o{n}", "timestamp": BEGIN_MS + n * 30_000, "value": _order(n)} for n in range(120)]
    return _add_topic(node, name, records, is_declared=is_declared)


def add_many_topics(node: NodeProcess, count: int = 300) -> list[str]:
    """Create empty topics, including the internal ones of Kafka Connect and Faust."""
    prefixes = ("billing.invoices", "iot.plant-7.line", "logs-kubernetes-production-eu-central", "warehouse_stock")
    names = [*INTERNAL_TOPICS, *(f"{prefixes[n % 4]}-{n:03}" for n in range(count - len(INTERNAL_TOPICS)))]
    for name in names:
        is_compacted = name.startswith("connect-") or name.endswith("-changelog")
        configs = {"cleanup.policy": "compact"} if is_compacted else {}
        node.post_json("/api/v1/topics", {"name": name, "partitions": 1, "configs": configs})
    return names


def _add_topic(node: NodeProcess, name: str, records: list[dict], *, is_declared: bool, **spec: object) -> str:
    node.post_json("/api/v1/topics", {"name": name, **spec})
    node.post_json(f"/api/v1/topics/{name}/records", {"records": records})
    if is_declared:
        apply_proposal(node, name)
    return name


def _send(node: NodeProcess, method: str, path: str, body: str) -> None:
    request = urllib.request.Request(f"http://{node.http}{path}", body.encode(), method=method)
    urllib.request.urlopen(request, timeout=120).close()


def _integer(value: int) -> tuple[dict, int]:
    return {"type": "int64"}, value


def _string(value: str) -> tuple[dict, str]:
    return {"type": "string"}, value


def _change(op: str, row: int, at_ms: int) -> dict:
    schema, columns = struct(
        payment_id=_integer(row),
        customer_id=_integer(100 + row % 17),
        amount=decimal(f"{row * 7 % 11}.99"),
        quantity=_integer(1 + row % 4),
        status=_string("refunded" if op == "u" else "paid"),
        payment_date=temporal("MicroTimestamp", (PAYMENTS_BEGIN_MS + row * HOUR_MS // 2) * 1000),
    )
    source = struct(
        version=_string("3.0.8.Final"),
        connector=_string("postgresql"),
        ts_ms=_integer(at_ms - 5),
        db=_string("shop"),
        table=_string("payment"),
        txId=_integer(700 + row),
        lsn=_integer(24_000_000 + at_ms - BEGIN_MS),
    )
    before, after = (schema, columns if op == "d" else None), (schema, None if op == "d" else columns)
    change = json.loads(envelope(before=before, after=after, source=source, op=_string(op), ts_ms=_integer(at_ms)))
    change["schema"] |= {"optional": False, "name": "shop.public.payment.Envelope", "version": 2}
    return change


def _points() -> list[str]:
    lines = []
    for step in range(30):
        for number, host in enumerate(("web-1", "web-2")):
            busy = round(30 + 20 * math.sin(step / 4 + number), 2)
            points = (
                f"cpu,cpu=cpu-total,host={host} usage_idle={97 - busy:.2f},usage_user={busy},usage_system=3",
                f"mem,host={host} used={int(busy * 4e8)}i,total=32000000000i,cached=900000000i,buffered=70000000i",
                f"swap,host={host} used={step * 4096}i,total=2000000000i,in=0i,out={step}i",
                f"disk,device=sda1,fstype=ext4,host={host},path=/ used={2 * 10**10 + step * 10**7}i,inodes_free=81000i",
                f'system,host={host} load1={busy / 20:.2f},n_cpus=4i,uptime={step * 10}i,uptime_format="0:05"',
            )
            lines += [f"{point} {(BEGIN_MS + step * 10_000) * 10**6}" for point in points]
    return lines


def _order(number: int) -> dict:
    city = ("Bonn", "Lyon", "Porto")[number % 3]
    return {
        "id": 5000 + number,
        "time": datetime.fromtimestamp(BEGIN_MS / 1000 + number * 30, UTC).isoformat(),
        "customer": {"billing_address": {"city": city, "zip": "53111"}, "shipping_address": {"city": "Gent"}},
        "order": {"total": round(40 + 25 * math.sin(number / 9), 2), "count": 1 + number % 5},
        "items": [{"sku": f"A-{number % 7}", "price": 9.5}],
        'screen "size"': 13 + number % 3,
        "app.version": "2.1",
        **({"coupon": "WINTER"} if number % 40 == 0 else {}),
    }
