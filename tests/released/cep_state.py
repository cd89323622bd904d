"""The part `cep`: the directory of a node with the inputs, outputs, commits and changelog of a stopped `cep_app`.

The release stops the app while windows, joins and matches are open. On another node, it runs the app over all events
without a restart. Those rows are in the archive's `outputs.json`, and a resumed app must end up with the same ones.
"""

import json
import subprocess
from pathlib import Path

from tests.support.polling import wait_until
from tests.support.remote_processes import call
from tests.support.server_process import STOP_DEADLINE_S, NodeProcess

from .clients import insert, open_reader, read_partition
from .samples import HERE, ReleasedCode, write_archive

BEGIN_MS, STEP_MS = 1_700_000_040_000, 10_000
STORED_COUNT, FINAL_COUNT = 21, 44
SCHEMAS = {
    "trades": {"number": "long", "symbol": "string", "price": "double"},
    "quotes": {"symbol": "string", "bid": "double"},
    "companies": {"sector": "string"},
}
SYMBOLS = ("ACME", "ACME", "INIT", "ACME", "INIT")


def write_cep(code: ReleasedCode, folder: Path) -> None:
    _run_from_scratch(code.create_node(folder / "data"), STORED_COUNT)
    outputs = _run_from_scratch(code.create_node(folder / "uninterrupted"), FINAL_COUNT)
    (folder / "outputs.json").write_text(json.dumps(outputs, indent=1))
    write_archive(code.commit, "cep", [folder / "data", folder / "outputs.json"])


def _run_from_scratch(node: NodeProcess, count: int) -> dict[str, list[str]]:
    try:
        node.start()
        for topic, schema in SCHEMAS.items():
            call(node, "POST", "/topics", {"name": topic, "schema": schema})
        insert_events(node, 0, count)
        run_app(node, count)
        outputs = read_outputs(node, count)
        assert node.stop() == 0
    finally:
        node.kill()
    return outputs


def insert_events(node: NodeProcess, first: int, end: int) -> None:
    """Insert a trade, a quote and a company for each number. Only the first companies have symbols that are traded."""
    trades, quotes, companies = [], [], []
    for number in range(first, end):
        timestamp_ms, symbol = BEGIN_MS + number * STEP_MS, SYMBOLS[number % len(SYMBOLS)]
        price = 100 + number * 3 % 7 * 0.75
        trades.append({"timestamp": timestamp_ms, "value": {"number": number, "symbol": symbol, "price": price}})
        quotes.append({"timestamp": timestamp_ms + 1, "value": {"symbol": symbol, "bid": price - 1}})
        key = symbol if number < len(SYMBOLS) else "other"
        companies.append({"timestamp": timestamp_ms, "key": key, "value": {"sector": f"sector {number}"}})
    for topic, records in {"trades": trades, "quotes": quotes, "companies": companies}.items():
        insert(node, topic, records)


def run_app(node: NodeProcess, count: int) -> None:
    """Run a worker with the node's code, until it has published the rows of all but the last of `count` trades."""
    log = node.data.with_name(f"{node.data.name}-worker.log")
    environment = node.environment | {"BROKER": node.kafka, "DATADIR": str(log.with_suffix(""))}
    command = [node.python, "-P", str(HERE / "cep_app.py"), "worker", "--without-web"]
    with log.open("ab") as output:
        worker = subprocess.Popen(command, env=environment, stdout=output, stderr=output)
    try:
        with open_reader(node) as reader:

            def has_caught_up() -> bool:
                assert worker.poll() is None, log.read_text()
                # The watermark is just before the last trade. The outputs of one merge are committed together.
                return "out-seen" in _list_outputs(node) and len(read_partition(reader, "out-seen")) >= count - 1

            wait_until(has_caught_up, what=f"the rows of {count} trades", pause_s=0.2)
        worker.terminate()
        assert worker.wait(STOP_DEADLINE_S) == 0, log.read_text()
    finally:
        worker.kill()
        worker.wait()


def read_outputs(node: NodeProcess, count: int) -> dict[str, list[str]]:
    """Return the timestamp, key, row id and value of each committed row, by topic.

    Rows after the last trade that `run_app` has waited for are left out, because they depend on when it has stopped.
    """
    last_ms = BEGIN_MS + (count - 2) * STEP_MS
    outputs: dict[str, list[str]] = {}
    with open_reader(node) as reader:
        for topic in _list_outputs(node):
            outputs[topic] = [
                f"{row.timestamp()[1]} {row.key()} {dict(row.headers())['timesplit.row']} {row.value()}"
                for row in read_partition(reader, topic)
                if row.timestamp()[1] <= last_ms
            ]
    return outputs


def _list_outputs(node: NodeProcess) -> list[str]:
    names = [topic["name"] for topic in call(node, "GET", "/topics")["topics"]]
    return sorted(name for name in names if name.startswith("out-"))
