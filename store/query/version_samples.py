"""Finds a current key of each schema version in a topic of which a probe reads only some keys. Pure.

A row that lacks the probed column matches no value, so without these keys a lookup would not notice that the source
table has changed (docs/decisions/0139). Each piece contributes a bounded sample of each of its versions.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from ..decoding.change_marks import NO_VERSION, ChangeMarks

SAMPLED_RECORDS_MAX: Final = 64
SAMPLED_VERSIONS_MAX: Final = 16
SAMPLE_ENTRY_BYTES: Final = 100


class SampledPiece(NamedTuple):
    """The fingerprints of a piece's keys in event order, and the version of the records at some of these positions."""

    fingerprints: NDArray[np.uint32]
    versions: Mapping[int, int]


def sample_versions(marks: ChangeMarks) -> dict[int, int]:
    """Return the version at some evenly spaced positions of each version."""
    versions = np.where(marks.is_deleted, NO_VERSION, marks.versions)
    sample: dict[int, int] = {}
    for version in np.unique(versions[versions != NO_VERSION])[:SAMPLED_VERSIONS_MAX].tolist():
        positions = np.flatnonzero(versions == version)
        stride = -(-len(positions) // SAMPLED_RECORDS_MAX)
        sample |= dict.fromkeys(positions[::stride].tolist(), version)
    return sample


def find_version_keys(pieces: Sequence[SampledPiece]) -> NDArray[np.uint32]:
    """Return a key whose last record has each version, unless there is only one version. Pieces are oldest first."""
    if len({version for piece in pieces for version in piece.versions.values()}) <= 1:
        return np.zeros(0, np.uint32)

    sampled = np.unique(np.concatenate([piece.fingerprints[[*piece.versions]] for piece in pieces]))
    last_versions = np.full(len(sampled), NO_VERSION, np.uint32)
    for piece in pieces:
        slots = sampled.searchsorted(piece.fingerprints).clip(max=len(sampled) - 1)
        positions = np.flatnonzero(sampled[slots] == piece.fingerprints)[::-1]
        own_slots, lasts = np.unique(slots[positions], return_index=True)
        last_versions[own_slots] = [piece.versions.get(at, NO_VERSION) for at in positions[lasts].tolist()]
    versions, firsts = np.unique(last_versions, return_index=True)
    return sampled[firsts[versions != NO_VERSION]]
