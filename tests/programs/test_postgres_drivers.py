"""pgjdbc and pgx work with a node that has users and ACLs, and so do the statements of Grafana's PostgreSQL source.

Grafana itself is not run. pgx is its driver, and the statements have the forms that it generates.
"""

import json
import os
from pathlib import Path

import pytest

from .postgres_node import run
from .streaming_jobs import compile_job

pytestmark = [pytest.mark.evidence, pytest.mark.timeout(900)]

MODES = ("cache statement", "cache describe", "describe exec", "exec", "simple protocol")
SEARCH_PATH = "string_to_array(current_setting('search_path'), ',')"
IS_VISIBLE = (
    "quote_ident(table_schema) IN (SELECT CASE WHEN trim(path[n]) = '\"$user\"' THEN user ELSE trim(path[n]) END"
    f" FROM generate_series(array_lower({SEARCH_PATH}, 1), array_upper({SEARCH_PATH}, 1)) AS n, {SEARCH_PATH} path)"
)
PANEL = (
    'SELECT {} AS "time", avg(price) FROM trades'
    " WHERE _ts BETWEEN '2023-11-14T22:00:00.5Z' AND '2023-11-15T02:00:00Z' AND symbol IN ('ACME','none')"
    " GROUP BY 1 ORDER BY 1"
)
WINDOWS = {
    "floor(extract(epoch from _ts)/60)*60": (60_000, [["1700003580", "1.5"], ["1700010780", "3.5"]]),
    "floor(extract(epoch from _ts)/0.5)*0.5": (500, [["1700003600", "1.5"], ["1700010800", "3.5"]]),
    "floor(extract(epoch from _ts)/2.592e+06)*2.592e+06": (2_592_000_000, [["1697760000", "2.5"]]),
    "time_bucket('0.100s',_ts)": (100, [["2023-11-14 23:13:20+00", "1.5"], ["2023-11-15 01:13:20+00", "3.5"]]),
}


@pytest.fixture(scope="module")
def run_pgx(postgres_address, tmp_path_factory):
    program = tmp_path_factory.mktemp("pgx") / "pgx"
    offline = {**os.environ, "GOTOOLCHAIN": "local", "GOPROXY": "off"}
    run("go", "build", "-buildvcs=false", "-o", program, cwd=Path(__file__).with_name("pgx"), env=offline)
    url = f"postgres://alice:rabbit@{postgres_address}/timesplit"
    return lambda *statements: json.loads(run(program, url, *statements))


def test_pgjdbc_reads_metadata_binds_parameters_and_uses_portals(postgres_address, tmp_path):
    url = f"jdbc:postgresql://{postgres_address}/timesplit?user=alice&password=rabbit"
    report = run(*compile_job("pgjdbc", tmp_path, "PgjdbcChecks"), url)
    assert report.endswith(" checks, 0 failed\n"), report


def test_pgx_gets_the_same_values_in_each_of_its_modes(run_pgx):
    found, big = run_pgx(), (1 << 53) + 1
    assert [found.pop(name)[:5] for name in ("write", "unreadable")] == ["25006", "42501"]
    assert found == {
        "ping": True,
        **{
            f"values, {one}": [["2023-11-15T07:13:20Z", "ACME", big, 9.5, False, "azk=", [big, 2], None]]
            for one in MODES
        },
        **{f"lists, {one}": [[1], [3]] for one in MODES},
        "batch": [[[2]], [[3]]],
        "commit": True,
    }


def test_the_table_picker_of_grafana_finds_the_readable_topics_and_their_columns(run_pgx):
    columns = "SELECT quote_ident(column_name), data_type FROM information_schema.columns WHERE column_name = 'order'"
    name = "parse_ident('\"web_clicks.v1\"')"
    expected = {
        "SELECT current_setting('server_version_num')::int/100": [["1400"]],
        "SELECT extversion FROM pg_extension WHERE extname = 'timescaledb'": [],
        f"SELECT CASE WHEN {IS_VISIBLE} THEN quote_ident(table_name) END FROM information_schema.tables"
        " WHERE table_schema NOT IN ('information_schema', 'pg_catalog')"
        f" ORDER BY CASE WHEN {IS_VISIBLE} THEN 0 ELSE 1 END, 1": [['"web_clicks.v1"'], ["trades"]],
        f"{columns} AND CASE WHEN array_length({name}, 1) = 1 THEN table_name = ({name})[1] AND {IS_VISIBLE} END": [
            ['"order"', "bigint"]
        ],
    }
    assert run_pgx(*expected) == expected


@pytest.mark.parametrize("window", WINDOWS)
def test_the_time_macros_of_grafana_are_pushed_down(run_pgx, window):
    (width_ms, rows), panel = WINDOWS[window], PANEL.format(window)
    found = run_pgx(panel, f"EXPLAIN {panel}")
    assert found[panel] == rows
    assert f"windows of {width_ms} ms" in str(found[f"EXPLAIN {panel}"])
