"""Seeded messy events, statements about them, and their results in plain DuckDB.

The generator first chooses what each event means, and then how a producer writes it. The reference gets only the
meaning, with types that are written by hand, so it depends on no decoder and no inference.
"""

import json
import random
import re
from collections import Counter
from datetime import UTC, datetime, timedelta, timezone
from typing import NamedTuple

import duckdb
import pyarrow as pa

START = datetime(2026, 1, 5, 23, 30, tzinfo=UTC)
MINUTES = 60
PARTITIONS = 3
BIG = 1_234_567_890_123_456_780
TIME = pa.timestamp("us", "UTC")
DECLARATIONS = {
    **dict.fromkeys(("id", "qty", "bytes_sent", "response_time", "account", "stock", "device.battery"), "long"),
    **dict.fromkeys(("region", "zip", "status", "geo.country"), "string"),
    **dict.fromkeys(("price", "geo.pos.lat", "amount", "fee"), "double"),
    "firmware": "string",
    "ok": "boolean",
    "paid_at": "timestamp(us)",
    "created_at": "timestamp(s)",
}
REFERENCE_TYPES = {
    **dict.fromkeys(("_partition", "_offset", "id", "qty", "bytes_sent", "response_time", "account"), pa.int64()),
    **dict.fromkeys(("_key", "region", "zip", "status", "firmware", "fault"), pa.string()),
    **dict.fromkeys(("price", "amount", "fee"), pa.float64()),
    **dict.fromkeys(("_ts", "paid_at", "created_at"), TIME),
    "stock": pa.int64(),
    "ok": pa.bool_(),
    "geo": pa.struct({"country": pa.string(), "pos": pa.struct({"lat": pa.float64()})}),
    "device": pa.struct({"battery": pa.int64()}),
}
FAULTS = {"stock": "plenty", "status": [], "device": "unknown"}
"""The values that mean nothing in their field. Each occurs twice."""

NUMBERS = "qty", "price", "amount", "bytes_sent", "response_time", "geo.pos.lat", "fee::DOUBLE", "qty * price"
GROUPS = "region", "zip", "ok", "geo.country", "account", "firmware::VARCHAR", "qty", "_partition"
WINDOWS = "epoch_ms(time_bucket(INTERVAL 7 minutes, _ts))", "_ts::DATE::VARCHAR", "hour(paid_at)"
CONDITIONS = (
    *("region = 'EU'", "region IN ('US', 'Zürich', '')", "region IS NULL", "region IS DISTINCT FROM 'EU'", "ok"),
    *("qty > 3", "qty <= 6.5", "qty NOT IN (1, 2)", "price BETWEEN 3 AND 10.25", "price = 10", "amount > 9.5"),
    *("zip = '01067'", "zip < '2'", f"account = {BIG + 3}", f"account > {BIG + 4}", "bytes_sent > 1400000000"),
    *("geo.country <> 'DE'", "geo.pos.lat < 0", "paid_at > _ts", "paid_at < '2026-01-06 01:00:00+01'", "_key = 'k3'"),
)
AMBIGUOUS = (
    *("max(fee)::DOUBLE", "count(*) FILTER (fee = 10)", "count(*) FILTER (fee > '9.75')", "count(DISTINCT firmware)"),
    *("epoch_us(min(created_at))", "count(*) FILTER (qty = '6.5'«::DOUBLE»)", "count(*) FILTER (firmware = '2.10')"),
)
FAULTY = {"stock": "sum(stock)", "status": "max(status)", "device": "sum(device.battery)"}
ORDER = "_ts«, _partition, _offset»"
DESCENDING = "_ts DESC«, _partition DESC, _offset DESC»"


class Event(NamedTuple):
    meaning: dict
    value: bytes | None


class Statement(NamedTuple):
    """Only the reference gets the text in «», which spells out a rule of Timesplit, such as the order of ties.

    An ambiguous statement may fail. `faults` selects the records because of which a strict statement must fail.
    """

    text: str
    is_ambiguous: bool = False
    faults: str = "false"

    def format(self, topic):
        return re.sub(r"«.*?»", "", self.text).replace("TOPIC", topic)


def make_events(rng: random.Random, count: int) -> list[Event]:
    """Return events in the order of their arrival. Most share their timestamp, and a fifth are late."""
    faults = dict(zip(rng.sample(range(count), 2 * len(FAULTS)), [*FAULTS] * 2, strict=True))
    drift, offsets, events = rng.uniform(0.1, 0.9), Counter(), []
    for number in range(count):
        minute, key = number * MINUTES // count, rng.randrange(count // 5)
        time = START + timedelta(minutes=rng.randint(0, minute) if rng.random() < 0.2 else minute)
        place = {"_ts": time, "_key": f"k{key}", "_partition": key % PARTITIONS, "_offset": offsets[key % PARTITIONS]}
        offsets[key % PARTITIONS] += 1
        if rng.random() < 0.03:
            events.append(Event(place, None))
            continue
        meaning, written = {"id": number}, {"id": number}
        fields = [*_choose_fields(rng, time, number / count, has_drifted=number > drift * count).items()]
        for name, (value, *forms) in rng.sample(fields, len(fields)):
            if name == faults.get(number):
                meaning["fault"], written[name] = name, FAULTS[name]
            elif rng.random() < (0.3 if name in {"zip", "geo"} else 0.85):
                meaning[name], written[name] = value, rng.choice(forms or [value])
            elif rng.random() < 0.3:
                written[name] = None
        text = json.dumps(written, ensure_ascii=rng.random() < 0.5, indent=rng.choice([None, None, 1]))
        events.append(Event(place | meaning, text.encode()))
    return events


def _choose_fields(rng, time, progress, *, has_drifted):
    """Return each field's meaning, followed by the ways to write it if those differ."""
    qty, amount, fee = rng.randint(-2, 9), rng.randrange(80) / 4, rng.choice([9.5, 10, 10.25, 100])
    paid = time + timedelta(seconds=rng.randint(-99, 99), microseconds=rng.randrange(999) * (rng.random() < 0.02))
    zone = timezone(timedelta(minutes=rng.choice([0, 60, -330])))
    return {
        "region": [rng.choice(["EU", "eu", "US", "Zürich", "", 'a"\\b'])],
        "qty": [qty, qty, float(qty) if has_drifted else qty],
        "price": [rng.randrange(80) / 4 if has_drifted else rng.randrange(20)],
        "amount": [amount, amount, amount, str(amount) if has_drifted else amount],
        "fee": [fee, f"{fee:.2f}"],
        "firmware": rng.choice([["2.1", 2.1], ["2.10"], ["3", 3, "3"]]),
        "zip": [rng.choice(["01067", "1067", "9000", "10115"])],
        "account": [BIG + rng.randrange(10)],
        "bytes_sent": [int(1e9 + 9e8 * progress)],
        "response_time": [rng.randrange(1_500_000_000, 1_800_000_000)],
        "ok": [rng.random() < 0.5],
        "paid_at": [paid, paid.astimezone(zone).isoformat()],
        "created_at": [time, int(time.timestamp()) if has_drifted and rng.random() < 0.1 else time.isoformat()],
        "geo": [
            {"country": rng.choice(["DE", "FR"]), "pos": rng.choice([None, {}, {"lat": qty}, {"lat": -amount - 1}])}
        ],
        "stock": [rng.randrange(100)],
        "status": [rng.choice(["ok", "failed"])],
        "device": [{"battery": rng.randrange(100)}],
    }


def _make_condition(rng):
    first, second = rng.sample(CONDITIONS, 2)
    return rng.choice(["true", first, first, f"NOT ({first})", f"({first} OR {second})", f"{first} AND {second}"])


def _make_measure(rng):
    number, group = rng.choice(NUMBERS), rng.choice(GROUPS)
    return rng.choice([
        *(f"{name}({number})" for name in ("sum", "avg", "min", "max", "count", "median")),
        *(f"{name}({number}« ORDER BY _ts, _partition, _offset»)" for name in ("first", "last")),
        *("count(*)", f"max({number}) - min({number})", f"count(DISTINCT {group})", "max(zip)", "min(account)"),
        *("epoch_us(max(paid_at))", "sum(microsecond(paid_at))", f"last({group} ORDER BY {ORDER})"),
        f"arg_max({number}, «(»_ts«, _partition, _offset)»)",
    ])  # fmt: skip


def make_statement(rng: random.Random, minutes: int) -> Statement:
    """Return a statement with a defined order of rows, about events in the first `minutes`."""
    first = START + timedelta(minutes=rng.randrange(minutes - 10))
    span = rng.choice(["true", f"_ts >= '{first}'", f"_ts >= '{first}' AND _ts < '{first + timedelta(minutes=15)}'"])
    if (kind := rng.random()) < 0.1:
        return Statement(f"SELECT {rng.choice(AMBIGUOUS)} FROM TOPIC WHERE {span}", is_ambiguous=True)
    if kind < 0.2:
        name, measure = rng.choice([*FAULTY.items()])
        return Statement(f"SELECT {measure} FROM TOPIC WHERE {span}", faults=f"fault = '{name}' AND {span}")
    condition, number, group = _make_condition(rng), rng.choice(NUMBERS), rng.choice(GROUPS)
    rows, order = f"FROM TOPIC WHERE {span} AND {_make_condition(rng)}", rng.choice([ORDER, DESCENDING])
    measures = ", ".join(f"{_make_measure(rng)} AS m{at}" for at in range(rng.randint(1, 3)))
    return Statement(rng.choice([
        f"SELECT {measures} {rows}",
        f"SELECT {group} AS g, {measures} {rows} GROUP BY g ORDER BY g",
        f"SELECT {rng.choice(WINDOWS)} AS w, {group} AS g, {measures} {rows} GROUP BY ALL ORDER BY 1, 2",
        f"SELECT id, {number} AS n, {group} AS g {rows} ORDER BY {order} LIMIT 9 OFFSET {rng.randrange(3)}",
        f"SELECT id, {number} AS n {rows} ORDER BY n DESC, id LIMIT 9",
        f"SELECT DISTINCT {group} AS g {rows} ORDER BY 1",
        f"SELECT id {rows} QUALIFY row_number() OVER (PARTITION BY {group} ORDER BY {order}) = 1 ORDER BY id",
        f"SELECT id, {number} - lag({number}) OVER (PARTITION BY {group} ORDER BY {order}) AS d {rows} ORDER BY 1, 2",
        f"SELECT count(*) FROM TOPIC o WHERE NOT EXISTS (SELECT 1 {rows} AND id = o.id + 1)",
        f"WITH o AS (SELECT id, qty {rows}) SELECT count(*) FROM o WHERE EXISTS (SELECT 1 FROM TOPIC WHERE id = o.qty)",
        f"SELECT {measures} FROM TOPIC WHERE {condition} AND {number} > (SELECT median({number}) {rows})",
        f"SELECT count(a.ok), sum(b.n) FROM TOPIC a LEFT JOIN (SELECT id, {number} AS n {rows}) b ON a.id = b.id + 1",
        f"SELECT {group} AS g {rows} EXCEPT ALL SELECT {group} FROM TOPIC WHERE {condition} ORDER BY 1",
        f'SELECT {group} AS g, {measures} FROM "TOPIC.__latest" WHERE {span} AND {condition} GROUP BY 1 ORDER BY 1',
    ]))  # fmt: skip


class Reference:
    def __init__(self, events):
        self._database = duckdb.connect(config={"threads": 1})
        self._database.execute("SET TimeZone = 'UTC'")
        table = pa.Table.from_pylist([one.meaning for one in events], pa.schema(REFERENCE_TYPES))
        self._database.from_arrow(table).create("TOPIC")
        last = "FROM TOPIC QUALIFY _offset = max(_offset) OVER (PARTITION BY _key)"
        self._database.execute(f'CREATE TABLE "TOPIC.__latest" AS FROM ({last}) WHERE id IS NOT NULL')

    def query(self, statement):
        """Return the rows, or None if the statement reads a value that means nothing."""
        if self._database.execute(f"SELECT 1 FROM TOPIC WHERE {statement.faults}").fetchall():
            return None
        return self._database.execute(re.sub(r"[«»]", "", statement.text)).fetchall()

    def close(self):
        self._database.close()
