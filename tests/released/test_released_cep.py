"""A `cep` app resumes from the commits and the changelog of a release, and neither loses nor repeats a row."""

import json
from pathlib import Path

import pytest

from tests.support.polling import wait_until
from tests.support.server_process import NodeProcess

from .cep_state import FINAL_COUNT, STORED_COUNT, insert_events, read_outputs, run_app
from .samples import extract, list_cases


@pytest.mark.parametrize("commit", list_cases("cep"))
def test_a_resumed_app_publishes_the_rows_of_an_uninterrupted_run_of_the_release(commit: str, tmp_path: Path) -> None:
    extract(commit, "cep", tmp_path)
    expected = json.loads((tmp_path / "outputs.json").read_text())
    node = NodeProcess(tmp_path / "data")
    try:
        node.start()
        outputs = read_outputs(node, STORED_COUNT)
        assert [topic for topic, rows in expected.items() if not 0 < len(outputs[topic]) < len(rows)] == []
        insert_events(node, STORED_COUNT, FINAL_COUNT)
        run_app(node, FINAL_COUNT)

        def has_all_rows() -> bool:
            # The markers of the last transaction reach the topics one after another.
            outputs.update(read_outputs(node, FINAL_COUNT))
            return all(len(outputs[topic]) >= len(rows) for topic, rows in expected.items())

        wait_until(has_all_rows, what="the rows of all outputs", pause_s=0.2)
        assert outputs == expected
    finally:
        node.kill()
