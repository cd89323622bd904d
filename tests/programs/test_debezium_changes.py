"""Under random changes of a PostgreSQL table, a result over `__latest` equals the table's, or strict mode fails.

Strict mode must also pass whenever the change events have the values, and the remedies in its messages must work.
"""

import json
import random
import re
import subprocess
import sys
from collections import Counter
from dataclasses import dataclass
from typing import NamedTuple

import pytest

from tests.support.postgresql_server import run_postgresql

from .changing_table import LARGE_VALUES, ChangingTable
from .debezium_worker import CONNECT, start_debezium

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(1200)]

SEED = 7
POLL_S = 0.5
MEASURES = {
    "integer": ("{}", "{}"),
    "numeric(8, 2)": ("{} * 100", "{}::DECIMAL(8, 2) * 100"),
    "text": ("length({})", "length({})"),
    "bytea": ("length({})", "octet_length(from_base64({}))"),
    "jsonb": ("length({}::text)", "length({})"),
    "text[]": ("cardinality({})", "json_array_length({})"),
    "integer[]": ("cardinality({})", "json_array_length({})"),
    "uuid[]": ("cardinality({})", "json_array_length({})"),
}
"""An integer for a value of each type, in PostgreSQL and in Timesplit."""
AGGREGATES = "count({0}), sum({0})::BIGINT, min({0})::BIGINT, count(*) FILTER (WHERE {0} > 4)"
CHANGED_COLUMN = "lacks the column"
PLACEHOLDER = "REPLICA IDENTITY FULL"


class StrictModeError(Exception):
    pass


class Read(NamedTuple):
    """A column of the source table, and the expression that reads it from a topic."""

    name: str
    kind: str
    expression: str

    def aggregate_source(self):
        return AGGREGATES.format(MEASURES[self.kind][0].format(self.name))

    def aggregate(self):
        return AGGREGATES.format(MEASURES[self.kind][1].format(self.expression))


@dataclass(frozen=True)
class Capture:
    """A connector and its topic."""

    prefix: str
    is_avro: bool = False
    is_flat: bool = False
    has_tombstones: bool = True

    @property
    def topic(self):
        return f"{self.prefix}.public.orders"

    def format(self, text):
        """Replace `@name` with the field of that column, and `LATEST` with the table."""
        root = ("" if self.is_avro else "payload.") + ("" if self.is_flat else "after.")
        return text.replace("@", root).replace("LATEST", f'"{self.topic}.__latest"')

    def list_settings(self, node):
        settings = {"slot.name": self.prefix}
        if self.is_avro:
            for part in ("key", "value"):
                settings[f"{part}.converter"] = "NullKeepingAvroConverter"
                settings[f"{part}.converter.schema.registry.url"] = f"http://{node.http}"
        else:
            settings["value.converter"] = f"{CONNECT}.json.JsonConverter"
            settings["value.converter.replace.null.with.default"] = "false"
        if self.is_flat:
            settings["transforms"] = "unwrap"
            settings["transforms.unwrap.type"] = "io.debezium.transforms.ExtractNewRecordState"
        if not self.has_tombstones:
            settings["tombstones.on.delete"] = "false"
        return settings


CAPTURES = (
    Capture("json"),
    Capture("flat_json", is_flat=True),
    Capture("avro", is_avro=True),
    Capture("flat_avro", is_avro=True, is_flat=True),
)
WITHOUT_TOMBSTONES = (
    Capture("json_events", has_tombstones=False),
    Capture("avro_events", is_avro=True, has_tombstones=False),
)


class Comparison:
    """Compares the topics with the table. `outcomes` counts the kinds of checks, to show that each has occurred."""

    def __init__(self, node, worker, table):
        self.node, self.worker, self.table = node, worker, table
        self.outcomes = Counter()

    def query(self, text):
        try:
            (row,) = self.node.post_json("/api/v1/sql?strict=true", {"q": text})["rows"]
        except RuntimeError as error:
            if "strict" not in str(error).lower():
                raise
            raise StrictModeError(f"{text}: {error}") from None
        return [*row.values()]

    def query_source(self, aggregates):
        return json.loads(self.table.run(f"SELECT json_build_array({aggregates}) FROM orders"))

    def wait_for_topics(self):
        def list_topics():
            rows = self.node.post_json("/api/v1/sql", {"q": "SELECT table_name FROM information_schema.tables"})["rows"]
            return {row["table_name"] for row in rows}

        def has_snapshot(capture):
            return self.query(f'SELECT count(*) FROM "{capture.topic}"') == [len(self.table.rows)]

        for capture in CAPTURES + WITHOUT_TOMBSTONES:
            self.worker.wait_until(
                lambda capture=capture: capture.topic in list_topics() and has_snapshot(capture),
                what=f"the snapshot in {capture.topic}",
                pause_s=POLL_S,
            )

    def wait_for_changes(self, capture):
        """Strict mode must also pass while deletions arrive."""
        text = capture.format(f"SELECT max(@step){', count(*)' if capture.has_tombstones else ''} FROM LATEST")
        self.worker.wait_until(
            lambda: self.query(text)[0] == self.table.step, what=f"the changes in {capture.topic}", pause_s=POLL_S
        )

    def check_all(self):
        self.check_columns()
        complete = []
        for name, (kind, _) in LARGE_VALUES.items():
            if self.table.has_placeholders(name):
                self.expect_failures(Read(name, kind, f"@{name}"), PLACEHOLDER)
                self.outcomes[f"placeholder in {kind}"] += 1
            else:
                complete.append(Read(name, kind, f"@{name}"))
                self.outcomes[f"whole {kind}"] += 1
        self.compare(complete)
        for column in self.table.dropped:
            self.expect_failures(Read(column.name, column.kind, f"@{column.name}"), CHANGED_COLUMN)
            self.outcomes["dropped"] += 1

    def check_columns(self):
        """Check the number of rows, and each of the small columns."""
        for capture in CAPTURES:
            self.wait_for_changes(capture)
        table = self.table
        complete = [Read("id", "integer", "@id")]
        for column in table.columns:
            read = Read(column.name, column.kind, f"@{column.name}")
            if table.has_unsent_defaults(column):
                self.expect_failures(read, CHANGED_COLUMN)
                self.outcomes["unsent default"] += 1
                continue

            is_renamed = table.has_former_names(column)
            if is_renamed:
                self.check_renamed_column(column, read)
                read = read._replace(expression=f"coalesce({', '.join(f'@{name}' for name in column.names)})")
            if table.may_seem_renamed(column):
                self.compare([read], may_fail=CAPTURES)
                continue
            if is_renamed and column.has_default:
                # An Avro field reads its default where a record lacks it, so coalesce cannot reach the former name.
                self.compare([read], may_fail=[capture for capture in CAPTURES if capture.is_avro])
                self.outcomes["renamed with a default"] += 1
                continue

            complete.append(read)
            if any(column not in row.sent_names for row in table.rows.values()):
                self.outcomes["added as optional"] += 1
            if column.has_default and self.query_source(f"bool_or({column.name} IS NULL)") == [True]:
                self.outcomes["null despite a default"] += 1
        self.compare(complete)

    def check_renamed_column(self, column, read):
        """Unless a dropped column may have been the former one, a message must not suggest another column's name."""
        for capture, message in self.expect_failures(read, CHANGED_COLUMN).items():
            remedy = re.search(r"Read coalesce\((\S+), (\S+)\)", message)
            if remedy is not None and not self.table.may_seem_renamed(column):
                assert set(remedy.groups()) <= {capture.format(f"@{name}") for name in column.names}, message
                self.outcomes["renamed"] += 1

    def compare(self, reads, *, may_fail=()):
        """Each result must be PostgreSQL's. Only the topics in `may_fail` may report a changed column instead."""
        expected = self.query_source(", ".join(["count(*)", *(read.aggregate_source() for read in reads)]))
        text = f"SELECT {', '.join(['count(*)', *(read.aggregate() for read in reads)])} FROM LATEST"
        for capture in CAPTURES:
            self.expect_result(capture.format(text), expected, may_fail=capture in may_fail)

    def expect_failures(self, read, reason):
        """Return the message for each topic."""
        text = f"SELECT {read.aggregate()} FROM LATEST"
        return {capture: self.expect_failure(capture.format(text), reason) for capture in CAPTURES}

    def expect_result(self, text, expected, *, may_fail=False):
        try:
            assert self.query(text) == expected, text
        except StrictModeError as error:
            if not (may_fail and CHANGED_COLUMN in str(error)):
                raise

    def expect_failure(self, text, reason):
        with pytest.raises(StrictModeError, match=reason) as raised:
            self.query(text)
        return str(raised.value)

    def check_deletion_events(self, capture):
        self.wait_for_changes(capture)
        expected = self.query_source("count(*), sum(id)")
        self.expect_result(capture.format("SELECT count(@id), sum(@id)::BIGINT FROM LATEST"), expected)
        text = capture.format("SELECT count(*), sum(@id)::BIGINT FROM LATEST")
        message = self.expect_failure(text, "tombstones.on.delete")
        field = re.search(r"Add WHERE (\S+) <> \\?'d", message)[1]
        self.expect_result(f"{text} WHERE {field} <> 'd'", expected)

    def declare_fields(self):
        for capture in CAPTURES:
            propose = ["topics", "propose", capture.topic, "--apply", "--http", self.node.http]
            subprocess.run([sys.executable, "-m", "timesplit", *propose], check=True)


def change_columns_and_rows(comparison, rng):
    """Make each kind of change in a random order, and kill the node after one of them."""
    table, node = comparison.table, comparison.node
    changes = [
        table.add_optional_column,
        table.add_column_with_default,
        table.add_required_column,
        table.rename_column,
        table.rename_column,
        table.drop_column,
    ]
    rng.shuffle(changes)
    killed_at = rng.randrange(len(changes))
    for position, change in enumerate(changes):
        change()
        table.change_rows()
        if position == killed_at:
            # The Avro converter fails for good if it has a new schema to register while the registry is down.
            for capture in CAPTURES + WITHOUT_TOMBSTONES:
                comparison.wait_for_changes(capture)
            table.delete_rows()
            node.kill()
            table.change_rows()
            node.start()
        is_last = position == len(changes) - 1
        if is_last:
            comparison.check_all()
        else:
            comparison.check_columns()


def test_each_aggregate_equals_the_source_tables_or_fails_strict_mode_for_a_reason(own_node, tmp_path):
    rng = random.Random(SEED)
    own_node.start()
    connectors = {capture.prefix: capture.list_settings(own_node) for capture in CAPTURES + WITHOUT_TOMBSTONES}
    with run_postgresql() as (port, run):
        table = ChangingTable(run, rng)
        run("CREATE PUBLICATION dbz_publication FOR ALL TABLES")  # The connectors would race to create it.
        with start_debezium(own_node, tmp_path, port, connectors) as worker:
            comparison = Comparison(own_node, worker, table)
            comparison.wait_for_topics()
            comparison.check_all()

            change_columns_and_rows(comparison, rng)
            comparison.declare_fields()
            comparison.check_all()
            table.resend_rows()
            comparison.check_all()

            change_columns_and_rows(comparison, rng)
            comparison.declare_fields()
            comparison.check_all()
            table.set_full_identity()
            table.resend_rows()
            table.change_rows()
            comparison.check_all()

            for capture in WITHOUT_TOMBSTONES:
                comparison.check_deletion_events(capture)

    required = {"dropped", "renamed", "renamed with a default"}
    required |= {"added as optional", "unsent default", "null despite a default"}
    required |= {f"{state} {kind}" for kind, _ in LARGE_VALUES.values() for state in ("placeholder in", "whole")}
    assert comparison.outcomes.keys() >= required
