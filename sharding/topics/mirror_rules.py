"""The rules that keep a mirror equal to its source. Pure."""

from collections.abc import Mapping

from ..api.topics import Topic
from ..errors import InvalidConfigError, InvalidTopicError
from .configs import get_config
from .schemas_topic import MANAGED_SETTING


def check_not_mirror(topic: Topic, action: str) -> None:
    if topic.is_mirror:
        raise InvalidTopicError(
            f"Cannot {action} {topic.name!r}, because it is a mirror of a topic in Kafka. Use that topic, or promote"
            " the mirror first."
        )


def check_mirror_settings(name: str, configs: Mapping[str, str]) -> None:
    """Raise InvalidConfigError for a setting that would change, reject or add records."""
    for setting, forbidden in (("event.time.path", None), ("late.policy", "reject"), (MANAGED_SETTING, "true")):
        if (text := get_config(configs, setting)) and forbidden in {None, text.lower()}:
            raise InvalidConfigError(
                f"Cannot set {setting}={text} on {name!r}, because a mirror has exactly the records of its source."
                " Promote the mirror first."
            )
