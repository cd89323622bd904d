"""Encodes a task's progress as the metadata string of a committed offset, whose length brokers limit."""

import json
import zlib
from base64 import b85decode, b85encode
from collections.abc import Sequence
from typing import Final

import msgspec

from ..errors import PlanError
from ..model.events import NEVER_MS
from .pins import DENIED_CHARS_MAX, SCHEMA_CHARS_MAX, SCHEMA_CHARS_MIN, Pin, changes_attributes

CHARS_MAX: Final = 4_096
"""The default of Kafka's `offset.metadata.max.bytes`."""
UNCOMPRESSED_CHARS_MAX: Final = 1_024
FIXED_CHARS_MAX: Final = 500
"""The room for everything but the operators' begins and the pin's schema and denied ids."""
OPERATOR_CHARS_MAX: Final = 9
"""The room for one packed begin, which is enough even if the begins are spread at random over three centuries."""
PINNED_SUFFIX: Final = "+pin"
"""Appended to the stored fingerprint, so that a release that would ignore the pin sees another plan and stops."""
CORRECTED_SUFFIX: Final = "+sql"
"""The same for a release that has pins, but would ignore `Pin.is_corrected`."""


class CommitMetadata(msgspec.Struct, omit_defaults=True):
    """A task's progress at a committed offset. It is stored as JSON, so the field names must not change.

    - `tick`, `watermark`, `greatest`: the input's last tick, watermark and highest timestamp before the offset.
    - `emitted`: the time up to which rows were emitted.
    - `plans`: the plan fingerprint.
    - `begins`: the time from which each operator needs its input. `packed` is the compressed form of a long list.
    - `since`: the time before which no rows are emitted.
    - `states`: the end offset of the task's changelog partition.
    - `pin`: how the input is decoded. An app without one reads only the top-level members of JSON values.
    """

    tick: int
    watermark: int
    greatest: int
    emitted: int
    plans: str
    begins: Sequence[int] = ()
    packed: str = ""
    since: int = NEVER_MS
    states: int = 0
    pin: Pin | None = None


def compute_schema_chars_max(operator_count: int, *, has_registry: bool) -> int:
    """Return how long a new pin's schema may be, so that later commits still fit when the progress has grown."""
    reserved = FIXED_CHARS_MAX + OPERATOR_CHARS_MAX * operator_count + (DENIED_CHARS_MAX if has_registry else 0)
    return max(SCHEMA_CHARS_MIN, min(SCHEMA_CHARS_MAX, CHARS_MAX - reserved))


def encode_metadata(state: CommitMetadata) -> str:
    """Encode commit metadata, compressing it if it is long. Raises PlanError if it still exceeds Kafka's limit."""
    if (pin := state.pin) is not None and (pin.is_corrected or changes_attributes(pin)):
        state = msgspec.structs.replace(
            state, plans=state.plans + (CORRECTED_SUFFIX if pin.is_corrected else PINNED_SUFFIX)
        )
    text = msgspec.json.encode(state).decode()
    if len(text) <= UNCOMPRESSED_CHARS_MAX:
        return text
    ages = json.dumps([state.emitted - one for one in state.begins], separators=(",", ":"))
    packed = b85encode(zlib.compress(ages.encode(), 9)).decode()
    text = msgspec.json.encode(msgspec.structs.replace(state, begins=(), packed=packed)).decode()
    if len(text) > CHARS_MAX:
        raise PlanError(
            f"One merge has {len(state.begins)} operators, whose commit metadata takes {len(text)} characters, but"
            f" the limit is {CHARS_MAX}. Divide the results among several apps."
        )
    return text


def decode_metadata(text: str) -> CommitMetadata:
    state = msgspec.json.decode(text, type=CommitMetadata)
    state.plans = state.plans.removesuffix(PINNED_SUFFIX).removesuffix(CORRECTED_SUFFIX)
    if state.packed:
        ages: list[int] = json.loads(zlib.decompress(b85decode(state.packed)))
        state.begins, state.packed = [state.emitted - one for one in ages], ""
    return state
