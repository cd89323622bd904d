"""The monitor of deletions finds bugs that are planted in the collector's rule."""

import asyncio
from unittest.mock import patch

import pytest

from sharding.files.rule import FileAction, FileRole, decide
from sharding.streams.runs.sealer import Sealer
from tests.simulation.scale_out.schedules import RetiredOnlyReplica
from tests.simulation.search import search_for_problem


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
    ],
)
def test_a_planted_bug_is_found(bug, expected):
    with patch("sharding.files.collector.decide", bug):
        assert search_for_problem(RetiredOnlyReplica.simulate, expected)


def test_a_run_that_is_deleted_just_before_its_publication_is_found():
    seal = Sealer._seal_one

    async def seal_with_a_collection(sealer, topic, number):
        list_term_starts = sealer._progress.list_term_starts

        async def collect_first(*arguments):
            sealer._files.rescan(topic.topic_id)
            await asyncio.sleep(0.2)
            return await list_term_starts(*arguments)

        with patch.object(sealer._progress, "list_term_starts", collect_first):
            await seal(sealer, topic, number)

    with (
        patch.object(Sealer, "_seal_one", seal_with_a_collection),
        patch("sharding.files.collector.decide", delete_proposed_runs),
    ):
        assert search_for_problem(RetiredOnlyReplica.simulate, "published afterwards")
