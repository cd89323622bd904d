"""Rows are stored at a normal exit of a fresh process, also those of exit handlers and of threads that end last."""

import subprocess
import sys
from collections.abc import Iterator
from textwrap import dedent

import pytest

import timesplit
from tests.support.server_process import NodeProcess
from tests.support.tiers import sampled
from tests.timesplit.databases.test_writer import SCHEMA, read_numbers

pytestmark = pytest.mark.clients

PREAMBLE = """
import atexit, sys, threading, timesplit

def open_database():
    from timesplit.databases.writers import row_buffer

    row_buffer.LINGER_S = 600
    return timesplit.connect(sys.argv[1]) if sys.argv[1].startswith("127.") else timesplit.open(sys.argv[1])

topic = sys.argv[2]
"""
# Each program stores the numbers 0 to 2.
PROGRAMS = {
    "script": """
        def write_last():
            assert database.events(topic).num_rows == 2
            writer.write({"n": 2})

        def note_modules():
            global modules
            modules = set(sys.modules)

        def check_modules():
            assert set(sys.modules) == modules, set(sys.modules) - modules

        atexit.register(write_last)
        atexit.register(check_modules)
        database = open_database()
        writer = database.writer(topic)
        writer.write({"n": 0})
        writer.write(timesplit.Record({"n": 1}, headers={"h": "v"}))
        atexit.register(note_modules)
        """,
    "handler": """
        def write_all():
            global writer
            database = open_database()
            database.insert(topic, {"n": 0})
            writer = database.writer(topic)
            writer.write({"n": 1, "large": 2**60})
            writer.write({"n": 2})

        atexit.register(write_all)
        """,
    "thread": """
        def write_all():
            global writer
            threading.main_thread().join()
            database = open_database()
            database.insert(topic, [{"n": 0}, timesplit.Record({"n": 1})])
            writer = database.writer(topic)
            writer.write({"n": 2})

        threading.Thread(target=write_all).start()
        """,
}
EMBEDDED_PROGRAM = """
    database = open_database()
    database.create_topic(topic, partitions=1, schema={"n": "long"})
    atexit.register(lambda: writer.write({"n": 1}))
    writer = database.writer(topic)
    writer.write({"n": 0})
    """


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    started = NodeProcess(tmp_path_factory.mktemp("node") / "data").start()
    try:
        yield started
    finally:
        started.kill()


def run_program(program: str, location: object, topic: str) -> None:
    command = [sys.executable, "-c", PREAMBLE + dedent(program), str(location), topic]
    done = subprocess.run(command, capture_output=True, text=True, timeout=90, check=True)
    assert "Traceback" not in done.stderr


@pytest.mark.parametrize("name", PROGRAMS)
def test_a_connection_stores_its_rows_at_a_normal_exit(node, name):
    with timesplit.connect(node.http) as database:
        database.create_topic(name, partitions=1, schema=SCHEMA | {"large": "double"})
        run_program(PROGRAMS[name], node.http, name)
        assert read_numbers(database, name) == [0, 1, 2]


def test_an_exit_handler_that_is_older_than_an_embedded_writer_can_write(tmp_path):
    run_program(EMBEDDED_PROGRAM, tmp_path, "t")
    with timesplit.open(tmp_path) as database:
        assert read_numbers(database, "t") == [0, 1]


def test_late_rows_are_reported_at_the_exit(node):
    with timesplit.connect(node.http) as database:
        database.create_topic("late", partitions=1, schema=SCHEMA)
        database.insert("late", {"n": 0})
        database.seal("late")
    program = f"import timesplit; timesplit.connect({node.http!r}).writer('late', time='at').write({{'at': 1}})"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=90, check=True)
    assert "DataWarning: 1 record is late" in done.stderr


# The node never responds to the insert. A thread presses Ctrl-C twice, each time when the program is in a new wait.
FROZEN_PREAMBLE = """
import asyncio, itertools, os, signal, sys, threading, timesplit, trio
from timesplit.databases.writers.row_buffer import RowBuffer

signal.signal(signal.SIGINT, signal.default_int_handler)
is_sent, waits, wait = threading.Event(), threading.Semaphore(0), RowBuffer._wait_until

def freeze(*_):
    is_sent.set()
    threading.Event().wait()

def note_wait(buffer, is_done):
    checks = itertools.count()
    wait(buffer, lambda: (next(checks) == 2 and waits.release()) or is_done())

def press_twice():
    for _ in range(2):
        waits.acquire()
        os.kill(os.getpid(), signal.SIGINT)

def write(writer):
    writer.write({"n": 0})
    is_sent.wait()
    writer.write({"n": 1})
    RowBuffer._wait_until = note_wait
    threading.Thread(target=press_twice, daemon=True).start()

async def main():
    async with timesplit.AsyncDatabase(database) as twin, twin.writer(topic) as writer:
        write(writer.writer)
        await writer.flush()

database, topic = timesplit.connect(sys.argv[1]), sys.argv[2]
database.create_topic(topic, partitions=1)
database._node.insert_idempotently = freeze
"""
INTERRUPTED_PROGRAMS = {
    "in-block": "with database, database.writer(topic) as writer: write(writer); writer.flush()",
    "in-exit": "writer = database.writer(topic); write(writer)",
    "in-asyncio": "asyncio.run(main())",
    "in-close": "with database, database.writer(topic) as writer: write(writer)",
    "no-block": "writer = database.writer(topic); write(writer); writer.flush()",
    "in-trio": "trio.run(main)",
}


@pytest.mark.parametrize("name", sampled(INTERRUPTED_PROGRAMS, quick_count=3))
def test_a_second_ctrl_c_ends_a_program_whose_node_is_frozen_and_the_missing_rows_are_reported(node, name):
    command = [sys.executable, "-c", FROZEN_PREAMBLE + INTERRUPTED_PROGRAMS[name], node.http, name]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert "WriterError" in done.stderr
    assert "1 more rows may be stored" in done.stderr
    assert "1 row was not stored" in done.stderr
