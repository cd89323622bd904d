"""The monitor of deletions finds bugs that are planted in the collector's rule."""

from unittest.mock import patch

import pytest

from sharding.files.rule import FileAction, FileRole, decide
from tests.simulation.scale_out.schedules import RetiredOnlyReplica


def skip_confirmations(file, split):
    return decide(file._replace(confirmed=split.assignment), split)


def delete_open_runs(file, split):
    return FileAction.DELETE if file.is_open and split.has_left else decide(file, split)


def delete_proposed_runs(file, split):
    return FileAction.DELETE if file.role is FileRole.RUN and split.accepts_seal else decide(file, split)


@pytest.mark.parametrize(
    ("bug", "expected"),
    [
        (skip_confirmations, "is listed"),
        (delete_open_runs, "while in use"),
        (delete_proposed_runs, "published afterwards"),
    ],
)
def test_a_planted_bug_is_found(bug, expected):
    with patch("sharding.files.collector.decide", bug):
        assert any(expected in one for one in RetiredOnlyReplica.simulate(0).problems)
