"""`timesplit cep`: printing an app's plan, and the errors of run, verify and backfill."""

import json
import sys
from collections.abc import Iterator
from pathlib import Path

import faust
import pytest
from click.testing import CliRunner

from cep.runtime.recompute import RowTimeRange
from tests.cep.runtime.test_app import T0, create_topic, make_final, produce
from tests.support.ports import free_ports
from tests.support.server_process import NodeProcess
from timesplit.commands.cep import command
from timesplit.errors import TimesplitError

APP = """
import faust
from timesplit import cep

app = faust.App("candles", broker="kafka://127.0.0.1:1")
trades = cep.merge(app, "trades", key="symbol").filter(cep.col("price") > 100).group_by("symbol")
candles = trades.tumbling("5s").agg(cep.ohlc("price"))
candles.final().to("candles")
trades.running(average=cep.ema("price", 38)).rows()
"""


@pytest.fixture(autouse=True)
def isolate_sys_path(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "path", [*sys.path])


def run_app(path: Path, *options: str) -> str:
    result = CliRunner().invoke(command, ["run", str(path), *options], catch_exceptions=False)
    assert result.exit_code == 0
    return result.output


def test_check_prints_the_plan_without_a_broker(tmp_path: Path) -> None:
    path = tmp_path / "told_candles.py"
    path.write_text(APP)
    assert run_app(path, "--check") == (
        "stream of trades, ordered by event time\n"
        "  watermarks: committed by the broker for each topic\n"
        "  workers: all are active and share the partitions (key: symbol)\n"
        "  output: tumbling-5000-symbol to topic candles\n"
        "    group_by('symbol').tumbling('5s').agg(ohlc('price')); emits each row when its window closes\n"
        "      filter(col('price') > 100)\n"
        "        input events\n"
        "  output: running to an agent\n"
        "    group_by('symbol').running(average=ema('price', 38, start=0.0));"
        " its state is stored in the app's changelog topic\n"
        "      filter(col('price') > 100)\n"
        "        input events\n"
    )


def test_an_agent_without_a_channel_is_reported(tmp_path: Path) -> None:
    path = tmp_path / "rowless_agent.py"
    path.write_text(APP + "@app.agent(candles.final())\nasync def show(rows): ...\n")
    with pytest.raises(TimesplitError, match=r"show was not given a channel.*\.rows\(\)"):
        run_app(path, "--check")


def test_a_missing_app_file_or_module_is_reported(tmp_path: Path) -> None:
    path = tmp_path / "no_app.py"
    path.write_text("x = 1")
    with pytest.raises(TimesplitError, match=r"no_app.py has no faust.App"):
        run_app(path)
    with pytest.raises(TimesplitError, match=r"File \S+none\.py was not found"):
        run_app(tmp_path / "none.py")
    with pytest.raises(TimesplitError, match="Module no_such_module was not found"):
        run_app(Path("no_such_module"))


def test_an_app_that_publishes_nothing_has_nothing_to_compare(tmp_path: Path) -> None:
    path = tmp_path / "merges_nothing.py"
    path.write_text('import faust\n\napp = faust.App("none", broker="kafka://127.0.0.1:1")\n')
    for arguments in (["verify", str(path)], ["backfill", str(path), "--since", "2026-01-01"]):
        with pytest.raises(TimesplitError, match="no input streams"):
            CliRunner().invoke(command, arguments, catch_exceptions=False)


def test_the_apps_that_a_file_has_are_named(tmp_path: Path) -> None:
    path = tmp_path / "two_apps.py"
    path.write_text('import faust\n\none, other = faust.App("one"), faust.App("other")\n')
    with pytest.raises(TimesplitError, match=r"has several apps.* \S+:one or \S+:other\.$"):
        run_app(path)
    with pytest.raises(TimesplitError, match=r"has no app named third.* \S+:one or \S+:other\.$"):
        run_app(Path(f"{path}:third"))


def test_a_plan_error_shows_the_line_that_caused_it(tmp_path: Path) -> None:
    path = tmp_path / "refused_app.py"
    path.write_text(APP + 'candles.to("early")\n')
    with pytest.raises(TimesplitError) as rejected:
        run_app(path, "--check")
    first, line = str(rejected.value).splitlines()
    assert first.startswith(f"{path}, line 10: tumbling-5000-symbol may still change")
    assert line == '    candles.to("early")'


@pytest.mark.parametrize(
    ("line", "error"), [("import no_such_module", "ModuleNotFoundError"), ("x = (", "SyntaxError")]
)
@pytest.mark.parametrize("is_file", [True, False])
def test_other_load_errors_show_only_the_frames_of_the_app(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, line: str, error: str, *, is_file: bool
) -> None:
    monkeypatch.chdir(tmp_path)
    path = tmp_path / f"faulty_{error}_{is_file}.py"
    path.write_text(f"\n{line}\n")
    with pytest.raises(TimesplitError, match=rf"(?s)Cannot load.*line 2.*{error}") as rejected:
        run_app(path if is_file else Path(path.stem), "--check")
    assert str(rejected.value).count('File "') == 1


@pytest.mark.parametrize("options", [["--without-web"], ["worker", "--without-web"]])
def test_a_worker_gets_its_options(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, options: list[str]) -> None:
    path = tmp_path / "started_candles.py"
    path.write_text(APP)
    given: list[str] = []

    def main(_: faust.App) -> None:
        given.extend(sys.argv[1:])

    monkeypatch.setattr(sys, "argv", [])
    monkeypatch.setattr(faust.App, "main", main)
    run_app(path, *options)
    assert given == ["worker", "--without-web"]


def test_an_option_is_not_taken_for_the_app() -> None:
    result = CliRunner().invoke(command, ["run", "--chek", "candles.py"])
    assert result.exit_code == 2
    assert "--chek is not an option" in result.output


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    served = NodeProcess(tmp_path_factory.mktemp("again") / "data").start()
    try:
        yield served
    finally:
        served.stop()


def write_counting_app(folder: Path, broker: str, topic: str, *results: str) -> str:
    """Write an app that counts the events of a topic, and return its path."""
    path = folder / f"counting_{topic}.py"
    lines = [
        "import faust",
        "from timesplit import cep",
        f"app = faust.App('counting', broker='kafka://{broker}', datadir={str(folder)!r})",
        f"counts = cep.merge(app, {topic!r}).tumbling('1s').agg(cep.count()).final()",
        *(results or ["counts.to('counts')"]),
    ]
    path.write_text("\n".join(lines))
    return str(path)


def run_cep(*arguments: str) -> str:
    return CliRunner().invoke(command, arguments, catch_exceptions=False).output


@pytest.mark.clients
@pytest.mark.parametrize("word", ["verify", "backfill"])
def test_a_topic_without_ticks_is_named(node: NodeProcess, tmp_path: Path, word: str) -> None:
    with pytest.raises(TimesplitError, match=r"'mistyped'.* does not exist"):
        run_cep(word, write_counting_app(tmp_path, node.kafka, "mistyped"), "--since", "2026-01-01")
    node.post_json("/api/v1/topics", {"name": f"plain_{word}"})
    with pytest.raises(TimesplitError, match=f"'plain_{word}' commits no watermarks"):
        run_cep(word, write_counting_app(tmp_path, node.kafka, f"plain_{word}"), "--since", "2026-01-01")


@pytest.mark.clients
def test_a_range_without_final_rows_is_an_error_instead_of_an_empty_result(node: NodeProcess, tmp_path: Path) -> None:
    create_topic(node, "few")
    app = write_counting_app(tmp_path, node.kafka, "few")
    with pytest.raises(TimesplitError, match=r"--since is too late.* no rows"):
        run_cep("backfill", app, "--since", str(T0))
    make_final(node, "few", produce(node, "few", 100, seed=1))
    with pytest.raises(TimesplitError, match=r"--since is too late.* rows before 20"):
        run_cep("backfill", app, "--since", str(T0 + 10**9))
    assert "--since must be before --until" in run_cep("verify", app, "--since", "2026-01-02", "--until", "2026-01-01")


@pytest.mark.clients
def test_verify_reports_the_outputs_that_it_does_not_compare(
    node: NodeProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def given_span(*_: object) -> RowTimeRange:
        return RowTimeRange(T0, T0 + 1)

    monkeypatch.setattr(
        "cep.runtime.verify.fetch_published_range", given_span
    )  # as if a worker had published this range
    create_topic(node, "both")
    make_final(node, "both", produce(node, "both", 100, seed=1))
    node.post_json("/api/v1/topics", {"name": "here"})
    there = f"counts.to('there', broker='kafka://{node.kafka}')"
    app = write_counting_app(tmp_path, node.kafka, "both", "counts.to('here')", "counts.rows()", there)
    assert "Not compared: another broker's topic there" in run_cep("verify", app).splitlines()
    report, warning = run_cep("verify", app, "--json").split("Warning: ")
    assert "for here" in warning
    assert json.loads(report)["not_compared"] == ["another broker's topic there"]
    with pytest.raises(TimesplitError, match=r"--since is too late.* published only rows before"):
        run_cep("verify", app, "--since", str(T0 + 1))
    with pytest.raises(TimesplitError, match="--until is too early"):
        run_cep("verify", app, "--until", str(T0))
    with pytest.raises(TimesplitError, match="nothing to verify"):
        run_cep("verify", write_counting_app(tmp_path, node.kafka, "elsewhere", there))


def test_an_unreachable_broker_is_named(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    with pytest.raises(TimesplitError, match=f"Cannot connect .* at 127.0.0.1:{port}"):
        run_cep("verify", write_counting_app(tmp_path, f"127.0.0.1:{port}", "away"))


@pytest.mark.parametrize("name", ["cep", "signal"])
def test_an_app_file_does_not_replace_a_loaded_module_of_the_same_name(tmp_path: Path, name: str) -> None:
    path = tmp_path / f"{name}.py"
    path.write_text(APP)
    before = sys.modules[name]
    assert "to topic candles" in run_app(path, "--check")
    assert sys.modules[name] is before
