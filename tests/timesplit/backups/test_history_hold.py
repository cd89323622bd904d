"""A backup that is made while a shorter history limit is delayed."""

from store.model.events import Record
from tests.support.backup_nodes import backup_nodes


async def test_the_restored_topic_keeps_the_history_that_the_source_still_had(tmp_path):
    async with backup_nodes(tmp_path) as nodes:
        configs = {"retention.bytes": "0", "history.retention.bytes": "-1"}
        await nodes.http("POST", "/topics", {"name": "t", "schema": {"n": "long"}, "configs": configs})
        for number in range(2):
            await nodes.produce("t", 0, [Record(0, 1_000 + number, b"k", b"{}")])
            await nodes.http("POST", "/topics/t/splits/seal")
        await nodes.configure("t", {"history.retention.bytes": None})
        await nodes.backup()
        await nodes.restore("t", "copy")
        await nodes[1].services.expiry.check()
        assert len((await nodes.http("GET", "/topics/copy/events", format="json"))["rows"]) == 2
        restored = (await nodes.http("GET", "/topics/copy"))["configs"]
        assert {name: text for name, text in restored.items() if "retention" in name} == configs
