"""The commands in warnings become the equivalent Python calls."""

import pytest

from store.inspection.fix_commands import copy_command, topics_command
from timesplit.databases.hints import replace_commands


@pytest.mark.parametrize("topic", ["t", "-t"])
@pytest.mark.parametrize(
    ("options", "arguments"),
    [
        (["--config", "a=b", "--attribute", "it's=long"], "configs={'a': 'b'}, schema={\"it's\": 'long'}"),
        (["--time", "at"], "configs={'event.time.format': 'auto', 'event.time.path': 'at'}"),
        (["--time", "at", "--time-format", "s"], "configs={'event.time.format': 's', 'event.time.path': 'at'}"),
    ],
)
def test_alter_becomes_a_call(topic, options, arguments):
    command = topics_command("alter", topic, options)
    assert replace_commands(f"run: {command}", topic, command) == f"run: database.alter_topic({topic!r}, {arguments})"


def test_a_command_without_a_method_stays():
    command = copy_command("t", "at", None)
    assert replace_commands(command, "t", command) == command
