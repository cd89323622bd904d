"""Errors that end a client job, such as a load or a backup."""

from ..errors import NodeUnreachableError, TimesplitError


class NotConnectedError(NodeUnreachableError):
    """No connection to a node could be opened, so the request was certainly not sent."""


class OldFormatError(TimesplitError):
    """A node's cluster uses a data format that is too old for the clients of this release."""


class RetriesExhaustedError(TimesplitError):
    """A request failed and will not be retried, usually because the retry timeout has expired."""


class KafkaError(RetriesExhaustedError):
    """A Kafka request failed with an error that is not retriable."""


class BackupError(TimesplitError):
    """A backup or restore cannot be carried out as requested."""


class TopicError(BackupError):
    """One topic cannot be saved or restored, which does not affect the others."""


def end_sentence(message: object) -> str:
    """Return a message with final punctuation, so that another sentence can follow it.

    Messages from the operating system do not end with a period.
    """
    text = str(message).rstrip()
    return text if text.endswith((".", "?", "!")) else f"{text}."
