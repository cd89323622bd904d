"""A user who queries a node with psycopg under default settings, and follows the advice in its errors."""

import re
import shlex
from typing import Self

import psycopg
import pytest

import timesplit
from tests.support.server_process import NodeProcess
from tests.support.sql_clients import get_address, run_command
from timesplit import Record

T0 = 1_767_605_400_000
# A command ends with its line or its quotes.
COMMAND = re.compile(r"(?:: |`|\n *)(timesplit [^`\n]+)")


class User:
    def __init__(self, node: NodeProcess) -> None:
        self.node = node
        self.database = timesplit.connect(node.http)
        self.postgres = psycopg.connect(f"postgresql://al@{get_address(node, 'postgres')}/db", autocommit=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_) -> None:
        self.postgres.close()
        self.database.close()

    def fill(self, topic: str, values: list, *, at_ms: int = T0, **options) -> None:
        """Create a topic with the options of `create_topic`, and insert the values."""
        self.database.create_topic(topic, **options)
        self.insert(topic, values, at_ms=at_ms)

    def insert(self, topic: str, values: list, *, at_ms: int = T0) -> None:
        """Insert dictionaries or bytes, a millisecond apart."""
        self.database.insert(topic, [Record(value=value, timestamp=at_ms + at) for at, value in enumerate(values)])

    def query(self, statement: str) -> list[tuple]:
        return self.postgres.execute(statement).fetchall()

    def provoke(self, code: str, statement: str) -> str:
        """Run a statement that must fail with this warning code, and return the cause and the remedy."""
        with pytest.raises(psycopg.DataError) as raised:
            self.query(statement)
        error = raised.value.diag
        assert error.message_hint == f"Warning code: {code}", error.message_primary
        return re.split(r"\nTo (?:see that record|get the result anyway)", error.message_primary)[0]

    def follow(self, message: str) -> str:
        """Run the first `timesplit` command in a message as it is printed, and return its output."""
        command = COMMAND.search(message)
        assert command is not None, message
        return run_command(self.node, *shlex.split(command[1])[1:])
