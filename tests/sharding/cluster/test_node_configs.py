"""Dynamic broker configs, set for one node or for the whole cluster, and their effect on new topics."""

import pytest

from sharding.api.configs import ConfigEntry
from sharding.api.topics import NewTopic
from sharding.cluster.core import NodeSettings
from sharding.cluster.node_configs import DYNAMIC_CONFIGS, NodeConfigs
from sharding.errors import InvalidConfigError, InvalidRequestError
from tests.support.faulty_disk import FaultyDisk
from tests.support.node_cluster import opened_node


def summarize(entries: list[ConfigEntry]) -> dict[str, tuple[str | None, str]]:
    return {one.name: (one.value, one.origin) for one in entries if one.name in DYNAMIC_CONFIGS}


def test_node_configs_override_cluster_configs_which_override_startup_settings() -> None:
    changed: dict[int | None, dict[str, str]] = {}
    settings = NodeSettings(node_id=7, cluster_id="c", partitions=2, connections_per_ip_max=9)
    configs = NodeConfigs(settings, lambda one: changed.get(one, {}), lambda: 2)
    at_start = {
        "auto.create.topics.enable": ("true", "default"),
        "num.partitions": ("2", "start"),
        "default.replication.factor": ("2", "default"),
        "log.retention.ms": ("604800000", "default"),
        "max.connections": ("4096", "default"),
        "max.connections.per.ip": ("9", "start"),
        "remote.log.manager.copy.max.bytes.per.second": (str(2**63 - 1), "default"),
        "remote.log.manager.fetch.max.bytes.per.second": (str(2**63 - 1), "default"),
    }
    assert summarize(configs.entries()) == at_start
    assert len({one.name for one in configs.entries()}) == len(configs.entries())
    changed[None] = {"num.partitions": "3", "auto.create.topics.enable": "false", "log.retention.ms": "-1"}
    changed[7] = {"num.partitions": "4"}
    changed[8] = {"num.partitions": "5"}
    assert (configs.partitions, configs.auto_create_topics, configs.retention_ms) == (4, False, -1)
    assert summarize(configs.entries()) == at_start | {
        "auto.create.topics.enable": ("false", "all"),
        "num.partitions": ("4", "node"),
        "log.retention.ms": ("-1", "all"),
    }
    (partitions,) = (one for one in configs.entries() if one.name == "num.partitions")
    assert [*partitions.overridden] == [("all", "3"), ("start", "2"), ("default", "1")]
    assert (configs.find_override("num.partitions"), configs.find_override("max.connections")) == ("4", None)
    assert summarize(configs.cluster_entries())["num.partitions"] == ("3", "all")
    changed[None] = {**changed[None], "of.a.newer.release": "1"}
    assert "of.a.newer.release" not in summarize(configs.cluster_entries())
    assert configs.validate_changes({"num.partitions": " 08 ", "log.retention.ms": None, "no.such.setting": None}) == {
        "num.partitions": "8",
        "log.retention.ms": None,
    }


@pytest.mark.parametrize(
    ("name", "text", "kind"),
    [
        ("broker.id", "2", InvalidRequestError),
        ("broker.id", None, InvalidRequestError),
        ("leader.replication.throttled.rate", "1000", InvalidRequestError),
        ("num.partitions", "0", InvalidConfigError),
        ("num.partitions", "many", InvalidConfigError),
        ("num.partitions", "", InvalidConfigError),
        ("log.retention.ms", "--1", InvalidConfigError),
        ("auto.create.topics.enable", "yes", InvalidConfigError),
    ],
)
def test_static_configs_and_invalid_values_are_rejected(name: str, text: str | None, kind: type[Exception]) -> None:
    configs = NodeConfigs(NodeSettings(node_id=7, cluster_id="c"), lambda _: {}, lambda: 1)
    with pytest.raises(kind, match=name.replace(".", r"\.")):
        configs.validate_changes({name: text})


@pytest.mark.virtual_time
async def test_new_topics_use_the_changed_defaults() -> None:
    async with opened_node(FaultyDisk(1)) as member:
        node = member.node
        await node.configs.alter(None, {"num.partitions": "3"}, is_dry_run=True)
        assert (await node.topic_admin.create_topic(NewTopic(name="before"))).partition_count == 1
        await node.configs.alter(None, {"num.partitions": "3"})
        assert (await node.topic_admin.create_topic(NewTopic(name="after"))).partition_count == 3
        with pytest.raises(InvalidRequestError, match="Node 9"):
            await node.configs.alter(9, {"num.partitions": "3"})
