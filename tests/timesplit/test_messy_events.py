"""In strict mode, a statement about messy events has the result of plain DuckDB, or fails for a known reason."""

import math
import random
from contextlib import closing
from itertools import cycle

import pytest

import timesplit
from tests.support.server_process import NodeProcess
from tests.support.sql_clients import LISTENERS, REJECTIONS, connect_clients, to_tuples
from tests.support.tiers import get_size
from timesplit import Record

from .messy_events import DECLARATIONS, MINUTES, PARTITIONS, Reference, make_events, make_statement

FIRST = get_size("FIRST", 1)
LONG_RUNS = [
    pytest.param(seed, 3_000 if seed % 4 == 0 else 600, 60, marks=[pytest.mark.evidence, pytest.mark.timeout(900)])
    for seed in range(FIRST, FIRST + get_size("SEEDS", 10))
]

pytestmark = [pytest.mark.clients, pytest.mark.filterwarnings("ignore::timesplit.errors.DataWarning")]


@pytest.fixture(scope="module")
def interfaces(tmp_path_factory):
    """Yield a server's database and an embedded one, and strict clients of both."""
    folder = tmp_path_factory.mktemp("messy")
    # All clients have the dialect of the reference.
    node = NodeProcess(folder / "served", *LISTENERS, environment={"TIMESPLIT_POSTGRES_DIALECT": "duckdb"}).start()
    try:
        with timesplit.open(folder / "embedded") as embedded, connect_clients(node, strict=True) as clients:
            clients["embedded"] = lambda text: to_tuples(embedded.sql(text, strict=True).to_pylist())
            yield [timesplit.connect(node.http), embedded], clients
    finally:
        node.stop()


def iter_stages(databases, topics, events):
    """Store the events in steps, and yield the name of each state with its number of events."""
    undeclared, declared, altered = topics
    records = [
        Record(value=value, key=one["_key"], timestamp=one["_ts"], partition=one["_partition"]) for one, value in events
    ]
    places, half = [(database, topic) for database in databases for topic in topics], len(events) // 2
    for database, topic in places:
        database.create_topic(topic, partitions=PARTITIONS, schema=DECLARATIONS if topic == declared else None)
        database.insert(topic, records[:half])
    yield "live", half, [undeclared, declared]
    for database, topic in places:
        assert database.seal(topic)
        database.insert(topic, records[half:])
    for database in databases:
        database.alter_topic(altered, schema=dict([*DECLARATIONS.items()][::2]))
    yield "live and sealed", len(events), topics
    for database, topic in places:
        assert database.seal(topic)
    yield "sealed", len(events), topics


def is_equal(found, expected):
    """Compare exactly, except for the rounding of a double."""
    if isinstance(expected, list | tuple):
        return len(found) == len(expected) and all(map(is_equal, found, expected))
    if isinstance(expected, float) and isinstance(found, float):
        return math.isclose(found, expected, rel_tol=1e-12, abs_tol=1e-12)
    return found == expected


def find_difference(query, statement, topic, expected):
    try:
        found = query(statement.format(topic))
    except REJECTIONS as error:
        is_justified = (expected is None or statement.is_ambiguous) and "Internal server error" not in str(error)
        return None if is_justified else f"failed: {error}"
    if expected is not None and is_equal(found, expected):
        return None
    return f"returned {found!s:.300} instead of {'an error' if expected is None else expected!s:.300}"


@pytest.mark.flow
@pytest.mark.parametrize(("seed", "event_count", "statement_count"), [(0, 200, 10), *LONG_RUNS])
def test_statements_agree_with_plain_duckdb(interfaces, seed, event_count, statement_count):
    (databases, clients), rng, differences = interfaces, random.Random(seed), []
    events = make_events(rng, event_count)
    topics = [f"{kind}_{seed}_{event_count}" for kind in ("undeclared", "declared", "altered")]
    turns = {topic: cycle(rng.sample([*clients], len(clients))) for topic in topics}
    for stage, count, queried in iter_stages(databases, topics, events):
        with closing(Reference(events[:count])) as reference:
            for _ in range(statement_count):
                statement = make_statement(rng, MINUTES * count // event_count)
                expected = reference.query(statement)
                for topic in queried:
                    name = next(turns[topic])
                    if difference := find_difference(clients[name], statement, topic, expected):
                        differences.append(f"{stage}, {name}: {statement.format(topic)}\n    {difference}")
    assert not differences, "\n".join(differences)
