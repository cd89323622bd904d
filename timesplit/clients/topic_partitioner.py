"""The partitioner of a command that places a topic's keys itself."""

import msgspec

from sharding.topics.partitioner import DEFAULT_PARTITIONER, PARTITIONERS

from ..errors import TimesplitError
from .node_client import NodeClient, make_path


class AmbiguousPartitionerError(TimesplitError):
    """The topic's keys were placed by several partitioners, and no option chooses one."""


class _Choice(msgspec.Struct):
    """The fields of a new producer that describe the node's choice."""

    partitioner: str = DEFAULT_PARTITIONER
    is_partitioner_ambiguous: bool = False


class TopicPartitioner:
    """Places keys with the partitioner `name`. Without a name, it requests the node's choice at the first key."""

    def __init__(self, client: NodeClient, topic: str, name: str | None) -> None:
        self._client = client
        self._topic = topic
        self.name = name

    def __call__(self, key: bytes, partition_count: int) -> int:
        """Return the key's partition. Raises: AmbiguousPartitionerError, ClientError."""
        if partition_count == 1:
            return 0
        if self.name is None:
            self.name = self._fetch_name()
        return PARTITIONERS[self.name](key, partition_count)

    def settle(self) -> str:
        """Return the name, which is the default from now on if no key has needed a choice."""
        self.name = self.name or DEFAULT_PARTITIONER
        return self.name

    def _fetch_name(self) -> str:
        producer = self._client.request_object("POST", make_path("topics", self._topic, "producers"))
        choice = msgspec.convert(producer, _Choice)
        if choice.is_partitioner_ambiguous:
            raise AmbiguousPartitionerError(
                f"The keys of topic {self._topic!r} were placed with two different hashes, so their partitions are"
                " ambiguous. Add --partitioner crc32 if the producers of your keys are based on librdkafka, such as"
                " confluent-kafka, or --partitioner murmur2 if they use Java's hash. To choose for all commands and"
                " inserts, give the topic the setting partitioner."
            )
        return choice.partitioner
