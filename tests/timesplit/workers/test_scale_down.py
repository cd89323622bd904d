"""The documented procedure for reducing the number of workers."""

from contextlib import ExitStack

import pytest

import timesplit
from tests.support.server_workers import SupervisorProcess
from tests.support.tiers import sampled
from tests.timesplit.backups.test_backup import run_ok
from tests.timesplit.workers.test_supervisor import consumed, make, produce
from timesplit.errors import DataDirectoryError

pytestmark = pytest.mark.clients

SHORT_DELAYS = {"TIMESPLIT_BALANCE_DELAY_MS": "1000", "TIMESPLIT_BALANCE_MS": "500"}


@pytest.mark.parametrize("worker_count", sampled([2, 3], quick_count=1))
def test_workers_are_removed_one_at_a_time_until_one_is_left(tmp_path, worker_count):
    data, saved = tmp_path / "data", str(tmp_path / "saved")
    with ExitStack() as ends:
        machines = {count: SupervisorProcess(data, count) for count in range(1, worker_count + 1)}
        first, last = machines[worker_count], machines[1]
        for machine in machines.values():
            machine.peer = first.peer
            machine.environment |= SHORT_DELAYS
            ends.callback(machine.stop)

        first.start()
        make(first, "t")
        produce(first, "t", 20)
        run_ok(first, "backup", saved)
        for count in range(worker_count, 1, -1):
            run_ok(machines[count], "cluster", "drain", str(count), "--timeout", "100s")
            machines[count].stop()
            with pytest.raises(DataDirectoryError, match=f"serve --workers {count}"):
                timesplit.open(data)
            (data / "workers" / str(count)).rename(tmp_path / f"removed{count}")
            if count == 2:
                with pytest.raises(DataDirectoryError, match="other nodes have joined"):
                    timesplit.open(data)
            machines[count - 1].start()
            run_ok(machines[count - 1], "cluster", "unregister", str(count))

        assert [node["node_id"] for node in last.get_json("/api/v1/cluster")["nodes"]] == [1]
        run_ok(last, "restore", saved, "t", "--as", "copy")
        assert consumed(last, "t", 20) == consumed(last, "copy", 20) == list(range(20))
