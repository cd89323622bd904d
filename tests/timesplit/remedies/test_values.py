"""The errors about the values of declared attributes concern the queried range, and their remedies end them."""

import re

import pytest

from tests.support.sql_clients import REJECTIONS, connect_clients
from timesplit import Record
from timesplit.errors import UnreliableResultError

from .user import T0

pytestmark = [pytest.mark.clients, pytest.mark.filterwarnings("ignore::timesplit.errors.DataWarning")]

LATER_MS = T0 + 1_000
EARLIER = f"WHERE _ts < epoch_ms({LATER_MS})"
ENVELOPE = {"schema": {"type": "struct", "fields": [{"field": "n", "type": "int64"}]}, "payload": {"n": 2}}
MATCH = "SELECT * FROM casts MATCH_RECOGNIZE (ORDER BY _ts MEASURES count(*) AS c PATTERN (A) DEFINE A AS {})"


def fill(user, topic, schema, earlier, later, **options):
    """Write 20 intact records, and a second later 20 faulty ones."""
    user.fill(topic, [earlier] * 20, schema=schema, partitions=2, **options)
    user.insert(topic, [later] * 20, at_ms=LATER_MS)


def find_call(function, message):
    return re.search(rf'{function}\("[^)]+\)', message)[0]


def query_strictly(user, statement):
    return [tuple(row.values()) for row in user.database.sql(statement, strict=True).to_pylist()]


@pytest.fixture(scope="module")
def casts(user):
    user.database.create_topic("casts", schema={"n": "long", "m": "long", "twice": "double = n * 2"})
    values = [{"n": 1, "m": 1}, {"n": "many", "m": 1}] * 20
    user.database.insert("casts", [Record(value=value, key=str(at)) for at, value in enumerate(values)])


def test_mistyped_value_is_accepted_by_the_cast_in_the_message(user):
    fill(user, "worded", {"end": "long"}, {"end": 1}, {"end": "many"})
    cast = find_call("TRY_CAST", user.provoke("mistyped_value", 'SELECT sum("end") FROM worded'))
    assert user.query(f"SELECT sum({cast}) FROM worded") == [(20,)]
    assert user.query(f'SELECT sum("end") FROM worded {EARLIER}') == [(20,)]
    assert user.query("SELECT count(*) FROM worded") == [(40,)]
    user.provoke("mistyped_value", "SELECT * FROM worded")


def test_the_cast_in_the_message_keeps_the_fractions_of_a_long_that_widens_later(user):
    fill(user, "widens", {"n": "long"}, {"n": 1}, {"n": "many"}, configs={"schema.guessed": '["n"]'})
    cast = find_call("TRY_CAST", user.provoke("mistyped_value", "SELECT sum(n) FROM widens"))
    user.insert("widens", [{"n": 0.25}])
    assert user.query(f"SELECT sum({cast}) FROM widens") == [(20.25,)]


def test_mistyped_value_in_aggregate_names_remedies_that_work_there(user):
    fill(user, "summed", {"n": "long"}, {"n": 1}, {"n": "many"})
    with pytest.raises(UnreliableResultError, match=r"(?s)query with SQL.*strict=False"):
        user.database.aggregate("summed", "sum(n)")
    assert user.database.aggregate("summed", "sum(n)", strict=False)["sum(n)"].to_pylist() == [20]


@pytest.mark.usefixtures("casts")
@pytest.mark.parametrize(
    ("statement", "is_accepted"),
    [
        ("SELECT sum(TRY_CAST(n AS BIGINT)) FROM casts", True),
        ("SELECT TRY_CAST(c.n AS DOUBLE) + m FROM casts c WHERE TRY_CAST(n AS INT) > 0", True),
        ("SELECT max(TRY_CAST(n AS BIGINT)) FROM (SELECT * FROM casts)", True),
        ("SELECT * EXCLUDE (n, twice), TRY_CAST(n AS BIGINT) AS n FROM casts ORDER BY n", True),
        ("SELECT sum(TRY_CAST(twice AS BIGINT)) FROM casts", True),
        ("SELECT sum(TRY_CAST(n AS BIGINT)) FROM casts.__latest", True),
        ("WITH c AS (SELECT TRY_CAST(n AS BIGINT) AS n FROM casts) SELECT sum(n) FROM c", True),
        ("SELECT sum(n) FROM (SELECT * REPLACE (TRY_CAST(n AS BIGINT) AS n) FROM casts)", True),
        ("SELECT * EXCLUDE (twice) REPLACE (TRY_CAST(n AS BIGINT) AS n) FROM casts", True),
        (MATCH.format("TRY_CAST(n AS BIGINT) > 0"), True),
        (MATCH.format("TRY_CAST(A.n AS DOUBLE) > coalesce(TRY_CAST(prev(n) AS DOUBLE), 0)"), True),
        (MATCH.format("TRY_CAST(n AS BIGINT) > prev(n)"), False),
        (MATCH.format("TRY_CAST(n AS BIGINT) > 0") + " WHERE c < (SELECT sum(n) FROM casts)", False),
        ("SELECT sum(n) FROM (SELECT TRY_CAST(n AS BIGINT) AS n FROM casts UNION ALL SELECT n FROM casts)", False),
        ("SELECT sum(n) FROM (SELECT *, TRY_CAST(n AS BIGINT) AS n FROM casts)", False),
        ("SELECT sum(n) FROM (SELECT TRY_CAST(n + 1 AS BIGINT) AS n FROM casts)", False),
        ("SELECT sum(CAST(n AS BIGINT)) FROM casts", False),
        ("SELECT sum(TRY_CAST(n AS BIGINT)) FROM casts WHERE n > 0", False),
        ("SELECT sum(TRY_CAST(n AS BIGINT)), sum(twice) FROM casts", False),
        ("SELECT *, TRY_CAST(n AS BIGINT) FROM casts", False),
        ("SELECT TRY_CAST(n AS BIGINT) FROM casts UNION SELECT n FROM casts", False),
    ],
)
def test_a_cast_accepts_faults_only_if_it_covers_every_use(user, statement, is_accepted):
    for _ in range(2):  # The second run may use a cached plan.
        if is_accepted:
            assert query_strictly(user, statement)
        else:
            user.provoke("mistyped_value", statement)


def test_narrow_type_is_corrected_for_all_history_and_not_hidden_by_a_cast(user):
    user.fill("narrow", [{"n": 1}] * 20, schema={"n": "long"})
    user.insert("narrow", [{"n": 2.5}], at_ms=LATER_MS)
    user.database.seal("narrow")
    assert user.query(f"SELECT sum(n) FROM narrow {EARLIER}") == [(20,)]
    user.provoke("narrow_type", "SELECT sum(TRY_CAST(n AS DOUBLE)) FROM narrow")
    user.follow(user.provoke("narrow_type", "SELECT sum(n) FROM narrow"))
    assert query_strictly(user, "SELECT sum(n) FROM narrow") == [(22.5,)]


def test_unreadable_value_is_accepted_by_a_cast(user):
    fill(user, "broken", {"n": "long"}, {"n": 1}, b"{broken")
    assert "TRY_CAST" in user.provoke("unreadable_value", "SELECT sum(n) FROM broken")
    assert query_strictly(user, "SELECT sum(TRY_CAST(n AS BIGINT)) FROM broken") == [(20,)]


def test_multiline_value_is_accepted_by_a_cast(user):
    fill(user, "lines", {"n": "long"}, b"m n=1i", b"m n=2i\nm n=4i", configs={"value.format": "line"})
    assert "TRY_CAST" in user.provoke("multiline_value", "SELECT sum(n) FROM lines")
    assert query_strictly(user, "SELECT sum(TRY_CAST(n AS BIGINT)) FROM lines") == [(60,)]


def test_mistyped_parent_is_accepted_by_the_cast_in_the_message(user):
    fill(user, "parents", {"a.n": "long from a.n"}, {"a": {"n": 1}}, {"a": "unknown"})
    cast = find_call("TRY_CAST", user.provoke("mistyped_parent", "SELECT sum(a.n) FROM parents"))
    for accepted in (cast, "TRY_CAST(a.n AS BIGINT)"):
        assert query_strictly(user, f"SELECT sum({accepted}) FROM parents") == [(20,)]


def test_switched_envelope_is_read_with_both_paths(user):
    fill(user, "wrapped", {"n": "long"}, {"n": 1}, ENVELOPE)
    both = "SELECT sum(coalesce(n, payload.n)) FROM wrapped"
    assert "TRY_CAST" not in user.provoke("switched_envelope", "SELECT sum(TRY_CAST(n AS BIGINT)) FROM wrapped")
    user.follow(user.provoke("switched_envelope", "SELECT sum(n) FROM wrapped"))
    assert query_strictly(user, both) == [(60,)]


def test_wrong_unit_is_corrected_by_its_command(user):
    fill(user, "seconds", {"seen": "timestamp"}, {"seen": T0 // 1_000}, {"seen": T0 // 1_000})
    statement = "SELECT epoch_ms(max(seen)) FROM seconds"
    user.follow(user.provoke("wrong_unit", statement))
    assert query_strictly(user, statement) == [(T0,)]


def test_faults_of_several_kinds_add_up_for_one_attribute(user):
    faults = [{"a": {"n": "many"}}] * 5 + [{"a": "unknown"}] * 3 + [b"{broken"]
    user.fill("various", [{"a": {"n": 1}}] * 20 + faults, schema={"a.n": "long from a.n"})
    assert user.query("SELECT sum(a.n) FROM various") == [(20,)]
    user.insert("various", [b"{broken"], at_ms=LATER_MS)
    cast = find_call("TRY_CAST", user.provoke("mistyped_value", "SELECT sum(a.n) FROM various"))
    assert user.query(f"SELECT sum({cast}) FROM various") == [(20,)]


@pytest.mark.parametrize(("topic", "other"), [("camel", "unitPrice"), ("upper", "UNIT_PRICE")])
def test_missing_field_is_read_with_both_spellings(user, topic, other):
    fill(user, topic, {"unit_price": "long"}, {"unit_price": 1}, {other: 2})
    statement = f"SELECT sum(unit_price) FROM {topic}"
    assert query_strictly(user, f"{statement} {EARLIER}") == [(20,)]
    message = user.provoke("missing_field", statement)
    user.follow(message)
    assert query_strictly(user, f"SELECT sum({find_call('coalesce', message)}) FROM {topic}") == [(60,)]
    assert find_call("coalesce", user.provoke("missing_field", statement)) == find_call("coalesce", message)


def test_missing_field_is_also_ended_by_an_undeclared_spelling(user):
    fill(user, "respelled", {"unit_price": "long"}, {"unit_price": 1}, {"unitPrice": 2})
    assert query_strictly(user, 'SELECT sum(coalesce(unit_price, "unitPrice")) FROM respelled') == [(60,)]


def test_missing_field_of_all_records_is_corrected_by_its_command(user):
    fill(user, "deeper", {"temp": "long"}, {"readings": {"temp": 1}}, {"readings": {"temp": 2}})
    user.follow(user.provoke("missing_field", "SELECT sum(temp) FROM deeper"))
    assert query_strictly(user, "SELECT sum(temp) FROM deeper") == [(60,)]


def test_optional_fields_and_one_odd_spelling_fail_no_query(user):
    trades = [{"t": 1, "T": 2}, {"T": 2}, {"T": 2, "note": "a"}] * 20
    user.fill("untidy", [*trades, {"Note": "b"}], schema={"t": "long", "note": "string", "never": "long"})
    assert query_strictly(user, "SELECT sum(t), count(never) FROM untidy") == [(20, 0)]
    assert user.query("SELECT count(note) FROM untidy") == [(20,)]


def test_the_example_of_mistyped_values_is_typical_and_not_a_newer_stray(user):
    prices = [{"price": f"{number}.25 EUR"} for number in range(30)]
    user.fill("typical", [{"price": 1}, *prices, {"price": "oops"}], schema={"price": "double"}, partitions=1)
    assert "EUR" in user.provoke("mistyped_value", "SELECT sum(price) FROM typical")


def test_adbc_gets_a_legible_error_by_default(user):
    user.fill("flown", [{"price": "many"}] * 20, schema={"price": "double"})
    with connect_clients(user.node, strict=None) as clients, pytest.raises(REJECTIONS, match="INVALID_ARG") as raised:
        clients["flight"]("SELECT sum(price) FROM flown")
    assert "(100 percent)" in str(raised.value)
    assert "%!" not in str(raised.value)
