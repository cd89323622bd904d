"""A RANGE frame of days splits its SELECT in a zone with changes of clocks, which must change nothing else."""

import psycopg
import pytest

from .servers import open_node

SIZES = ("2 days", "48 hours")
STATEMENTS = [
    "SELECT CASE WHEN n <> 0 THEN count(*) OVER ({frame}) + 10 / n END FROM t ORDER BY id",
    "SELECT if(n <> 0, count(*) OVER ({frame}) + 10 / n, 0) FROM t ORDER BY id",
    "SELECT coalesce(max(id) OVER ({frame}), tag::bigint) FROM t ORDER BY id",
    "SELECT id FROM t ORDER BY CASE WHEN n <> 0 THEN count(*) OVER ({frame}) + 10 / n END, id",
    """SELECT n, CASE WHEN grouping(n) = 0 AND n <> 0 THEN count(*) OVER ({frame}) + 10 / n + 10 / sum(n) END
    FROM t GROUP BY _ts, ROLLUP (n) ORDER BY 1, 2""",
    "SELECT n + 1, CASE WHEN n + 1 > 0 THEN count(*) OVER ({frame}) + (n + 1) END FROM t GROUP BY 1, _ts ORDER BY 1, 2",
    "SELECT tag, sum(n), count(*) OVER (ORDER BY max(_ts) {range}) FROM t GROUP BY ALL ORDER BY 1",
    "SELECT struct_pack(id, c := count(*) OVER ({frame})) FROM t ORDER BY id",
]
UNSPLIT_STATEMENTS = [
    "SELECT count(*) OVER ({frame}) IN (SELECT id FROM t u WHERE u.id < t.id) FROM t ORDER BY id",
    "SELECT max(COLUMNS('id|n')) OVER ({frame}) FROM (SELECT id, n, _ts FROM t) ORDER BY _ts",
    "SELECT count(*) OVER ({frame}), abs(COLUMNS('id|n')) FROM (SELECT id, n, _ts FROM t) ORDER BY _ts",
]


@pytest.fixture(scope="module")
def node():
    with open_node() as connection:
        connection.execute("SET TIME ZONE 'Europe/Berlin'")
        yield connection


@pytest.mark.parametrize("statement", STATEMENTS)
def test_a_frame_of_days_gives_the_result_of_a_frame_of_hours_with_the_same_rows(node, statement):
    ranges = [f"RANGE interval '{offset}' PRECEDING" for offset in SIZES]
    by_days, by_hours = (statement.format(frame=f"ORDER BY _ts {one}", range=one) for one in ranges)
    assert node.execute(by_days).fetchall() == node.execute(by_hours).fetchall()


@pytest.mark.parametrize("statement", UNSPLIT_STATEMENTS)
def test_a_frame_of_days_that_cannot_be_split_fails_unless_the_session_accepts_it(node, statement):
    by_days, by_hours = (statement.format(frame=f"ORDER BY _ts RANGE interval '{size}' PRECEDING") for size in SIZES)
    with pytest.raises(psycopg.DataError, match="RANGE frame"):
        node.execute(by_days)
    node.execute("SET timesplit.strict = off")
    try:
        assert node.execute(by_days).fetchall() == node.execute(by_hours).fetchall()
    finally:
        node.execute("RESET timesplit.strict")


def test_a_frame_in_a_subquery_of_its_own_is_not_reported(node):
    window = "count(*) OVER (ORDER BY _ts RANGE interval '1 day' PRECEDING)"
    notices = []
    node.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    node.execute(f"SELECT c, abs(COLUMNS('id')) FROM (SELECT id, {window} AS c FROM t)")
    assert notices == []
