"""`timesplit delete` and `Database.delete` against a real node."""

import io
import json
import sys
from datetime import UTC, datetime
from unittest.mock import patch
from zoneinfo import ZoneInfo

import numpy as np
import pytest

import timesplit
from query.deletions import limits
from sharding.errors import InvalidRequestError, TimedOutError
from store.errors import InvalidQueryError
from tests.support.secure_node import add_first_user
from tests.support.server_process import NodeProcess
from tests.timesplit.commands.test_commands import alone
from timesplit.commands import delete
from timesplit.databases.time_arguments import format_deletion_bound
from timesplit.errors import InvalidArgumentError, NodeUnreachableError

__all__ = ["alone"]
pytestmark = pytest.mark.filterwarnings("ignore::timesplit.errors.DataWarning")
BEGIN_MS, HOUR_MS = 1_767_225_600_000, 3_600_000
SECOND_DAY = ("2026-01-02", "2026-01-03")
BOUNDS = ("--from", SECOND_DAY[0], "--to", SECOND_DAY[1])


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    started = NodeProcess(tmp_path_factory.mktemp("delete") / "data").start()
    yield started
    started.stop()


@pytest.fixture(params=["open", "connect"])
def database(request, tmp_path):
    is_embedded = request.param == "open"
    url = "" if is_embedded else f"http://{request.getfixturevalue('node').http}"
    with timesplit.open(tmp_path / "data") if is_embedded else timesplit.connect(url) as opened:
        yield opened


def insert(database, topic, hours, **options):
    rows = [{"at": BEGIN_MS + hour * HOUR_MS, "pump": f"p{hour % 3}", "bar": hour} for hour in hours]
    return database.insert(topic, rows, time="at", key="pump", **options)


def create(database, topic, **configs):
    """Create a stream with an event in each hour of three days."""
    database.create_topic(topic, partitions=2, schema={"bar": "long"}, configs=configs)
    insert(database, topic, range(72))
    database.seal(topic)


def read_hours(database, table):
    return database.sql(f"SELECT bar FROM {table} ORDER BY bar")["bar"].to_pylist()


def test_the_command_deletes_only_after_a_confirmation(alone, node, monkeypatch):
    def run(*options):
        return alone("delete", "asked", *options, "--http", node.http)

    with timesplit.connect(f"http://{node.http}") as database:
        create(database, "asked")
        assert run("--from", SECOND_DAY[0], "--yes").code == 2
        counted = run(*BOUNDS, "--key", "p0", "--key", "p1", "--dry-run", "--yes")
        assert (counted.code, "16 of the 24 records" in counted.out) == (0, True)
        unasked = run(*BOUNDS)
        assert (unasked.code, "--yes" in unasked.err) == (1, True)
        monkeypatch.setattr(delete, "_is_interactive", lambda: True)
        monkeypatch.setattr(sys, "stdin", io.StringIO("\ny\n"))
        assert run(*BOUNDS).code == 130
        assert read_hours(database, "asked") == [*range(72)]

        done = run(*BOUNDS)
        assert (done.code, "Deleted 24 records." in done.out) == (0, True)
        assert read_hours(database, "asked") == [*range(24), *range(48, 72)]
        assert b"(24 records from 2026-01-02T00:00:00Z" in node.log.read_bytes()
        nothing = run(*BOUNDS)
        assert (nothing.code, "Nothing to delete" in nothing.out) == (0, True)
        insert(database, "asked", [30])
        repeated = json.loads(run(*BOUNDS, "--yes", "--no-wait", "--json").out)
        assert (repeated["deleted_count"], repeated["stored_since_count"], repeated["is_over"]) == (1, 1, False)


def test_an_event_ahead_of_the_watermark_fails_the_wait_but_does_not_delay_an_erasure(alone, node, monkeypatch):
    monkeypatch.setattr(delete, "TIMEOUT_S", 1.0)
    monkeypatch.setattr(delete, "QUIET_WAIT_S", 0.0)
    with timesplit.connect(f"http://{node.http}") as database:
        database.create_topic("ahead", schema={"bar": "long"}, configs={"lateness.ms": 10 * HOUR_MS})
        insert(database, "ahead", [0, 25])
        done = alone("delete", "ahead", *BOUNDS, "--yes", "--http", node.http)
        assert (done.code, "Deleted" in done.out) == (1, False)
        assert "ahead of the watermark" in done.err
        assert "Waiting for the disks" in done.err
        assert read_hours(database, "ahead") == [0]
        assert alone("erase", "ahead", "--key", "nobody", "--http", node.http).code == 0


def test_python_retries_a_lost_response_without_deleting_the_correction(database):
    create(database, "retried", **{"deduplicate.ms": HOUR_MS})
    start_deletion, attempts = database._node.start_deletion, []

    def lose_first_response(topic, request):
        attempts.append(start_deletion(topic, request))
        if len(attempts) == 1:
            insert(database, topic, [25])
            raise NodeUnreachableError("The connection was closed.")
        return attempts[-1]

    assert database.delete("retried", *SECOND_DAY, dry_run=True).count == 24
    with patch.object(database._node, "start_deletion", lose_first_response):
        result = database.delete("retried", *SECOND_DAY, key=["p1", b"p2"], wait=False)
    assert (result.count, [attempt.count for attempt in attempts]) == (16, [16, 0])
    assert read_hours(database, "retried") == sorted([*range(24), 25, *range(24, 48, 3), *range(48, 72)])


def test_python_counts_buffered_records_and_raises_the_same_errors_in_both_modes(database):
    database.create_topic("buffered", schema={"bar": "long"}, configs={"buffer.ms": 60_000})
    insert(database, "buffered", [0, 3, 24], ack="buffer")
    assert database.delete("buffered", *SECOND_DAY, wait=False).count == 1
    assert read_hours(database, "buffered.__latest") == [3]
    for arguments in [(*SECOND_DAY, []), (*SECOND_DAY, ""), (*SECOND_DAY, 7), ("then", "now"), (None, "now")]:
        with pytest.raises(InvalidArgumentError):
            database.delete("buffered", *arguments)
    with pytest.raises(InvalidRequestError, match="empty"):
        database.delete("buffered", *reversed(SECOND_DAY))
    with pytest.raises(InvalidQueryError, match="timesplit delete"):
        database.sql("DELETE FROM buffered")


def test_a_bound_is_neither_misread_nor_rounded(database):
    create(database, "bounds")
    starts = ("20260102", "2027", "2026-01-02+09:00", "2026-01-02 08.30", "2026-01-02_08-15", "1767101012000.0")
    for start, end in (*((start, "now") for start in starts), ("2026-01-02", (BEGIN_MS + 48 * HOUR_MS) * 10**6)):
        with pytest.raises(InvalidArgumentError, match=r"could be a date|is not a valid time|looks like nanoseconds"):
            database.delete("bounds", start, end)
    assert database.delete("bounds", 0, BEGIN_MS + HOUR_MS, dry_run=True).count == 1
    repeated_hour = datetime(2025, 10, 26, 2, tzinfo=ZoneInfo("Europe/Berlin"))
    assert format_deletion_bound("end", repeated_hour) == "2025-10-26T00:00:00+00:00"
    just_after = datetime(2026, 1, 2, microsecond=500, tzinfo=UTC)
    for bound in (just_after, "2026-01-02T00:00:00.000500Z", np.datetime64("2026-01-02T00:00:00.000000001")):
        with pytest.raises(InvalidArgumentError, match=r"whole millisecond.*00:00:00Z.*00:00:00\.001Z"):
            database.delete("bounds", bound, "2026-01-02T02:00:00.000000Z")
    assert database.delete("bounds", "2026-01-02T00:00:00.001Z", "2026-01-02T02:00:00.000000Z", dry_run=True).count == 1


def test_the_next_steps_are_shown_once_even_if_the_wait_is_interrupted(alone, node, monkeypatch):
    def interrupt(*_, on_wait, **__):
        on_wait([{"nodes": [{"node_id": 3, "is_live": False, "left": []}]}])
        raise KeyboardInterrupt

    monkeypatch.setattr(f"{delete.DeletionRun.__module__}.wait_for_erasures", interrupt)
    with timesplit.connect(f"http://{node.http}") as database:
        for topic, quiet_s in (("stopped_early", 60.0), ("stopped_late", 0.0)):
            monkeypatch.setattr(delete, "QUIET_WAIT_S", quiet_s)
            create(database, topic)
            database.sql(f"CREATE MATERIALIZED VIEW {topic}_rows AS SELECT _ts, bar FROM {topic}")
            done = alone("delete", topic, *BOUNDS, "--yes", "--http", node.http)
            assert (done.code != 0, done.err.count("REFRESH MATERIALIZED VIEW")) == (True, 1)


def test_python_divides_a_large_range_and_says_where_it_has_stopped(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "OPEN_EVENTS_MAX", 10)
    with timesplit.open(tmp_path / "data") as database:
        create(database, "large")
        start_deletion = database._node.start_deletion

        def correct_meanwhile(topic, request):
            insert(database, topic, [47])
            return start_deletion(topic, request)

        with patch.object(database._node, "start_deletion", correct_meanwhile):
            result = database.delete("large", *SECOND_DAY)
        assert (result.count, result.is_over) == (24, True)
        assert read_hours(database, "large") == [*range(24), 47, 47, 47, *range(48, 72)]

        database.create_topic("ahead", schema={"bar": "long"}, configs={"lateness.ms": 100 * HOUR_MS})
        insert(database, "ahead", range(24, 48))
        with pytest.raises(TimedOutError, match=r"10 of the 24 .* 2026-01-02T10:00:00Z"):
            database.delete("ahead", *SECOND_DAY, timeout_s=0)
        assert read_hours(database, "ahead") == [*range(34, 48)]


def test_the_result_names_only_the_views_that_the_client_may_describe(alone, tmp_path):
    def allow(operation, topic):
        return {"principal": "User:ANONYMOUS", "operation": operation, "resource_type": "topic", "name": topic}

    node = NodeProcess(tmp_path / "data", environment={"TIMESPLIT_SUPER_USERS": "User:root"}).start()
    try:
        with timesplit.connect(f"http://{node.http}") as database:
            create(database, "sensors")
            for view in ("shown", "secret"):
                database.sql(f"CREATE MATERIALIZED VIEW {view} AS SELECT _ts AS t, bar FROM sensors")
        acls = [allow("Read", "sensors"), allow("Delete", "sensors"), allow("Describe", "shown")]
        add_first_user(node, "root", "a long password")
        node.post_json("/api/v1/acls", {"acls": acls})
        done = alone("delete", "sensors", *BOUNDS, "--yes", "--no-wait", "--http", node.http)
        assert (done.code, "secret" in done.out + done.err, "may not describe" in done.out) == (0, False, True)
        assert "REFRESH MATERIALIZED VIEW shown FROM '2026-01-02T00:00:00Z' TO '2026-01-03T00:00:00Z'" in done.out
    finally:
        node.stop()


def test_the_command_names_a_node_that_is_down(alone, node, monkeypatch):
    request_object, polls = delete.RetryingClient.request_object, []

    def add_silent_node(client, method, path, **options):
        response = request_object(client, method, path, **options)
        for erasure in response.get("erasures", ()):
            polls.append(path)
            erasure["is_over"] &= len(polls) > 1
            erasure["nodes"].append({"node_id": 3, "is_live": False, "found": 0, "left": []})
        return response

    monkeypatch.setattr(delete.RetryingClient, "request_object", add_silent_node)
    monkeypatch.setattr(delete, "QUIET_WAIT_S", 0.0)
    with timesplit.connect(f"http://{node.http}") as database:
        create(database, "degraded")
    done = alone("delete", "degraded", *BOUNDS, "--yes", "--http", node.http)
    assert (done.code, "(node 3)" in done.err, "still have the records: 3." in done.out) == (0, True, True)
