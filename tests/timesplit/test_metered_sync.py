"""`sync_metered` between processes."""

import timesplit
from gateway.http.settings import HttpSettings
from sharding.shards.source_holds import RETRY_MS
from sharding.sync.heartbeat_combiner import ROUND_S
from tests.support.polling import wait_until
from tests.support.sync_processes import PASSWORD, SOURCE, TOPIC, USER, start_cloud
from tests.support.tcp_relay import TcpRelay
from timesplit.assembly.uplink.https_client import METERED_IDLE_S
from timesplit.observability.source_metrics import OVERDUE_MS

METERED = timesplit.Settings(sync_metered=True)
# With the headers of TCP and IP and an hourly handshake, this keeps a month below 50 MB.
ROUND_BYTES_MAX = 500


def test_the_connection_and_the_hold_outlast_a_round_and_the_edge_is_not_overdue():
    assert ROUND_S < METERED_IDLE_S < HttpSettings().keep_alive_s
    assert 1_000 * ROUND_S < RETRY_MS < OVERDUE_MS / 2


def test_a_heartbeat_for_all_partitions_is_small_with_tls_and_a_login(tmp_path, monkeypatch):
    def is_small():
        before = relay.requests.size_bytes + relay.responses.size_bytes
        sync.wait(30)
        return 0 < relay.requests.size_bytes + relay.responses.size_bytes - before <= ROUND_BYTES_MAX

    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with (
        start_cloud(tmp_path, {}) as cloud,
        TcpRelay(cloud.addresses) as relay,
        timesplit.open(tmp_path / "edge", settings=METERED) as database,
    ):
        database.create_topic(TOPIC, partitions=4)
        login = {"user": USER, "password": PASSWORD, "ca_file": cloud.authority.ca}
        sync = database.sync(f"https://{relay.address}", topics=TOPIC, source=SOURCE, **login)
        wait_until(is_small, what="only the roster's digest is sent")
