"""The ids and GUIDs that the registry assigns. docs/decisions/0041 gives the reasons.

Other registries count from 1 or 100,001, and stored records may have their ids. This registry assigns ids from a block
that it derives from the random topic id of `_schemas`. A topic that is created again or restored has another block.
"""

from hashlib import md5
from typing import Final
from uuid import UUID

from store.decoding.schema_cache import BUILT_IN_IDS, SCHEMAS_MAX

from .errors import RegistryCode, RegistryError
from .state import RegistryState

BLOCK_COUNT: Final = len(BUILT_IN_IDS) // SCHEMAS_MAX


def compute_id_block(topic_id: UUID) -> range:
    first = BUILT_IN_IDS.start + topic_id.int % BLOCK_COUNT * SCHEMAS_MAX
    return range(first, first + SCHEMAS_MAX)


def choose_id(state: RegistryState, block: range) -> int:
    """Return the id for a new schema. Raises RegistryError if the block is used up."""
    highest = state.find_highest_id(block)
    if highest == block[-1]:
        raise RegistryError(
            RegistryCode.NOT_PERMITTED,
            f"The schema registry has assigned its last id, {highest}. Register further schemas in mode IMPORT, with"
            " ids of your choice.",
        )
    return block.start if highest is None else highest + 1


def make_guid(topic_id: UUID, schema_id: int) -> str:
    """Return a GUID that no other registry has used. Confluent's GUIDs are hashes of the schema's text instead."""
    return str(UUID(bytes=md5(topic_id.bytes + schema_id.to_bytes(4, "big"), usedforsecurity=False).digest()))
