"""`timesplit export iceberg`: the manual's example, the exported rows, and error messages."""

import asyncio
import re
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from oscompat.folders import find_paths
from sharding.streams.runs.merger import RunMerger
from store.model.events import Record
from tests.support.backup_nodes import backup_nodes
from tests.support.markdown import DOCS, find_code_blocks
from tests.support.ports import free_ports
from tests.support.server_process import NodeProcess
from timesplit.cli import main
from timesplit.commands import export
from timesplit.errors import TimesplitError
from timesplit.iceberg.catalogs import open_catalog

PAGE = (DOCS / "guides" / "iceberg.md").read_text()
SECTION = PAGE.split("## Exporting to Apache Iceberg")[1].split("\n## ")[0]

pytestmark = pytest.mark.clients


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    node = NodeProcess(tmp_path_factory.mktemp("export") / "timesplit-data").start()
    try:
        node.post_json("/api/v1/topics", {"name": "trades", "schema": {"price": "double"}})
        node.post_json("/api/v1/topics", {"name": "live", "schema": {"price": "double"}})
        node.post_json("/api/v1/topics", {"name": "plain"})
        node.post_json("/api/v1/topics", {"name": "table", "configs": {"cleanup.policy": "compact"}})
        times = ("09:30:00", "09:30:30", "09:31:00")
        records = [{"timestamp": f"2026-01-05T{time}Z", "value": {"price": 100.5}} for time in times]
        for topic in ("trades", "live", "plain"):
            node.post_json(f"/api/v1/topics/{topic}/records", {"records": records})
        yield node
    finally:
        node.stop()


@pytest.mark.system
def test_the_example_in_the_manual_runs_as_documented(served: NodeProcess) -> None:
    (lines,), (program,), (shown,) = (find_code_blocks(SECTION, language) for language in ("bash", "python", "text"))
    environment = {**served.environment, "TIMESPLIT_HTTP": served.http}
    folder = served.data.parent

    def run(*command: str) -> str:
        done = subprocess.run(
            command, cwd=folder, env=environment, capture_output=True, text=True, timeout=280, check=False
        )
        assert done.returncode == 0, done.stderr[-4000:]
        return done.stdout

    outputs = [run(sys.executable, "-m", *shlex.split(line, comments=True)) for line in lines.splitlines()]
    found = outputs[-1].splitlines()[-2:]
    assert [line.split()[:5] for line in found] == [line.split()[:5] for line in shown.splitlines()]
    metadata = found[1].split()[5]
    assert re.fullmatch(re.escape(shown.split()[-1]).replace("…", ".+"), metadata)
    assert Path(metadata.removeprefix("file://")).is_file()
    assert "100.5" in run(sys.executable, "-c", program)


@pytest.fixture
def run_failing(
    served: NodeProcess, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str], tmp_path: Path
) -> Callable[..., tuple[int, str]]:
    monkeypatch.setenv("TIMESPLIT_HTTP", served.http)
    monkeypatch.setenv("TIMESPLIT_DATA", str(served.data))
    monkeypatch.chdir(tmp_path)

    def run(*arguments: str) -> tuple[int, str]:
        monkeypatch.setattr(sys, "argv", ["timesplit", "export", "iceberg", *arguments])
        with pytest.raises(SystemExit) as ended:
            main()
        assert isinstance(ended.value.code, int)
        return ended.value.code, capfd.readouterr().err

    return run


def test_each_export_error_names_the_next_step(
    run_failing: Callable[..., tuple[int, str]], monkeypatch: pytest.MonkeyPatch
) -> None:
    unused_url = f"http://127.0.0.1:{free_ports(1)[0]}"
    for arguments, code, message in (
        (["missing"], 1, "missing"),
        (["plain"], 1, "`timesplit splits plain --seal`"),
        (["table"], 1, "table: it is compacted"),
        (["live"], 1, "live has no events in sealed splits yet. See `timesplit splits`"),
        (["live", "--data", "elsewhere"], 3, "elsewhere is not a data directory. Set --data"),
        (["live", "--table", "live"], 2, "--table must have the form NAMESPACE.NAME"),
        (["live", "--catalog", unused_url], 1, f"the catalog {unused_url} failed: "),
        (["live", "--catalog", "sqlite:///a.db"], 1, "Pass --warehouse"),
        (["live", "--catalog", "nosuch://a"], 1, "nosuch"),
    ):
        found = run_failing(*arguments)
        assert found[0] == code, found
        assert message in found[1]
        assert "Traceback" not in found[1]
    monkeypatch.setattr(export, "find_spec", lambda _: None)
    code, message = run_failing("live")
    assert code == 1
    assert "pip install '.[iceberg]'" in message


async def test_the_table_has_the_rows_that_a_query_shows(tmp_path, monkeypatch):
    async with backup_nodes(tmp_path, 3) as nodes:
        await nodes.http("POST", "/topics", {"name": "t", "partitions": 2, "schema": {"n": "long"}})
        rows = [Record(row, 1_600_000_000_000 + row, key.encode(), b"{}") for row, key in enumerate("abcabc")]
        for index in range(2):
            await nodes.produce("t", index, rows)
        await nodes.http("POST", "/topics/t/splits/seal")

        async def exported(node_id):
            folder, catalog = tmp_path / f"node{node_id}", str(tmp_path / f"tables{node_id}")
            (folder / "node.json").touch()
            await nodes.until(
                lambda: nodes.node(node_id).streams.get("t").splits()[0].files, what="the split is published"
            )
            names = {*nodes.node(node_id).streams.get("t").splits()[0].files}
            await nodes.until(
                lambda: names <= {one.name for one in find_paths(folder, "topics/*/*/*")},
                what="the runs are on the node",
            )
            arguments = ["t", "--http", nodes.addresses[node_id][1], "--data", str(folder), "--catalog", catalog]
            await asyncio.to_thread(export.iceberg.main, arguments, standalone_mode=False)
            table = open_catalog(catalog, None).load_table("timesplit.t").scan().to_arrow()
            return sorted(zip(table["kafka_partition"].to_pylist(), table["_offset"].to_pylist(), strict=True))

        assert len(await exported(1)) == 12
        await nodes.at_leader("t", 1, lambda partition: partition.raise_log_start(3))
        for node_id in (1, 2, 3):
            assert await exported(node_id) == [*((0, one) for one in range(6)), (1, 3), (1, 4), (1, 5)]

        async def keep_runs(*_):
            pass

        monkeypatch.setattr(RunMerger, "erase", keep_runs)
        await nodes.http("POST", "/topics/t/erasures", {"key": "b"})
        assert await exported(1) == [(0, 0), (0, 2), (0, 3), (0, 5), (1, 3), (1, 5)]
        assert not (await nodes.http("GET", "/topics/t/erasures"))["erasures"][0]["is_over"]


def test_runs_that_are_merged_during_an_export_are_listed_again() -> None:
    listed = [[Path("0"), Path("1")], [Path("1-merged")], [Path("1-merged")]]
    given = iter(listed)
    attempts: list[object] = []

    def work(now: object) -> object:
        attempts.append(now)
        if now == listed[0]:
            raise TimesplitError("0 is not here")
        return now

    assert export.retry_if_runs_change(lambda: next(given), work) == listed[1]
    assert attempts == listed[:2]
    with pytest.raises(TimesplitError, match="0 is not here"):
        export.retry_if_runs_change(lambda: listed[0], work)
    changing = iter(range(99))
    with pytest.raises(ZeroDivisionError):
        export.retry_if_runs_change(lambda: [Path(str(next(changing)))], lambda _: 1 // 0)
