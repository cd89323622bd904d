"""Detects result topics that are deleted while a worker publishes to them.

The producer does not report this. It either retries without end, or makes the broker auto-create the topic.
"""

from collections.abc import Iterable

from .clients import Brokers, Topics
from .result_topics import ResultTopic


class DeletionCheck:
    """Compares result topics with the ids that they had at the first check. Only Timesplit provides the ids."""

    def __init__(self, results: Iterable[ResultTopic], own_brokers: Brokers) -> None:
        self._topics = [(one.brokers or own_brokers, one.topic) for one in results]
        self._first_ids: dict[int, str] = {}

    async def fetch_warnings(self) -> list[str]:
        """Return a warning for each topic that is missing or was replaced. Raises KafkaError."""
        warnings: list[str] = []
        for index, (brokers, topic) in enumerate(self._topics):
            async with Topics(brokers) as topics:
                if await topics.find_missing([topic]):
                    warnings.append(
                        f"The output topic {topic!r} was deleted or is no longer visible, which can block all outputs."
                        " Restart the worker to create it again."
                    )
                elif (source := await topics.fetch_source(topic)) is not None and (
                    self._first_ids.setdefault(index, source.topic_id) != source.topic_id
                ):
                    warnings.append(
                        f"The output topic {topic!r} was deleted and created again, so it lacks the earlier rows. If"
                        " the broker created it, it has no schema and the default retention. To compute all rows"
                        " again, publish to a topic with another name."
                    )
        return warnings
