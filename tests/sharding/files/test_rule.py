"""Enumerates the inputs of the deletion rule."""

from itertools import product

import pytest

from sharding.files.rule import PROPOSED_MAX_S, FileAction, FileRole, LocalFile, SplitListing, decide

BOTH = False, True
SEAL, OLDER, LISTED, NEWER = (f"main-{one}.parquet" for one in (7, 4_097, 8_193, 16_385))
# The version for which each name was written.
VERSIONS = {SEAL: 1, OLDER: 2, LISTED: 3, NEWER: 4}


def iter_splits():
    for is_shared, (is_placed, has_left) in product(BOTH, [(False, False), (True, False), (False, True)]):
        topic = SplitListing(is_shared=is_shared, is_placed=is_placed, has_left=has_left)
        listed = topic._replace(version=3, run_names=frozenset([LISTED]), assignment="now")
        yield from (topic, topic._replace(accepts_seal=True), listed, listed._replace(is_evicted=True))
        if not has_left:
            yield listed._replace(is_holder=True)


def iter_cases(role):
    splits = [*iter_splits()]
    for name, is_known, *facts in product(VERSIONS, BOTH, (0, PROPOSED_MAX_S), *[BOTH] * 5, (None, "before", "now")):
        file = LocalFile(role, name, VERSIONS[name] if is_known else None, *facts)
        yield from ((file, split, decide(file, split)) for split in splits)


def is_needed(file, split):
    if file.run_name in split.run_names:
        is_handed_over = (split.is_placed or split.has_left) and file.confirmed == "now" and not split.is_holder
        return not (split.is_evicted or is_handed_over)
    has_publisher = not file.is_discarded and not split.has_left and (split.is_shared or file.version is not None)
    is_next = split.version > 0 and file.run_name == NEWER and file.age_s < PROPOSED_MAX_S
    return has_publisher and (split.accepts_seal or is_next)


def test_a_run_is_deleted_exactly_if_it_is_neither_needed_nor_in_use():
    for file, split, action in iter_cases(FileRole.RUN):
        is_kept = is_needed(file, split) or file.is_reserved or file.is_open or file.is_pinned
        assert (action is not FileAction.DELETE) == is_kept, (file, split)


def test_a_listed_run_that_belongs_elsewhere_is_handed_over_and_then_closed():
    for file, split, action in iter_cases(FileRole.RUN):
        is_elsewhere = (split.is_placed or split.has_left) and not split.is_holder and not split.is_evicted
        if file.run_name in split.run_names and is_elsewhere and not file.is_reserved:
            assert (action is FileAction.HAND_OVER) == (file.confirmed != "now"), (file, split)
            assert (action is FileAction.CLOSE) == (file.confirmed == "now" and file.is_open), (file, split)
        else:
            assert action is not FileAction.HAND_OVER, (file, split)
            assert (action is FileAction.CLOSE) == (split.has_left and file.is_open and not file.is_reserved)


def test_a_partial_copy_is_treated_like_its_run_until_it_is_complete_or_discarded():
    for file, split, action in iter_cases(FileRole.PART):
        is_useless = (file.is_complete or file.is_discarded) and not file.is_reserved
        assert action is (FileAction.DELETE if is_useless else decide(file._replace(role=FileRole.RUN), split))


@pytest.mark.parametrize("is_used", BOTH)
def test_temporary_files_end_with_their_reservation_and_exports_with_their_topic(is_used):
    for split in iter_splits():
        assert (decide(LocalFile(FileRole.TEMPORARY, is_reserved=is_used), split) is FileAction.KEEP) == is_used
        is_kept = decide(LocalFile(FileRole.EXPORTS, is_open=is_used), split) is FileAction.KEEP
        assert is_kept == (is_used or not split.has_left)
