"""Backups and copies that are made while a shorter history limit is delayed."""

from store.model.events import Record
from tests.support.backup_nodes import backup_nodes
from tests.timesplit.copies.test_topic_copy import copy
from timesplit.copies.settings import CopyOptions

SIZE = "history.retention.bytes"
CONFIGS = {"retention.bytes": "0", SIZE: "-1"}


async def create_held(nodes):
    await nodes.http("POST", "/topics", {"name": "t", "schema": {"n": "long"}, "configs": CONFIGS})
    for number in range(2):
        await nodes.produce("t", 0, [Record(0, 1_000 + number, b"k", b"{}")])
        await nodes.http("POST", "/topics/t/splits/seal")
    await nodes.configure("t", {SIZE: None})


async def read_limits(nodes, name):
    configs = (await nodes.http("GET", f"/topics/{name}"))["configs"]
    return {setting: text for setting, text in configs.items() if "retention" in setting}


async def test_the_restored_topic_keeps_the_history_that_the_source_still_had(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await create_held(nodes)
        await nodes.backup()
        await nodes.restore("t", "copy")
        await nodes[1].services.expiry.check()
        assert len((await nodes.http("GET", "/topics/copy/events", format="json"))["rows"]) == 2
        assert await read_limits(nodes, "copy") == CONFIGS


async def test_a_copy_inherits_the_held_limit_and_a_repeated_one_can_decide_about_its_own_hold(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        await create_held(nodes)
        await copy(nodes, CopyOptions(), old="t")
        assert await read_limits(nodes, "new") == CONFIGS
        await nodes.configure("new", {SIZE: None})
        await copy(nodes, CopyOptions(configs={SIZE: "-1"}), old="t")
        assert await read_limits(nodes, "new") == CONFIGS
