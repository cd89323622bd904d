import duckdb
import pytest

from query.sql.syntax.error_hints import find_error_hint

COLUMNS = r"'a'::BLOB AS _key, '\xFF'::BLOB AS _value, [{'key': 'a', 'value': 'b'::BLOB}] AS _headers"


def find_hint(clause: str, *parameters: object) -> str | None:
    with duckdb.connect() as connection, pytest.raises(duckdb.Error) as raised:
        connection.execute(f"FROM (SELECT now() AS _ts, {COLUMNS}) t {clause}", parameters).fetchall()
    return find_error_hint(str(raised.value))


@pytest.mark.parametrize(
    ("statement", "advice"),
    [
        (["SELECT _key UNION ALL SELECT '東京'"], "_key::VARCHAR"),
        (["WHERE length(_key) = 1"], "_key::VARCHAR"),
        (["WHERE _ts > 1792800000000"], "epoch_ms"),
        (["WHERE _ts = 1792800000000"], "epoch_ms"),
        (["WHERE ? < _ts", 1792800000000], "epoch_ms"),
        (["WHERE _ts BETWEEN 1 AND 2"], "epoch_ms"),
        (["SELECT date_trunc('day', epoch_ms(_ts))"], "to_timestamp(t)"),
        (["SELECT extract(year FROM epoch(_ts))"], "to_timestamp(t)"),
        (["WHERE epoch_ms(_ts) > '2026-01-05'"], "to_timestamp(t)"),
        (["SELECT to_timestamp(_ts / 1000)"], "already a timestamp"),
        (["SELECT to_timestamp(_ts)"], "already a timestamp"),
        (["WHERE decode(_key) = 10001"], "TRY_CAST"),
        (["WHERE _key.id = 7"], "from _key.NAME"),
        (["WHERE t._VALUE.id = 7"], "its name as a column"),
        (["WHERE decode(_value) LIKE '%a%'"], "its name as a column"),
        (["WHERE _headers.trace = 'a'"], "_headers->>'NAME'"),
        (["SELECT sum(decode(_key))"], "::DOUBLE"),
        (["SELECT 2 * decode(_key)"], "::DOUBLE"),
        (["SELECT round(decode(_key), 2)"], "::DOUBLE"),
        (["SELECT unnest(decode(_key))"], "::JSON::VARCHAR[]"),
        (["SELECT decode(_key)->>'a'"], "TRY_CAST"),
        (["LIMIT -5"], "ORDER BY _ts DESC"),
        (["WHERE _ts IN '2026-10-24'"], "_ts >= "),
    ],
)
def test_a_common_mistake_gets_the_form_that_works(statement, advice) -> None:
    assert advice in find_hint(*statement)


@pytest.mark.parametrize("clause", ["WHERE sqrt(_key) > 1", "WHERE lower(_ts) = 'a'", "WHERE _ts > true"])
def test_other_type_errors_get_no_hint(clause) -> None:
    assert find_hint(clause) is None
