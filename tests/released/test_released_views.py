"""The materialized views of a release continue where they stopped, and end up with the rows of a model."""

from pathlib import Path

import pytest

from tests.support.server_process import NodeProcess

from . import views
from .clients import query, run_command
from .samples import FORMATS, extract, list_cases


@pytest.mark.parametrize("commit", list_cases("views"))
def test_released_views_complete_their_open_windows_and_write_each_row_once(commit: str, tmp_path: Path) -> None:
    extract(commit, "views", tmp_path)
    node = NodeProcess(tmp_path / "data")
    try:
        node.start()
        views.insert_trades(node, views.STORED_COUNT, views.FINAL_COUNT)
        views.check_views(node, views.list_views(FORMATS[commit]), views.FINAL_COUNT)

        # The view with a missed event continues too, and `__current` still adds that event.
        views.insert_reading(node, hour=1, n=4)
        views.insert_reading(node, hour=2, n=8)
        views.wait_for_rows(node, "hourly", 2)
        assert query(node, "SELECT n FROM hourly ORDER BY _ts") == [(1,), (6,)]
        assert ("hourly", "running", 1) in views.list_states(node)
        assert query(node, 'SELECT n FROM "hourly.__current" ORDER BY _ts') == [(101,), (6,), (8,)]
        assert node.stop() == 0
    finally:
        node.kill()
    run_command("check", str(node.data))
