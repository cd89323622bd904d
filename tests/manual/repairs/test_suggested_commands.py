"""Every command that a message suggests is run, and the node accepts InfluxDB writes after each.

The commands that depend on a topic's records are taken from its warnings in `tests/timesplit/test_warning_fixes.py`.
"""

import shlex
import urllib.request

from tests.manual.repairs.site import Site, run
from tests.support.markdown import ROOT
from tests.support.suggested_commands import find_suggestions, to_form

# These run in order on a node with a bucket. Those that begin with `cloud` run on the node to which it syncs.
ONLINE = """
    topics propose metrics --apply
    topics describe metrics
    topics alter metrics --attribute 'used=double'
    topics alter metrics --indexes host
    topics alter metrics --config value.format=line
    topics alter metrics --config event.time.format=ns
    topics alter metrics --config lateness.ms=60000
    topics alter metrics --config idle.ms=60000 --config idle.advance.ms=60000
    topics alter metrics --config view.enabled=true
    topics alter metrics --config schema.ids.headers=true
    topics alter metrics --config schema.ids.skipped=7
    topics alter metrics --config retention.ms=604800000 --config history.retention.ms=-1
    topics copy metrics metrics-timed --time time
    events metrics-timed --where _late=true
    query 'SELECT count(*) FROM metrics'
    topics create lines --config value.format=line
    load trades {folder}/trades.csv --create
    splits trades --seal --watermark now
    splits trades --rewrite
    splits trades --json
    watermark trades
    export iceberg trades --data {folder}/edge/node1 --catalog {folder}/iceberg
    erase trades --key nobody --no-wait
    delete trades --from 2026-01-06 --to 2026-01-07 --key nobody --yes
    backup {folder}/backup metrics --access
    backup {folder}/backup --list
    backup {folder}/backup --verify
    restore {folder}/backup metrics --as restored
    topics delete restored
    cluster
    cluster disk
    cluster plan
    cluster grow --replication-factor 1
    cluster balance on
    cluster unpin
    cluster drain 1 --cancel
    remote
    remote check
    quotas
    topics create _schemas --config cleanup.policy=compact
    topics alter _schemas --config schema.registry.managed=true
    topics alter _schemas --config schema.registry.managed=false
    schemas adopt
    cloud topics create metrics --config value.format=line
    cloud sources metrics --add plant --owner ANONYMOUS
    sync add metrics http://{cloud} --source plant --where 'used>0'
    sync wait metrics
    sync status metrics
    sync pause metrics
    sync skip metrics --partition 0 --to-offset {end_offset}
    sync resume metrics
    sync remove metrics --discard-unsent
    cloud sources metrics --retire plant
    cloud acls add --allow ANONYMOUS --operation All --cluster --force
    cloud users add ann --new-password-file {folder}/password
    cloud acls add --allow ann --operation Write --topic metrics
"""
OFFLINE = """
    check {folder}/edge/node1
    cluster init {folder}/tls --nodes 3 --hosts a,b,c
    cluster certificate {folder}/tls 2
"""
# These need a failure, a cluster or an app. Each file has a test that runs the command.
ELSEWHERE = {
    "acls add --allow --operation --cluster --topic --group --user": "timesplit/backups/test_protection.py",
    "backup --forget": "timesplit/backups/test_forget.py",
    "cep backfill --since --until --include-late --to": "cep/runtime/test_backfill.py",
    "cep verify": "cep/runtime/test_verify.py",
    "topics alter --config idle.advance.ms": "cep/runtime/test_late_events.py",
    "cluster drain --wait": "manual/repairs/test_cluster.py",
    "cluster unregister": "manual/repairs/test_cluster.py",
    "groups delete": "timesplit/mirrors/test_groups.py",
    "groups reset": "timesplit/mirrors/test_groups.py",
    "mirror promote --force --topics": "timesplit/mirrors/test_mirror.py",
    "mirror run": "timesplit/mirrors/test_mirror.py",
    "recover --accept-data-loss": "manual/repairs/test_single_node.py",
    "recover --from-bucket --remote-url --cluster-id": "timesplit/offline/test_recover_bucket.py",
    "remote adopt --delete-unknown": "manual/repairs/test_single_node.py",
    "serve --workers": "support/server_workers.py",
    "standby promote --http URL --force": "timesplit/standbys/test_switch.py",
    "standby run --http URL --rejoin": "timesplit/standbys/test_roles.py",
    "standby status": "timesplit/standbys/test_roles.py",
    "standby switch --http URL --cancel": "timesplit/standbys/test_switch.py",
}


def list_lines(script):
    return [line.strip() for line in script.strip().splitlines()]


def test_every_suggested_command_has_a_test():
    lines = [*list_lines(ONLINE), *list_lines(OFFLINE), *ELSEWHERE]
    tested = [to_form(shlex.split(line.removeprefix("cloud "))).split() for line in lines]
    suggested = find_suggestions()
    assert "sync skip --partition --to-offset" in suggested
    assert {
        form: path
        for form, path in suggested.items()
        if not any(one[0] == form.split()[0] and {*form.split()} - {"{}"} <= {*one} for one in tested)
    } == {}
    for line, path in ELSEWHERE.items():
        assert f'"{line.split()[-1]}"' in (ROOT / "tests" / path).read_text(), line


def test_the_suggested_commands_succeed_and_stop_no_writes(tmp_path, moto_bucket):
    def write():
        url = f"http://{edge.running[0].http}/write?db=metrics&precision=s"
        with urllib.request.urlopen(url, b"disk,host=a used=1.5", timeout=60) as response:
            assert response.status == 204

    def split(line, **values):
        return shlex.split(line.removeprefix("cloud ").format(folder=tmp_path, **values))

    (tmp_path / "trades.csv").write_text("time,price\n2026-01-05T09:30:00Z,1.5\n")
    (tmp_path / "password").write_text("a long password\n")
    for name in ("edge", "cloud"):
        (tmp_path / name).mkdir()
    with Site(tmp_path / "edge", 1, moto_bucket.node_environment()) as edge, Site(tmp_path / "cloud", 1) as cloud:
        edge.start()
        cloud.start()
        write()
        for count, line in enumerate(list_lines(ONLINE), 1):
            site = cloud if line.startswith("cloud ") else edge
            site.run(*split(line, cloud=cloud.running[0].http, end_offset=count))
            write()
        edge.stop()
    for line in list_lines(OFFLINE):
        run(*split(line))
