"""One node with default settings, which the tests of all remedies share. Each test creates its own topics."""

from collections.abc import Iterator

import pytest

from tests.support.server_process import NodeProcess
from tests.support.sql_clients import LISTENERS

from .user import User


@pytest.fixture(scope="package")
def user(tmp_path_factory) -> Iterator[User]:
    node = NodeProcess(tmp_path_factory.mktemp("remedies") / "data", *LISTENERS).start()
    try:
        with User(node) as user:
            yield user
    finally:
        node.stop()
