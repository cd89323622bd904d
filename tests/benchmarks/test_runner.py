"""Every benchmark command of the manual is valid, and runs at a tiny size. No measurement decides a pass."""

import re
import subprocess
import sys

import pytest

from benchmarks.__main__ import BENCHMARKS, load_benchmark, main
from benchmarks.headlines import COMMANDS
from benchmarks.runner.baseline import prepare_baseline
from benchmarks.runner.options import parse_options
from benchmarks.runner.results import MISSED_TARGET_EXIT_CODE, check_target
from tests.support.cpu_quota import can_limit_cpu
from tests.support.markdown import DOCS, ROOT

# Each command is the benchmark's name and its options. TMP is a temporary folder.
TINY = [
    "against_clickhouse --scale 0.005",
    "against_kafka --rf 3 --runs 1 --mb 1",
    "against_kafka --tls --runs 1 --mb 1",
    "against_quix --events 15000 --rounds 1",
    "ageing year --seals 4 --young-seals 2 --rounds 1",
    "backup_cuts --producers 2 --rounds 1 --seconds 2",
    (
        "capacity --parts lockstep single dashboards fixed waiting inserts --runs 1 --topics 2 --warmup 1"
        " --kafka-warmup 1 --step-seconds 0.5 --rates 100 --seconds 0.5"
    ),
    (
        "capacity --servers timesplit --parts limit --topics 2 --warmup 1 --rate 5000 --short-seconds 0 --attempts 1"
        " --minutes 0.15 --split-mib 1 --log-mib 4"
    ),
    "cep --events 20000 --faust-events 3000",
    "cep --only pipeline --decoding filled-whole --events 10000",
    "cep_latency --rate 200 --seconds 5 --tick-ms 250",
    "deduplication --window-records 20000 --value-bytes 100",
    "cep_queries --events 20000",
    "changelog --updates 20000 --keys 10",
    "cluster_costs --nodes 1 2 --seconds 0.5",
    "console_speed --events 200000 --rounds 1",
    "cpu_profile --rounds 1 --seconds 0.5",
    "current_rows --minutes 20 --late 3 --rounds 1",
    "curves partitions topics --sizes 2 --effort 0.01 --results TMP/results.jsonl --docs TMP",
    "end_to_end_latency --rounds 1 --warm-up 2 --seconds 2 --plot TMP/latency.svg",
    "event_time --turns 1 --sealed 1000",
    "exactly_once --events 15000 --rate 200 --seconds 3 --rounds 1",
    "indexes --events 10000 --questions 2",
    "inserts --rows 1000 --calls 10 --rounds 1",
    "job_costs --split-mib 1 --partitions 4 --rounds 1",
    "kafka_perf_tools --rounds 1 --mb 1",
    "large_topic TMP/data --events 10000",
    "latency --loads 100x2 --turns 1 --seconds 0.5 --kafka-warmup 1",
    "line_protocol --points 1000 --rounds 1",
    "line_protocol --topics 2",
    "load_rate --rows 1000",
    "deletion_cost --days 30 --day-events 2000 --deletions 1",
    "long_history --runs 10 --queries 5",
    "lookups --keys 1000 --rounds 2",
    "materialized_views --events 30000 --rounds 1 --topics 2 --rate 100 --window-seconds 2 --seconds 3 --warmup 1",
    "memory_bound --seconds 1",
    "memory_bound --seconds 1 --container-mib 512",
    "merge_costs --shapes trades --row-groups 0.01 --rounds 1",
    "mirror --gb 0.2 --topics 2 --rate 100 --warmup 1 --seconds 1",
    "misbehaving_clients --connections 8 --turns 1 --seconds 1",
    (
        "mix --parts fixed idle --modes dashboards --topics 2 --rate 50 --seconds 1 --warmup 1 --kafka-warmup 3"
        " --idle-topics 2 --idle-consumers 2"
    ),
    (
        "mix --parts backlog --servers timesplit --modes plain --topics 2 --rate 50 --warmup 1 --pause-seconds 1"
        " --recovery-seconds 10"
    ),
    "overload --seconds 0.3 --times 2 --size 100",
    "pack_reads --mb 50 --lone 1 --runs 1",
    "patterns --events 10000 --shares 0.1",
    "peer_transport --rounds 1",
    "pipelined_requests --rounds 1",
    "postgres_wire --events 20000 --rows 5000 --runs 1 --seconds 0.5 --topics 2 --rate 50",
    "produce_rate --rounds 1 --loads 1 --seconds 0.1",
    "queries --events 1100000 --pair-events 2000 --rounds 2 --starts 1",
    "raft_cluster --only 16groups --times 1 --seconds 1",
    "raft_cluster --idle-only --seconds 0.2",
    "registry_values --values 1000 --turns 1",
    "release_cep --events 15000 --rounds 1",
    "release_cpu --nodes 1 --seconds 1",
    "release_throughput --rounds 1 --mb 1",
    "remote_produce --rounds 1 --seconds 15 --upload-mib 16",
    "replica_catch_up --gb 0.005 --rate 2",
    "restart --gb 0.001 --runs 1",
    "retention_soak --plain-gb 0.032 --unpacked-gb 0.016 --stream-gb 0.001 --rate 100 --plot TMP/disk.svg",
    "scale_out --events 12000 --rounds 1 --base .",
    "sealing_rate --events 10000 --split-mib 1 --splits 2 --low 5000 --high 6000",
    "small_batches --batches 200 --turns 1",
    "standby --topics 2 --rate 100 --warmup 1 --seconds 2 --gb 0.15",
    "stream_backlog --events 10000",
    "sustained_ingest --mb-per-s 1 --seconds 6 --distinct 1000 --split-mib 1",
    "sync_idle --topics 2 --partitions 2 --rounds 1",
    "transactions --rf 1 --runs 1 --seconds 0.2",
    "uncached_doubles --kinds prices --events 40000 --rounds 1",
    "uncached_filters --events 40000 --runs 2",
    "value_checks --events 5000 --repeats 10 --rounds 1",
    "uncached_history --events 40000 --rounds 2",
    "worker_queries --workers 2 --events 20000 --turns 1 --repeats 1 --idle-seconds 0.1",
    "workers --rounds 1 --seconds 1",
]
# These tests also check the results.
TESTED_ELSEWHERE = {
    "against_questdb": "benchmarks/test_against_questdb.py",
    "headlines": "benchmarks/test_headlines.py",
    "soak": "evidence/test_soak.py",
    "study": "benchmarks/test_costs.py",
    **dict.fromkeys(["remote_reads", "remote_replacement", "remote_small_disk"], "evidence/test_remote_processes.py"),
    **dict.fromkeys(["sync_backlog", "sync_slow_link", "sync_sources"], "evidence/test_sync_processes.py"),
}


def list_documented_commands():
    text = "".join(page.read_text() for page in DOCS.rglob("*.md"))
    commands = re.findall(r"python -m benchmarks ([a-z][^`\n]*)", text)
    return commands + [one.removeprefix("benchmarks ") for one in COMMANDS.values() if one.startswith("benchmarks ")]


def test_every_benchmark_and_every_command_of_the_manual_has_a_small_run():
    assert {command.split()[0] for command in TINY} | TESTED_ELSEWHERE.keys() == BENCHMARKS.keys()
    assert {command.split()[0] for command in list_documented_commands()} <= BENCHMARKS.keys()
    assert all(name in (ROOT / "tests" / path).read_text() for name, path in TESTED_ELSEWHERE.items())


def test_every_command_has_valid_options():
    for name, *options in map(str.split, [*TINY, *list_documented_commands()]):
        assert vars(parse_options(name, load_benchmark(name), options))


def test_the_help_lists_the_benchmarks_and_the_defaults_of_one(capsys):
    main([])
    assert re.findall(r"^  (\w+) ", capsys.readouterr().out, re.MULTILINE) == sorted(BENCHMARKS)
    with pytest.raises(SystemExit, match="0"):
        main(["load_rate", "--help"])
    assert "(default: 10000000)" in capsys.readouterr().out


def test_an_unknown_benchmark_or_baseline_is_named():
    with pytest.raises(SystemExit, match=r"'absent'.*load_rate"):
        main(["absent"])
    with pytest.raises(SystemExit, match="'absent'"):
        prepare_baseline("absent")


def test_a_missed_target_has_its_own_exit_code():
    check_target(True, "anything")
    with pytest.raises(SystemExit, match=str(MISSED_TARGET_EXIT_CODE)):
        check_target(False, "anything")


@pytest.mark.evidence
@pytest.mark.timeout(900)
@pytest.mark.parametrize("command", TINY, ids=lambda command: command.split()[0])
def test_a_benchmark_runs_at_a_tiny_size(command, tmp_path):
    arguments = [word.replace("TMP", str(tmp_path)) for word in command.split()]
    if arguments[0] in {"scale_out", "workers"} and not can_limit_cpu():
        pytest.skip("needs root and cgroup v1")
    with subprocess.Popen([sys.executable, "-m", "benchmarks", *arguments], cwd=ROOT) as process:
        try:
            assert process.wait() in {0, MISSED_TARGET_EXIT_CODE}
        finally:
            process.terminate()
