"""The errors about event times concern only the queries that depend on the stored timestamps of faulty records."""

import re

import pytest

from timesplit.errors import UnreliableResultError

from .user import T0

pytestmark = [pytest.mark.clients, pytest.mark.filterwarnings("ignore::timesplit.errors.DataWarning")]

HOUR_MS = 3_600_000


def list_times(user, topic, condition="true"):
    return user.query(f'SELECT epoch_ms(min(_ts)), count(*) FROM "{topic}" WHERE {condition}')


def test_different_event_time_ends_in_the_copy_and_in_later_ranges(user):
    user.fill("uploads", [{"at": T0 - HOUR_MS}] * 20)
    user.database.alter_topic("uploads", configs={"event.time.path": "at"})
    user.insert("uploads", [{"at": T0 + HOUR_MS}] * 20)

    assert user.query("SELECT count(*) FROM uploads") == [(40,)]
    assert list_times(user, "uploads", f"_ts >= epoch_ms({T0 + HOUR_MS})") == [(T0 + HOUR_MS, 20)]
    user.follow(user.provoke("different_event_time", "SELECT min(_ts) FROM uploads"))
    assert list_times(user, "uploads-timed") == [(T0 - HOUR_MS, 40)]


@pytest.mark.parametrize(
    ("topic", "value", "configs"),
    [
        ("moved", {"meta": {"at": T0 - HOUR_MS}}, {}),
        ("misread", {"at": (T0 - HOUR_MS) // 1_000}, {"event.time.format": "ms"}),
    ],
)
def test_unusable_event_time_ends_in_the_copy(user, topic, value, configs):
    user.fill(topic, [value] * 20, configs={"event.time.path": "at", **configs})
    assert user.query(f"SELECT count(*) FROM {topic}") == [(20,)]
    user.follow(user.provoke("unusable_event_time", f"SELECT min(_ts) FROM {topic}"))
    assert list_times(user, f"{topic}-timed") == [(T0 - HOUR_MS, 20)]


@pytest.mark.parametrize("schema", [None, {"n": "long"}])
def test_many_records_without_a_time_fail_a_query_of_times_until_it_leaves_them_out(user, schema):
    topic = "timeless" if schema is None else "timeless_stream"
    user.fill(topic, [{"at": T0}, {"n": 1}] * 20, partitions=1, schema=schema, configs={"event.time.path": "at"})
    assert user.query(f"SELECT count(*) FROM {topic}") == [(40,)]
    message = user.provoke("unusable_event_time", f"SELECT min(_ts) FROM {topic}")
    assert "20 of 40" in message
    condition = re.search(r"add the condition (.+? IS NULL)", message)[1]
    assert list_times(user, topic, condition) == [(T0, 20)]


def test_a_stray_record_without_a_time_fails_only_a_strict_query_of_times(user):
    values = [{"at": T0 + number} for number in range(600)]
    user.fill("one_untimed", [*values, {"at": "soon"}], partitions=1, configs={"event.time.path": "at"})
    assert list_times(user, "one_untimed") == [(T0, 601)]
    with pytest.raises(UnreliableResultError, match="1 of 601"):
        user.database.sql("SELECT min(_ts) FROM one_untimed", strict=True)
    user.database.sql("SELECT count(*) FROM one_untimed", strict=True)
    user.database.sql(f"SELECT min(_ts) FROM one_untimed WHERE _ts < epoch_ms({T0 + 599})", strict=True)


@pytest.mark.parametrize("schema", [None, {"n": "long"}])
def test_a_changed_format_fails_the_ranges_in_which_its_records_are_missing(user, schema):
    topic = "stalled" if schema is None else "stalled_stream"
    values = [{"at": T0 - HOUR_MS}] * 100 + [{"time": T0}] * 20
    user.fill(topic, values, partitions=1, schema=schema, configs={"event.time.path": "at"})
    recent = f"_ts >= epoch_ms({T0 - 60_000})"
    message = user.provoke("unusable_event_time", f"SELECT count(*) FROM {topic} WHERE {recent}")
    condition = re.search(r"add the condition (.+? IS NULL)", message)[1]
    assert list_times(user, topic, f"{recent} AND {condition}") == [(None, 0)]
    assert list_times(user, topic, f"_ts < epoch_ms({T0 - HOUR_MS})") == [(None, 0)]
