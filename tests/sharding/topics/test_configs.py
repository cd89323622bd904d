"""Topic configs: defaults, validation as in Apache Kafka, and values stored by older releases."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sharding.errors import InvalidConfigError
from sharding.topics.configs import (
    BROKER_NAMES,
    REMOVED_NAMES,
    TIMESPLIT_SETTING_NAMES,
    TOPIC_SETTINGS,
    apply_config_changes,
    broker_entries,
    config_entries,
    get_int_config,
    is_view_enabled,
    late_policy,
    parse_topic_schema,
)
from store.model.ticks import LatePolicy

SCHEMA = '{"price":"double","symbol":"string"}'


def test_every_default_passes_its_own_check() -> None:
    for setting in TOPIC_SETTINGS.values():
        if setting.default is not None:
            assert setting.check(setting.default) is None, setting.name
        assert setting.documentation.endswith((".", "].")), setting.name


def test_the_default_values_are_as_specified() -> None:
    expected = {
        "split.ms": 3_600_000, "split.bytes": 256 << 20, "lateness.ms": 2_000, "idle.ms": 5_000,
        "tick.ms": 250, "message.timestamp.after.max.ms": 3_600_000, "retention.ms": -1,
    }  # fmt: skip
    assert {name: get_int_config({}, name) for name in expected} == expected
    assert late_policy({}) is LatePolicy.ACCEPT


def test_timesplit_config_names_are_distinguished_from_kafka_ones() -> None:
    assert {"split.ms", "lateness.ms", "schema", "view.enabled"} <= TIMESPLIT_SETTING_NAMES
    assert not {"retention.ms", "cleanup.policy", "local.retention.ms"} & TIMESPLIT_SETTING_NAMES


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("no.such.setting", "1"),
        ("split.ms", "soon"),
        ("split.ms", "1"),
        ("retention.ms", "-2"),
        ("cleanup.policy", "delete,burn"),
        ("late.policy", "ACCEPT"),
        ("min.cleanable.dirty.ratio", "1.5"),
        ("preallocate", "yes"),
        ("max.message.bytes", str(1 << 31)),
        ("schema", '{"price":"money"}'),
        ("schema", "price"),
        ("aggregates", '["price"]'),
    ],
)
def test_an_unknown_name_or_an_invalid_value_is_rejected(name: str, text: str) -> None:
    with pytest.raises(InvalidConfigError):
        apply_config_changes({}, {name: text})


# These results are those of CreateTopics in Apache Kafka 4.3.1.
@pytest.mark.parametrize(
    ("name", "taken", "refused"),
    [
        ("cleanup.policy", ["", "compact,compact", " compact , delete "], ["none", "delete,", "Delete"]),
        ("retention.bytes", ["-2", "-99"], ["9223372036854775808", ""]),
        ("retention.ms", ["-1", " 5 ", "+5"], ["-2", "1_000", "5.0", ""]),
        ("preallocate", [" true ", "TRUE"], ["yes", ""]),
        ("compression.type", ["uncompressed", " gzip"], ["none"]),
        ("compression.gzip.level", ["-1", "1", "9"], ["0", "10", "-2"]),
        ("compression.lz4.level", ["1", "17"], ["0", "18"]),
        ("compression.zstd.level", ["-131072", "0", "22"], ["-131073", "23"]),
        ("leader.replication.throttled.replicas", ["*", "", "0:1", "0:1,1:2"], ["x", "none", "0:", "*,0:1", "0:*"]),
        ("remote.storage.enable", ["false", "true"], ["x"]),
        ("remote.log.copy.disable", ["true"], ["x"]),
        ("remote.copy.lag.ms", ["-1", "0", "60000"], ["-2"]),
        ("remote.copy.lag.bytes", ["-1", "1024"], ["-2"]),
        ("errors.deadletterqueue.group.enable", ["true"], ["x"]),
        ("remote.log.delete.on.disable", ["true"], ["x"]),
        ("min.cleanable.dirty.ratio", ["1e-1", " .5", "1"], ["nan", "inf", "0_1", ""]),
        ("local.retention.ms", ["-2", "99"], ["-3"]),
        ("message.timestamp.type", ["CreateTime "], ["createtime"]),
    ],
)
def test_values_are_accepted_and_rejected_as_in_kafka(name: str, taken: list[str], refused: list[str]) -> None:
    for text in taken:
        assert apply_config_changes({}, {name: text}) == {name: text.strip()}
    for text in refused:
        with pytest.raises(InvalidConfigError):
            apply_config_changes({}, {name: text})


def test_min_compaction_lag_must_not_exceed_max_compaction_lag() -> None:
    with pytest.raises(InvalidConfigError, match="lag"):
        apply_config_changes({"min.compaction.lag.ms": "50"}, {"max.compaction.lag.ms": "20"})


def test_invalid_values_stored_by_an_older_release_do_not_block_other_changes() -> None:
    stored = {"min.compaction.lag.ms": "50", "max.compaction.lag.ms": "20", "compression.type": "none"}
    assert apply_config_changes(stored, {"retention.ms": "5"}) == stored | {"retention.ms": "5"}


def test_deleting_an_unknown_setting_is_not_an_error() -> None:
    assert apply_config_changes({"retention.ms": "5"}, {"no.such.setting": None}) == {"retention.ms": "5"}


def test_settings_that_kafka_has_removed_are_accepted_and_discarded() -> None:
    for name in REMOVED_NAMES:
        assert name not in TOPIC_SETTINGS
        assert apply_config_changes({name: "old"}, {name: "new"}) == {}


def test_settings_stored_by_an_older_release_are_kept_and_listed_if_still_known() -> None:
    stored = {"compression.type": "none", "message.format.version": "3.0", "remote.storage.enable": "true"}
    after = apply_config_changes(stored, {"retention.ms": "5"})
    assert after == stored | {"retention.ms": "5"}
    shown = {entry.name: entry.value for entry in config_entries(after) if not entry.is_default}
    assert shown == {"compression.type": "none", "remote.storage.enable": "true", "retention.ms": "5"}


def test_a_topic_default_equals_the_corresponding_broker_config() -> None:
    broker_values = {entry.name: entry.value for entry in broker_entries(7_000)}
    assert broker_values["log.retention.ms"] == "7000"
    for entry in config_entries({"cleanup.policy": "compact"}, 7_000):
        if entry.broker_name is not None and entry.name != "retention.ms":
            assert broker_values[entry.broker_name] == entry.broker_value == TOPIC_SETTINGS[entry.name].default
    assert {name for name in TOPIC_SETTINGS if name not in BROKER_NAMES} - TIMESPLIT_SETTING_NAMES == {
        "follower.replication.throttled.replicas", "leader.replication.throttled.replicas",
        "remote.storage.enable", "remote.log.copy.disable", "remote.log.delete.on.disable",
        "errors.deadletterqueue.group.enable",
    }  # fmt: skip


def test_views_of_a_compacted_topic_are_rejected() -> None:
    apply_config_changes({}, {"cleanup.policy": "compact"})
    apply_config_changes({}, {"cleanup.policy": "compact", "schema": SCHEMA, "view.enabled": "false"})
    with pytest.raises(InvalidConfigError, match="compacted"):
        apply_config_changes({}, {"cleanup.policy": "compact,delete", "schema": SCHEMA, "view.enabled": "true"})
    with pytest.raises(InvalidConfigError, match="compacted"):
        apply_config_changes({"schema": SCHEMA}, {"cleanup.policy": "compact"})
    assert apply_config_changes({}, {"cleanup.policy": "compact", "schema": SCHEMA})["view.enabled"] == "false"


def test_a_topic_with_a_schema_has_views_by_default() -> None:
    assert not is_view_enabled({})
    assert is_view_enabled({"schema": SCHEMA})
    assert not is_view_enabled({"schema": SCHEMA, "view.enabled": "false"})
    assert is_view_enabled({"view.enabled": "TRUE"})


def test_aggregates_must_be_attributes_of_the_schema() -> None:
    schema = parse_topic_schema({"schema": SCHEMA, "aggregates": '["price"]'})
    assert schema is not None
    assert list(schema.aggregates) == ["price"]
    with pytest.raises(InvalidConfigError):
        apply_config_changes({}, {"schema": SCHEMA, "aggregates": '["symbol"]'})


NAMES = st.sampled_from(["split.ms", "retention.ms", "tick.ms"])


@given(first=st.dictionaries(NAMES, st.just("5000")), changes=st.dictionaries(NAMES, st.sampled_from([None, "7000"])))
def test_a_change_affects_only_the_settings_that_it_names(
    first: dict[str, str], changes: dict[str, str | None]
) -> None:
    after = apply_config_changes(first, changes)
    for name in {*first, *changes}:
        assert after.get(name) == (changes[name] if name in changes else first.get(name))


def test_entries_show_value_default_type_and_documentation() -> None:
    entries = {entry.name: entry for entry in config_entries({"split.ms": "7000"})}
    assert set(entries) == set(TOPIC_SETTINGS)
    assert (entries["split.ms"].value, entries["split.ms"].is_default) == ("7000", False)
    assert (entries["retention.ms"].value, entries["retention.ms"].is_default) == ("-1", True)
    assert entries["view.enabled"].value == "false"
    assert entries["schema"].value is None


@pytest.mark.parametrize(
    "changes",
    [
        {"event.time.path": "a..b"},
        {"event.time.path": "_headers.timesplit.origin"},
        {"event.time.format": "days"},
        {"event.time.missing": "drop"},
        {"event.time.path": "ts", "message.timestamp.type": "LogAppendTime"},
    ],
)
def test_invalid_event_time_settings_are_rejected(changes):
    with pytest.raises(InvalidConfigError, match=r"event\.time"):
        apply_config_changes({}, changes)
