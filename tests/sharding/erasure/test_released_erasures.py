"""During a rolling upgrade, nodes of the last release and of this one exchange erasures and ledgers."""

import os
import subprocess
import sys

import msgspec

from sharding.streams.as_of import hash_removals
from store.records.erasure_ledger import ErasureLedger, LedgerEntry
from store.records.erasures import Erasure
from tests.support.last_release import export_last_release

RELEASED_PROGRAM = """
import sys
import msgspec
from sharding.streams.as_of import hash_removals
from store.records.erasure_ledger import ErasureLedger
from store.records.erasures import Erasure

erasure, ledger = msgspec.msgpack.decode(sys.stdin.buffer.read(), type=tuple[Erasure, ErasureLedger])
sys.stdout.buffer.write(msgspec.msgpack.encode((erasure, ledger, hash_removals([3], [erasure], 2))))
"""


def test_the_last_release_reads_the_erasure_of_a_key_and_gives_as_of_tokens_the_same_checksum():
    erasure = Erasure.of(b"key", bytes(range(16)), 7)
    ledger = ErasureLedger.of([LedgerEntry.of(erasure, 1_000, [7, 9])])
    source = export_last_release()
    output = subprocess.check_output(
        [sys.executable, "-c", RELEASED_PROGRAM],
        input=msgspec.msgpack.encode((erasure, ledger)),
        cwd=source,
        env={**os.environ, "PYTHONPATH": str(source), "TIMESPLIT_PURE": "1"},
    )
    returned = msgspec.msgpack.decode(output, type=tuple[Erasure, ErasureLedger, int])
    assert returned == (erasure, ledger, hash_removals([3], [erasure], 2))
