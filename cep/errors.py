"""Errors of the event-processing layer."""


class CepError(Exception):
    """Base class of everything this layer raises on purpose."""


class NonFinalInputError(CepError):
    """A decision (or a publication) over results that may still change; raised when the app is built."""


class PlanError(CepError):
    """A stream is put together in a way that has no meaning; raised when the app is built."""


class MisplacedWordError(PlanError, AttributeError):
    """A word stands behind something that does not have it; to `hasattr` it is not there."""


class BufferFullError(CepError):
    """More events wait for the watermark than the stated bound: a source is silent or its lateness is too large."""


class SourceError(CepError):
    """A source topic is missing, or its records contradict its ticks."""


class OutputError(CepError):
    """Results cannot be published."""


class FunctionError(CepError):
    """A function of the app has failed with an event."""


def missing_word(owner: object, word: str, advice: str | None) -> AttributeError:
    """What `__getattr__` raises. `advice`: what to write instead, if the word is one that people try there."""
    if advice is None:
        return AttributeError(f"{type(owner).__name__!r} object has no attribute {word!r}", name=word, obj=owner)
    return MisplacedWordError(f"{word}() {advice}")
