"""Lets the nodes of a test module share one SQL worker, whose start is the largest cost of most tests.

The shared worker may read the files of all tests, and does not spill. Modules that test the worker itself therefore
keep one for each node.
"""

from pathlib import Path

import pytest
from msgspec.structs import replace

from query.sql.engine.executor import StatementExecutor
from query.sql.engine.lifecycle import SqlEngine

SQL_TESTS = Path(__file__).with_name("sql")
WORKER_TESTS = [SQL_TESTS / name for name in ("engine", "test_isolation.py", "test_service.py")]


@pytest.fixture(scope="module", autouse=True)
def shared_sql_worker(request, tmp_path_factory):
    if any(map(request.path.is_relative_to, WORKER_TESTS)):
        yield
        return
    root = tmp_path_factory.getbasetemp()
    owners = {}
    ensure_process, use_sandbox = SqlEngine.ensure_process, StatementExecutor.use_sandbox

    def ensure_shared_process(engine):
        if engine._is_closed or not engine._folder.is_relative_to(root):
            return ensure_process(engine)
        return ensure_process(owners.setdefault(engine.settings, SqlEngine(root, engine.settings)))

    def use_absolute_folders(executor, sandbox):
        # A sandbox names its folders relative to the worker's.
        if sandbox.folders is not None:
            folders = frozenset(str(executor._engine._folder / name) for name in sandbox.folders)
            sandbox = replace(sandbox, folders=folders)
        use_sandbox(executor, sandbox)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(SqlEngine, "ensure_process", ensure_shared_process)
        patch.setattr(StatementExecutor, "use_sandbox", use_absolute_folders)
        yield
    for owner in owners.values():
        owner.close()
