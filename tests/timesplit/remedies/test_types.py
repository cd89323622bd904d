"""A type that Timesplit has chosen widens by itself, and one command ends the errors of the others."""

import urllib.request

import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from tests.support.polling import wait_until
from tests.support.sql_clients import run_command

from .user import T0

pytestmark = [pytest.mark.clients, pytest.mark.filterwarnings("ignore::timesplit.errors.DataWarning")]

BIG = 2**53 + 1
MINUTE_MS = 60_000
WHOLE = [{"price": 10}, {"price": 20}]


def get_type(user, topic):
    return user.node.get_json(f"/api/v1/topics/{topic}")["columns"]["price"]


def propose_by_command(user, topic, _):
    user.fill(topic, WHOLE)
    run_command(user.node, "topics", "propose", topic, "--apply")


def run_proposed_command(user, topic, _):
    user.fill(topic, WHOLE)
    user.follow(f": {user.database.propose(topic).command}")


def propose_in_python(user, topic, _):
    user.fill(topic, WHOLE)
    user.database.propose(topic, apply=True)


def create_from_frame(user, topic, _):
    user.fill(topic, WHOLE, schema=pd.DataFrame(WHOLE))


def alter_from_frame(user, topic, _):
    user.fill(topic, WHOLE, schema={"other": "long"})
    user.database.alter_topic(topic, schema=pd.DataFrame(WHOLE))


def load_file(user, topic, folder):
    (folder / "whole.csv").write_text("at,price\n2026-01-05T09:30:00Z,10\n2026-01-05T09:30:00Z,20\n")
    run_command(user.node, "load", topic, str(folder / "whole.csv"), "--create")


def write_csv(folder, price):
    (folder / "later.csv").write_text(f"at,price\n2026-01-05T09:31:00Z,1\n2026-01-05T09:31:00Z,{price}\n")
    return folder / "later.csv"


@pytest.mark.parametrize(
    "choose",
    [propose_by_command, run_proposed_command, propose_in_python, create_from_frame, alter_from_frame, load_file],
)
def test_a_long_that_timesplit_has_chosen_widens(user, tmp_path, choose):
    topic = choose.__name__
    choose(user, topic, tmp_path)
    assert get_type(user, topic) == "long"
    user.insert(topic, [{"price": 9.5}], at_ms=T0 + 10)
    assert user.query(f"SELECT sum(price) FROM {topic}") == [(39.5,)]


def test_the_check_of_a_topic_widens_a_chosen_long_instead_of_advising_that(user):
    propose_in_python(user, "checked", None)
    user.insert("checked", [{"price": 9.5}], at_ms=T0 + 10)
    assert user.node.get_json("/api/v1/topics/checked/unread")["warnings"] == []
    assert get_type(user, "checked") == "double"


@pytest.mark.parametrize("topic", ["exported_guess", "exported_long"])
def test_an_export_fails_instead_of_having_null_for_a_fraction(user, tmp_path, topic):
    user.fill(topic, WHOLE, schema=pd.DataFrame(WHOLE) if topic == "exported_guess" else {"price": "long"})
    words = "export", "iceberg", topic, "--data", str(user.node.data), "--catalog", str(tmp_path)
    user.database.seal(topic)
    run_command(user.node, *words)
    user.insert(topic, [{"price": 9.5}], at_ms=T0 + 60 * MINUTE_MS)
    user.database.seal(topic)
    # If the node has already rewritten the runs of the guess, the type of the table's column is the obstacle.
    with pytest.raises(RuntimeError, match=r"wider type|has type double"):
        run_command(user.node, *words)


def test_later_files_may_have_fractions_but_no_text(user, tmp_path):
    load_file(user, "later_files", tmp_path)
    with pytest.raises(RuntimeError, match="many"):
        run_command(user.node, "load", "later_files", str(write_csv(tmp_path, "many")))
    run_command(user.node, "load", "later_files", str(write_csv(tmp_path, 0.5)))
    table = pa.table({"at": pa.array([T0 + MINUTE_MS], pa.timestamp("ms")), "price": [0.25]})
    pq.write_table(table, tmp_path / "later.parquet")
    run_command(user.node, "load", "later_files", str(tmp_path / "later.parquet"))
    assert get_type(user, "later_files") == "long"
    assert user.query("SELECT sum(price) FROM later_files") == [(31.75,)]


def test_a_later_upload_may_have_fractions(user, tmp_path):
    load_file(user, "later_upload", tmp_path)
    request = user.node.make_request("POST", "/api/v1/topics/later_upload/records")
    request.data = write_csv(tmp_path, 0.5).read_bytes()
    request.add_header("Content-Type", "text/csv")
    urllib.request.urlopen(request).close()
    assert user.query("SELECT sum(price) FROM later_upload") == [(31.5,)]


def test_a_frame_finds_its_topic_before_and_after_a_widening(user):
    fractions = pd.DataFrame({"price": [0.5]})
    create_from_frame(user, "frames", None)
    user.database.create_topic("frames", schema=fractions, exist_ok=True)
    user.database.insert("frames", fractions)
    assert user.query("SELECT sum(price) FROM frames") == [(30.5,)]
    user.database.create_topic("frames", schema=pd.DataFrame(WHOLE), exist_ok=True)


def test_narrow_type_in_a_declared_long_ends_with_one_command_that_its_views_follow(user):
    user.fill("declared_long", [*WHOLE, {"price": 9.5}], schema={"price": "long"})
    user.insert("declared_long", [{"price": 1}], at_ms=T0 + 2 * MINUTE_MS)
    user.postgres.execute(
        "CREATE MATERIALIZED VIEW declared_sums AS"
        " SELECT date_trunc('minute', _ts) AS began, sum(price) AS total FROM declared_long GROUP BY 1"
    )
    state = "SELECT error FROM information_schema.materialized_views WHERE name = 'declared_sums'"
    wait_until(lambda: "price=double" in (user.query(state)[0][0] or ""))
    user.follow(user.provoke("narrow_type", "SELECT sum(price) FROM declared_long"))
    assert user.query("SELECT sum(price) FROM declared_long") == [(40.5,)]
    wait_until(lambda: user.query("SELECT total FROM declared_sums") == [(39.5,)])


def test_an_indexed_guess_widens(user):
    user.fill("indexed_guess", [*WHOLE, {"price": 9.5}], schema=pd.DataFrame(WHOLE), indexes="price")
    assert user.query("SELECT sum(price) FROM indexed_guess") == [(39.5,)]


def test_lost_digits_concerns_only_its_range_and_ends_with_the_command(user):
    user.fill("rounded_guess", [{"price": 0.5}], schema=pd.DataFrame(WHOLE))
    assert user.query("SELECT max(price) FROM rounded_guess") == [(0.5,)]
    user.insert("rounded_guess", [{"price": BIG}], at_ms=T0 + MINUTE_MS)
    assert user.query("SELECT max(price) FROM rounded_guess WHERE _ts < '2026-01-05T09:31:00Z'") == [(0.5,)]
    user.follow(user.provoke("lost_digits", "SELECT max(price) FROM rounded_guess"))
    assert user.query("SELECT max(price::NUMERIC(20, 1)) FROM rounded_guess") == [(BIG,)]


def test_lost_digits_of_a_time_concerns_only_its_range_and_only_the_guess_of_a_view(user):
    coarse, fine = {"seen": "2026-01-05T09:30:00Z"}, {"seen": "2026-01-05T09:30:00.000123Z"}
    for topic in ("proposed_time", "viewed_time"):
        user.fill(topic, [coarse])
    user.database.propose("proposed_time", apply=True)
    user.postgres.execute("CREATE MATERIALIZED VIEW seen_times AS SELECT _ts, seen FROM viewed_time")
    for topic in ("proposed_time", "viewed_time"):
        user.insert(topic, [fine], at_ms=T0 + MINUTE_MS)
    assert user.query("SELECT count(seen) FROM proposed_time") == [(2,)]
    assert user.query("SELECT count(seen) FROM viewed_time WHERE _ts < '2026-01-05T09:31:00Z'") == [(1,)]
    user.follow(user.provoke("lost_digits", "SELECT max(seen) FROM viewed_time"))
    assert user.query("SELECT max(seen) FROM viewed_time")[0][0].microsecond == 123
