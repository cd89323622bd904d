"""The groups of `make evidence`, `make interop` and `make search`, in the order in which they run."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from tests.support.tiers import get_size


@dataclass(frozen=True)
class Group:
    """The tests below `paths` that match `marker`, or else one `command`.

    Paths are relative to tests/, and a file belongs to the group with its longest path. Each of `programs` is installed
    by tests/programs/install_NAME.sh. A group that `is_serial` runs one test at a time, because its faults and
    deadlines are in real time. In a command, `python` is the current interpreter.

    The runner notices which pages of the manual the tests open themselves. If other processes read pages for them, as
    nodes and builds do, the group needs `reads_all_pages`.

    The `area` of a group of `make interop` has the prefixes of the source files whose changes select it, relative to
    the repository's root.
    """

    name: str
    summary: str
    paths: str = ""
    programs: str = ""
    is_serial: bool = False
    marker: str = "evidence"
    options: str = ""
    command: str = ""
    reads_all_pages: bool = False
    area: str = ""


SIMULATE = Group("simulate", "Simulated histories of every kind", "evidence/test_simulation_at_length.py")
PROPERTIES = Group(
    "properties",
    "The Hypothesis tests of `make test`, with four times the examples",
    ".",
    marker="hypothesis and not evidence",
    options="--hypothesis-profile thorough",
)
FLINK = Group(
    "flink-patterns",
    "Random patterns against Flink CEP",
    "programs/test_flink_patterns.py",
    "kafka flink_patterns",
    area="cep/model/pattern cep/operators/pattern query/patterns/ tests/programs/flink_",
)
HOSTILE = Group(
    "hostile",
    "Malformed requests beside a normal client",
    "fuzz/test_hostile.py evidence/test_bad_input_at_length.py clients/test_hostile_requests.py",
    is_serial=True,
)

# These groups gate a release. They test Timesplit's own faults, its upgrades and the clients that CI uses.
RELEASE_GROUPS = (
    Group("layers", "More seeds and larger cases of the layers' tests, and upgrades", "."),
    PROPERTIES,
    Group("planted-bugs", "Planted bugs, and the other checks of the simulators", "simulation"),
    SIMULATE,
    Group("fuzz", "The C kernel under sanitizers against its Python twin", "fuzz"),
    Group(
        "clients",
        "Kafka clients, and cep on Apache Kafka",
        "clients evidence/test_cep_on_apache_kafka.py evidence/test_advised_cep_app.py",
        "kafka shell_clients",
    ),
    Group(
        "manual",
        "The console, the slow pages of the manual, and its site",
        "browser manual",
        "kafka shell_clients chromium",
        reads_all_pages=True,
    ),
    Group(
        "image",
        "The container image, the wheel and the workflows",
        "docker/test_image.py test_packaging.py test_workflows.py",
        "debian shell_clients release_tools",
        reads_all_pages=True,
    ),
    Group(
        "lowest",
        "The store, queries, HTTP, commands and the library with the minimum versions of the dependencies",
        command="tests/evidence/lowest.sh python",
    ),
    Group(
        "object-store",
        "Remote storage in SeaweedFS",
        "sharding/remote/test_bucket_contract.py sharding/remote/test_s3_bucket.py docker/test_compose.py"
        " timesplit/commands/test_erase_remote.py timesplit/commands/test_remote.py"
        " evidence/test_evicted_runs.py evidence/test_remote_processes.py",
        "seaweedfs",
    ),
    Group(
        "processes",
        "Node processes that crash, join, drain or run out of space under load, and the event loop's latency",
        "evidence clients/test_full_disk.py clients/test_memory_bound.py clients/test_watermark_hold.py"
        " timesplit/server/test_event_loop_latency.py",
        is_serial=True,
    ),
    Group(
        "cluster-faults",
        "Kills, pauses, network partitions, power cuts and full disks",
        "evidence/test_cluster_faults.py",
        "nftables",
        is_serial=True,
    ),
    HOSTILE,
    Group(
        "kills", "Killed, stopped and frozen cep workers", "evidence/test_killed_workers.py", "kafka", is_serial=True
    ),
    Group("sensor", "A writer at full speed, with queries, sync and a kill", "evidence/test_sensor.py", is_serial=True),
    Group("sync-kills", "Kills and cut connections during edge sync", "evidence/test_killed_sync.py", is_serial=True),
    Group(
        "remote-kills",
        "Kills during uploads and evictions",
        "evidence/test_killed_remote.py",
        "seaweedfs",
        is_serial=True,
    ),
    Group(
        "mirror-kills",
        "Moves from Apache Kafka with kills, unreliable fetches and offset resets",
        "evidence/test_killed_mirror.py evidence/test_migration_guide.py",
        "kafka",
        is_serial=True,
    ),
    Group(
        "mirror-sources",
        "Mirrors of Kafka 2.8 and 4 with gaps, empty fetch responses, quotas and short SASL sessions",
        "evidence/test_mirror_sources.py",
        "kafka old_kafka",
        is_serial=True,
    ),
    Group(
        "upgrade",
        "The last release with views, a mirror, apps and an edge, upgraded under load",
        "evidence/test_upgrade_under_load.py",
        "kafka",
        is_serial=True,
    ),
    Group(
        "producer-retries",
        "Default producers and Telegraf on deduplicated topics, with kills",
        "evidence/test_retrying_producers.py",
        "telegraf",
        is_serial=True,
    ),
    Group(
        "exact-backups",
        "Backups during kills, from which cep, Kafka Streams and materialized views resume",
        "evidence/test_exact_backups.py",
        "kafka java",
        is_serial=True,
    ),
    Group(
        "standby",
        "Standbys, and two secure sites with cep and views that switch, lose the primary and rejoin",
        "evidence/test_standby_sites.py evidence/test_standby_commands.py timesplit/standbys",
        is_serial=True,
    ),
    Group(
        "takeovers",
        "Four client libraries that keep running through a switch, a promotion, a restore and a recovery",
        "clients/test_takeovers.py",
        is_serial=True,
    ),
    Group("soak", "Three aged nodes under load and leader kills", "evidence/test_soak.py", is_serial=True),
)

KAFKA_AREA = "gateway/kafka/ gateway/wire/ sharding/groups/ sharding/transactions/"
# These groups test with other programs. They run every week, and after changes to their area.
INTEROP_GROUPS = (
    Group(
        "other-clients",
        "Old clients, and clients in Go, Rust and JavaScript",
        "programs/test_old_clients.py programs/test_registry_clients.py programs/test_secure_programs.py"
        " programs/test_removed_records.py programs/test_transactional_clients.py",
        "kafka old_clients",
        area=f"{KAFKA_AREA} gateway/authentication/ gateway/registry/ tests/programs/old_clients/",
    ),
    Group(
        "agents",
        "Log shippers and metrics agents",
        "programs/test_log_shippers.py programs/test_metrics_agents.py",
        "shippers telegraf python",
        area="gateway/http/influx/ gateway/kafka/apis/produce.py store/decoding/line_protocol.py",
    ),
    Group(
        "programs",
        "Stream processors, connectors and query engines",
        "programs",
        "kafka shell_clients java debezium mirror flink spark old_java iceberg jdbc python seaweedfs",
        area=f"{KAFKA_AREA} gateway/flight/ gateway/http/iceberg_catalog.py sharding/iceberg/ store/decoding/"
        " store/runs/ timesplit/iceberg/",
    ),
    Group(
        "postgres",
        "The PostgreSQL listener with drivers, pgbouncer and Superset, and against PostgreSQL",
        "programs/test_postgres_clients.py programs/test_postgres_drivers.py programs/test_superset.py"
        " gateway/postgres/reference",
        "kafka pgjdbc pgx postgres_clients superset",
        area="gateway/postgres/ query/sql/passes/translation/ tests/programs/node_postgres/ tests/programs/pg"
        " tests/programs/postgres_node.py tests/programs/superset.txt",
    ),
    FLINK,
    Group(
        "benchmarks",
        "Every benchmark at a tiny size",
        "benchmarks",
        "clickhouse kafka mirror questdb quix seaweedfs chromium",
        area="benchmarks/",
    ),
    Group(
        "kubernetes",
        "The Helm chart and the manifests with a real Kubernetes API server",
        "docker/test_releases.py",
        "kubernetes",
        is_serial=True,
        area="docker/helm/ docker/kubernetes/ docs/operations/kubernetes.md tests/docker/ timesplit/kubernetes/",
    ),
)
GROUPS = (*RELEASE_GROUPS, *INTEROP_GROUPS)


def list_searches(first_seed: int) -> Sequence[Group]:
    return (
        SIMULATE,
        replace(PROPERTIES, options=f"--hypothesis-profile search --hypothesis-seed {first_seed}"),
        FLINK,
        replace(HOSTILE, paths="fuzz/test_hostile.py"),
        Group(
            "fuzz",
            "The C kernel under sanitizers, from the seed at which the last run ended",
            command=f"python -m tests.fuzz --minutes {get_size('FUZZ_MINUTES', 10.0)}",
        ),
    )


def assign_files(groups: Iterable[Group], marker: str, tests: Path) -> dict[Path, Group | None]:
    """Return the group of each test file, among the groups that have this marker."""
    owners = _map_owners(groups, marker, tests)
    return {file: _find_owner(file, owners) for file in sorted(tests.rglob("test_*.py"))}


def select_interop_groups(changed_files: Sequence[str]) -> list[Group]:
    """Return the groups of `make interop` whose area, tests or installation scripts have changed."""
    owners = _map_owners(GROUPS, "evidence", Path("tests"))
    selected = []
    for group in INTEROP_GROUPS:
        installers = [f"tests/programs/install_{name}.sh" for name in group.programs.split()]
        prefixes = (*group.area.split(), *installers)
        if any(name.startswith(prefixes) or _find_owner(Path(name), owners) == group for name in changed_files):
            selected.append(group)
    return selected


def _map_owners(groups: Iterable[Group], marker: str, tests: Path) -> dict[Path, Group]:
    return {tests / path: group for group in groups if group.marker == marker for path in group.paths.split()}


def _find_owner(file: Path, owners: dict[Path, Group]) -> Group | None:
    return next((owners[path] for path in (file, *file.parents) if path in owners), None)
