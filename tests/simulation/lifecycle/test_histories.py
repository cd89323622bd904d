"""Fixed life cycle histories. Replay one with `simulate_lifecycle(seed, echo=print, **plan)`."""

import json
import os
import subprocess
import sys
from types import SimpleNamespace

import pytest

from tests.simulation import campaign
from tests.simulation.ledger import ROOT
from tests.simulation.lifecycle.mutants import MINIMAL_PLAN
from tests.simulation.lifecycle.story import simulate_lifecycle
from tests.simulation.search import search_for_events
from tests.support.tiers import sampled

BUSY = MINIMAL_PLAN | {"operations": ("backup", "erase", "delete_records", "change_schema", "compact")}
# The plan of a history, and what must have happened in it.
HISTORIES = {
    "restore": (
        BUSY | {"faults": {"kill": 1.0}},
        ["incremental backups", "erasures", "DeleteRecords", "tombstones removed", "restores compared in full"],
    ),
    "outage": (
        MINIMAL_PLAN | {"operations": (), "outage": "kill", "late_policy": "reject", "has_transactions": True},
        ["records buffered during an outage", "watermarks that passed an aborting producer"],
    ),
    "idle": (
        MINIMAL_PLAN | {"operations": ("backup",), "outage": "pause", "advances_when_idle": True, "seconds": 0.5},
        ["watermarks that advanced while idle", "records buffered during an outage", "restores compared in full"],
    ),
    "move": (MINIMAL_PLAN | {"operations": ("erase", "move"), "nodes": 2}, ["shard moves", "erasures"]),
    "replacement": (
        MINIMAL_PLAN | {"operations": (), "nodes": 4, "replication_factor": 3, "replaces_node": True, "seconds": 0.5},
        ["erasures while a node was replaced"],
    ),
}


@pytest.mark.parametrize("name", sampled(HISTORIES, quick_count=2))
def test_a_history_is_clean_and_its_operations_take_effect(name):
    plan, expected = HISTORIES[name]
    search_for_events(simulate_lifecycle, expected, **plan)


@pytest.mark.evidence
def test_a_seed_gives_the_same_trace_in_another_process():
    plan = BUSY | {"seconds": 1.0}
    program = (
        "from tests.simulation.lifecycle.story import simulate_lifecycle; "
        f"print(simulate_lifecycle(5, **{plan}).digest)"
    )
    environment = {**os.environ, "PYTHONHASHSEED": "4242", "PYTHONPATH": str(ROOT)}
    printed = subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, env=environment, text=True)
    assert printed.strip() == simulate_lifecycle(5, **plan).digest


def test_a_campaign_resumes_and_still_reports_earlier_problems(tmp_path, capsys):
    seeds = []

    def simulate(seed, _engine):
        seeds.append(seed)
        problems = ["1.250 s: lost record: offset 3"] if seed == 1 else []
        return SimpleNamespace(problems=problems, counts={"erasures": seed}, metrics={}, cpu_s=1.0, virtual_s=5.0)

    journal = tmp_path / "journal.jsonl"
    assert campaign.run_campaign(simulate, range(1), "seeded", journal) == 0
    assert campaign.run_campaign(simulate, range(2), "seeded", journal) == 1
    capsys.readouterr()
    assert campaign.run_campaign(simulate, range(4), "seeded", journal) == 1
    assert seeds == [json.loads(line)["seed"] for line in journal.read_text().splitlines()] == [0, 1, 2, 3]
    lines = capsys.readouterr().out.splitlines()
    assert ["erasures", "6", "3"] in [line.split() for line in lines]
    assert "  lost record: 1 histories, seeds [1]" in lines
