"""The reads, writes and commands that several parts share."""

from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager

from click.testing import CliRunner
from confluent_kafka import Consumer, KafkaError, Message, TopicPartition

from tests.support.polling import wait_until
from tests.support.remote_processes import call
from tests.support.server_process import NodeProcess
from timesplit.cli import program

from .contents import READER_SETTINGS


def run_command(*arguments: str) -> str:
    """Run a command of the checkout, which must succeed, and return its output."""
    done = CliRunner().invoke(program, arguments, standalone_mode=False, catch_exceptions=False)
    assert (done.return_value or done.exit_code) == 0, done.output
    return done.output


def insert(node: NodeProcess, topic: str, records: Iterable[dict]) -> None:
    call(node, "POST", f"/topics/{topic}/records", {"records": list(records)})


def execute(node: NodeProcess, statement: str) -> dict:
    return call(node, "POST", "/sql?format=json", {"q": statement})


def query(node: NodeProcess, statement: str) -> list[tuple]:
    return [tuple(row.values()) for row in execute(node, statement)["rows"]]


@contextmanager
def open_reader(node: NodeProcess) -> Iterator[Consumer]:
    """Open a consumer for `read_partition`. Share it, because opening and closing one takes longer than reading."""
    settings = {"group.id": "reader", "enable.partition.eof": True, "auto.offset.reset": "earliest"}
    with closing(Consumer({"bootstrap.servers": node.kafka, **settings, **READER_SETTINGS})) as reader:
        yield reader


def read_partition(reader: Consumer, topic: str, partition: int = 0) -> list[Message]:
    """Return the committed records of a partition."""
    reader.assign([TopicPartition(topic, partition, 0)])
    messages: list[Message] = []

    def has_reached_end() -> bool:
        for message in reader.consume(1_000, 0.01):
            if error := message.error():
                assert error.code() == KafkaError._PARTITION_EOF, error
                return True
            messages.append(message)
        return False

    wait_until(has_reached_end, what=f"the end of {topic} {partition}")
    reader.unassign()
    return messages
