"""The rule that decides whether a node keeps a local file. Does no I/O.

A run is *writing* while its name is reserved, *listed* while a manifest in the catalog names it, *proposed* while the
catalog may still accept such a manifest, and *retired* otherwise. A retired run is deleted after its last reader. So is
a listed one that belongs elsewhere, but only once all its holders have confirmed a durable copy.

Two nodes cannot both delete in reliance on each other. A node confirms only while its catalog lists it as a holder,
which voids the confirmations that it has received, and so does any change of the holders.

Every action but KEEP is valid only after a catalog barrier that began when the file existed and was not reserved.
"""

from enum import Enum, auto
from typing import Final, NamedTuple

from .names import compute_attempt_ms

# No command tells a holder that a rewrite was given up, so its copy counts as proposed for this long.
PROPOSED_MAX_S: Final = 86_400.0


class FileRole(Enum):
    RUN = auto()
    PART = auto()
    """A partial copy of a run, from which a later copy resumes."""
    TEMPORARY = auto()
    EXPORTS = auto()
    """The folder with the data files of a topic's Iceberg exports."""


class FileAction(Enum):
    KEEP = auto()
    HAND_OVER = auto()
    """Have all holders confirm their copies."""
    CLOSE = auto()
    """Stop offering the split to new readers."""
    DELETE = auto()


class LocalFile(NamedTuple):
    """What the registry knows of a file and of the run to which it belongs.

    `version` is that of the manifest for which the run was written, or None if an earlier process wrote it. `age_s`
    counts from the end of the last write, or from the discovery. `is_discarded` means that this copy is of no use for
    a publication. An open run is offered to new readers. `confirmed` is the assignment whose holders have copies.
    """

    role: FileRole
    run_name: str = ""
    version: int | None = None
    age_s: float = 0.0
    is_reserved: bool = False
    is_complete: bool = False
    is_discarded: bool = False
    is_open: bool = False
    is_pinned: bool = False
    confirmed: object = None


class SplitListing(NamedTuple):
    """What the catalog says about a split number. The defaults describe a deleted topic.

    `version` and `run_names` are those of the manifest, and `assignment` changes whenever its holders do. Without a
    manifest, `accepts_seal` says whether one can still be published. `is_shared` means that a run may be published by
    another process than this one. Any node may hold splits of a topic that `is_placed`, and this node holds none of a
    topic that `has_left`.
    """

    version: int = 0
    run_names: frozenset[str] = frozenset()
    assignment: object = ()
    is_holder: bool = False
    is_evicted: bool = False
    accepts_seal: bool = False
    is_shared: bool = False
    is_placed: bool = False
    has_left: bool = True


def decide(file: LocalFile, split: SplitListing) -> FileAction:
    if file.is_reserved:
        return FileAction.KEEP
    if file.role is FileRole.TEMPORARY or (file.role is FileRole.PART and (file.is_complete or file.is_discarded)):
        return FileAction.DELETE
    if file.role is FileRole.EXPORTS:
        # Later erasures do not reach a node that the topic has left.
        return FileAction.DELETE if split.has_left and not file.is_open else FileAction.KEEP
    return _decide_run(file, split)


def _decide_run(file: LocalFile, split: SplitListing) -> FileAction:
    is_listed = file.run_name in split.run_names
    if is_listed and not split.is_evicted:
        if split.is_holder or not (split.is_placed or split.has_left):
            return FileAction.KEEP
        if file.confirmed != split.assignment:
            return FileAction.HAND_OVER
    if not is_listed and _is_proposed(file, split):
        return FileAction.KEEP
    if file.is_open:
        # A replaced run serves queries until its successor has arrived.
        return FileAction.CLOSE if split.has_left or (is_listed and not split.is_evicted) else FileAction.KEEP
    return FileAction.KEEP if file.is_pinned else FileAction.DELETE


def _is_proposed(file: LocalFile, split: SplitListing) -> bool:
    # The catalog rejects a publication that relies on a node that the topic has left (`Catalog.has_home_changed`).
    if file.is_discarded or split.has_left or (file.version is None and not split.is_shared):
        return False
    if not split.version:
        return split.accepts_seal
    if file.age_s >= PROPOSED_MAX_S:
        return False
    if file.version is None:
        return compute_attempt_ms([file.run_name]) > compute_attempt_ms(split.run_names)
    return file.version > split.version
