"""Inserts of single records in an embedded database, which take no task in its event loop."""

import threading
from concurrent.futures import ThreadPoolExecutor

import timesplit
from sharding.errors import ShardingError
from sharding.services.inserts import INLINE_BYTES_MAX, Inserts, Stored
from timesplit.errors import ClosedError, InsertError


def test_small_records_take_the_short_path_and_share_the_round_robin_with_large_ones(tmp_path, monkeypatch):
    insert_batches, long_path_sizes = Inserts.insert_batches, []

    def count_long_path(inserts, topic, records, *arguments, **options):
        long_path_sizes.append(len(records[0].value))
        return insert_batches(inserts, topic, records, *arguments, **options)

    with timesplit.open(tmp_path / "data") as database:
        database.create_topic("notes", partitions=2)
        database.insert("notes", [{"text": ""}] * 2)
        monkeypatch.setattr(Inserts, "insert_batches", count_long_path)
        texts = ["x" * INLINE_BYTES_MAX if number % 3 == 0 else "x" for number in range(30)]
        positions = [database.insert("notes", {"text": text})[0] for text in texts]
    assert positions == [Stored(number % 2, 1 + number // 2) for number in range(30)]
    # A small record takes the long path too when the shard's clock is due.
    assert sum(size < INLINE_BYTES_MAX for size in long_path_sizes) < 20


def test_closing_ends_concurrent_inserts_and_keeps_the_acknowledged_ones(tmp_path):
    database = timesplit.open(tmp_path / "data")
    database.create_topic("numbers", schema={"n": "long"})
    acknowledged, is_busy = [], threading.Event()

    def insert_until_closed(first: int) -> None:
        for n in range(first, first + 100_000):
            try:
                database.insert("numbers", [{"n": n}] * (1 + n % 2))
            except ClosedError, InsertError, ShardingError:
                return
            acknowledged.append(n)
            if len(acknowledged) > 20:
                is_busy.set()

    with ThreadPoolExecutor(4) as threads:
        writers = [threads.submit(insert_until_closed, number * 100_000) for number in range(4)]
        try:
            assert is_busy.wait(30)
        finally:
            database.close()
        for writer in writers:
            writer.result(30)
    with timesplit.open(tmp_path / "data") as database:
        assert set(database.events("numbers")["n"].to_pylist()) >= set(acknowledged)
