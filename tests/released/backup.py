"""The part `backup`: a location with two generations, and the contents of the topics at the time of the second.

Each release saves what its data format can hold. The location `trades-backup` has only one plain stream, so a release
writes it in the lowest backup format that it uses.
"""

from pathlib import Path

from confluent_kafka import Producer

from tests.support.polling import wait_until
from tests.support.remote_processes import call
from tests.support.server_process import NodeProcess
from timesplit.clients.kafka import Commit, KafkaCluster
from timesplit.clients.listener_selection import Servers

from .clients import execute, insert, open_reader, read_partition
from .contents import EDGES_FORMAT, OPEN, PASSWORD, SYNCED, USER, abort_open_transaction, fill_synced, read_synced, seal
from .samples import ReleasedCode, run_beside, write_archive, write_expected
from .views import wait_for_rows

T0 = 1_700_000_000_000
PARTITION_COUNTS = {"payments": 1, "trades": 2, "trades.__time": 1, "trades.__time.keyed": 2, "trades.__late": 1}
# The first data formats whose backups have generations, users and views, and deleted time ranges.
GENERATIONS_FORMAT, DELETIONS_FORMAT = 8, 11
# The stream `readings` has one event for each minute, with the minute's number. The last window of its view is open.
SUMS = "SELECT time_bucket(INTERVAL 2 minutes, _ts) AS began, sum(n) AS n FROM readings GROUP BY began"
READING_COUNT, DELETED_MINUTE = 7, 2


def write_backup(code: ReleasedCode, folder: Path) -> None:
    location, trades_location = folder / "backup", folder / "trades-backup"
    options = ["--access"] if code.data_format >= GENERATIONS_FORMAT else []
    node = code.create_node(folder / "data").start()
    try:
        _fill_first_generation(node, code, folder)
        run_beside(node, "backup", str(location), *options)
        _fill_second_generation(node, code)
        run_beside(node, "backup", str(location), *options)
        run_beside(node, "backup", str(trades_location), "trades")
        # A backup saves the committed records behind an open transaction, which consumers cannot read yet.
        abort_open_transaction(node)
        expected = read_contents(node)
    finally:
        node.kill()
    write_archive(code.commit, "backup", [location, trades_location])
    write_expected(code.commit, "backup", expected)


def _fill_first_generation(node: NodeProcess, code: ReleasedCode, folder: Path) -> None:
    call(node, "POST", "/topics", {"name": "payments"})
    call(node, "POST", "/topics", {"name": "trades", "partitions": 2, "schema": {"n": "long"}})
    _insert_trades(node, [10, 13, 11, 12])
    call(node, "POST", "/topics", {"name": "people"})
    insert(node, "people", ({"timestamp": T0, "key": key, "value": {}} for key in ("ada", "bob", "ada", "eve")))
    if code.data_format >= EDGES_FORMAT:
        fill_synced(node, code.create_node(folder / "edge"))
    if code.data_format >= GENERATIONS_FORMAT:
        call(node, "PUT", f"/users/{USER}", {"password": PASSWORD})
        call(node, "POST", "/topics", {"name": "readings", "schema": {"n": "long"}})
        execute(node, f"CREATE MATERIALIZED VIEW sums AS {SUMS}")
        insert_readings(node, 0, READING_COUNT)
        wait_for_rows(node, "sums", READING_COUNT // 2)


def _fill_second_generation(node: NodeProcess, code: ReleasedCode) -> None:
    # Two of these trades are late.
    _insert_trades(node, [5, 20, 6, 21])
    _write_payments(node, has_open_transaction=code.data_format >= DELETIONS_FORMAT)
    with KafkaCluster(Servers([node.kafka])) as kafka:
        kafka.commit("billing", [Commit("payments", 0, 4, "note"), Commit("trades.__time", 0, 5, "")])
    call(node, "POST", "/topics/people/erasures", {"key": "ada"})
    if code.data_format >= DELETIONS_FORMAT:
        first_ms = compute_reading_ms(DELETED_MINUTE)
        counted = call(node, "GET", f"/topics/readings/deletions?from={first_ms}&to={first_ms + 1}")
        (request,) = counted["requests"]
        call(node, "POST", "/topics/readings/deletions", request)
        wait_until(lambda: "view_deleted_events" in str(execute(node, "SELECT n FROM sums")), what="the view's mark")


def _insert_trades(node: NodeProcess, seconds: list[int]) -> None:
    events = [
        {"timestamp": T0 + 1000 * second, "partition": second % 2, "key": f"k{second}", "value": {"n": second}}
        for second in seconds
    ]
    insert(node, "trades", events)
    seal(node, "trades")


def _write_payments(node: NodeProcess, *, has_open_transaction: bool) -> None:
    def begin(transactional_id: str, value: str) -> Producer:
        settings = {"transactional.id": transactional_id, "transaction.timeout.ms": 900_000}
        producer = Producer({"bootstrap.servers": node.kafka, **settings})
        producer.init_transactions(60)
        producer.begin_transaction()
        producer.produce("payments", value, partition=0, timestamp=T0)
        assert producer.flush(60) == 0
        return producer

    begin("payments", "first").commit_transaction(60)
    begin("payments", "aborted").abort_transaction(60)
    if has_open_transaction:
        begin(OPEN, "open")
    begin("payments", "second").commit_transaction(60)


def compute_reading_ms(minute: int) -> int:
    return T0 - T0 % 120_000 + minute * 60_000 + 30_000


def insert_readings(node: NodeProcess, first: int, end: int) -> None:
    insert(node, "readings", ({"timestamp": compute_reading_ms(n), "value": {"n": n}} for n in range(first, end)))


def read_contents(node: NodeProcess) -> dict[str, object]:
    """Return the committed records of the topics and views, the group's offsets, and the schema and the edge."""
    topics = {topic["name"] for topic in call(node, "GET", "/topics")["topics"]}
    contents: dict[str, object] = {}
    with open_reader(node) as reader:
        for name, count in (PARTITION_COUNTS | {"people": 1, "readings": 1, "sums": 1}).items():
            if name.partition(".")[0] not in topics:
                continue
            for index in range(count):
                contents[f"{name}-{index}"] = [
                    [row.offset(), row.timestamp()[1], repr(row.key()), repr(row.value()), repr(row.headers() or [])]
                    for row in read_partition(reader, name, index)
                ]
    with KafkaCluster(Servers([node.kafka])) as kafka:
        contents["billing"] = sorted(map(list, kafka.fetch_commits("billing")))
    if SYNCED in topics:
        contents[SYNCED] = read_synced(node)
    return contents
