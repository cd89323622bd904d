"""Markers and strays change neither the type of an undeclared field nor a result, but a changed producer fails."""

import json
import random
from collections import Counter

import duckdb
import pyarrow as pa
import pytest

from query.sql.sources.fields import resolver, search
from store.errors import InvalidQueryError
from store.inspection.verdicts import fails_by_default
from store.model.schema import Schema
from store.query import record_blocks
from tests.query.sql.sources.fields.test_resolver import limit_searches, open_topics, to_rows
from tests.query.sql.test_service import REQUESTER, START_MS
from tests.support.tiers import sampled

MARKERS = ("", "N/A", "null", " NaN ", "-", float("nan"), None)
STRAYS = ("oops", "12 pcs", True, {"a": 1}, [1], float("inf"))
SCHEMA = Schema.of({"qty": "long", "price": "double", "word": "string", "paid": "boolean", "seen": "timestamp"})
STATEMENTS = (
    "SELECT max(qty), min(qty), max(price), count(qty), count(DISTINCT price) FROM {}",
    "SELECT word, sum(qty), avg(price), median(price) FROM {} GROUP BY word ORDER BY word",
    "SELECT qty, count(*) FROM {} GROUP BY qty ORDER BY qty",
    "SELECT price, count(*) FROM {} GROUP BY price",
    "SELECT qty, price, word, paid FROM {}",
    "SELECT price FROM {} ORDER BY price DESC LIMIT 20",
    "SELECT count(*) FROM {} WHERE qty > 9 AND price BETWEEN 2 AND 100",
    "SELECT count(*) FROM {} WHERE qty = 7 OR qty IN (8, 100) OR price = '9.5' OR qty IS NULL",
    "SELECT count(*) FROM {} WHERE qty > price",
    "SELECT sum(qty::DOUBLE), sum(coalesce(price, 1) * qty), sum(TRY_CAST(price AS DOUBLE)) FROM {}",
    "SELECT max(word), count(word), count_if(word = 'N/A'), count_if(word = '') FROM {}",
    "SELECT count_if(paid), epoch_ms(max(seen)), count(seen) FROM {}",
    "SELECT count(*) FROM {0} a JOIN (SELECT DISTINCT qty FROM {0}) b USING (qty)",
)


def generate(seed: int, count: int) -> tuple[list[object], list[dict]]:
    """Return untidy records with fewer than 10 strays in each field, and the same records cleaned."""
    rng = random.Random(seed)
    marker_share, quoted_share = rng.choice([0.02, 0.3, 0.7]), rng.choice([0, 0.01, 0.4])
    records, cleaned = [], []
    for _ in range(count):
        seen_ms = START_MS + rng.randrange(10**6)
        clean = {"qty": rng.randrange(-5, 120), "price": rng.randrange(500) / 4, "paid": rng.random() < 0.5}
        record = {name: json.dumps(value) if rng.random() < quoted_share else value for name, value in clean.items()}
        record["seen"] = pa.scalar(seen_ms, pa.timestamp("ms")).as_py().isoformat() + "Z"
        clean["seen"] = seen_ms
        for name in record:
            if rng.random() < marker_share:
                record[name], clean[name] = rng.choice(MARKERS), None
        record["word"] = clean["word"] = rng.choice(["a", "b", "N/A", ""])
        records.append(record)
        cleaned.append(clean)
    for name in ("qty", "price", "seen"):
        for row in rng.sample(range(count), 4):
            records[row][name], cleaned[row][name] = rng.choice(STRAYS), None
    row = rng.randrange(count)
    records[row]["word"], cleaned[row]["word"] = 17, "17"
    row = rng.randrange(count)
    records[row], cleaned[row] = b"not JSON", dict.fromkeys(cleaned[row])
    return records, cleaned


async def run(topics, text: str) -> tuple[list[tuple], list]:
    """Return the rows of a statement, and all of its warnings that affect them."""
    result = await topics.sql.query(text, (), REQUESTER)
    rows = to_rows(pa.Table.from_batches([batch async for batch in result.batches], result.schema))
    warnings = [*result.meta.warnings, *result.list_late_warnings()]
    return rows, [warning for warning in warnings if warning.affects_result]


async def list_errors(topics, text: str) -> list[tuple[str, int, int]]:
    _, warnings = await run(topics, text)
    return [(warning.code, warning.count, warning.total) for warning in warnings if fails_by_default(warning)]


def in_range(first: int, end: int) -> str:
    return f"_ts >= epoch_ms({START_MS + first}) AND _ts < epoch_ms({START_MS + end})"


@pytest.fixture
def short_checks(monkeypatch):
    """Check only a part of a few thousand records before a statement runs, as in a topic with millions."""
    monkeypatch.setattr(record_blocks, "BLOCK_EVENTS", 100)
    monkeypatch.setattr(search, "VERIFIED", search.Limit(300, 1 << 30))
    monkeypatch.setattr(resolver, "SEARCHED", search.Limit(300, 1 << 30))


@pytest.mark.parametrize("seed", sampled([*range(8)], quick_count=2))
async def test_untidy_records_give_duckdbs_results_for_the_cleaned_ones(tmp_path, monkeypatch, seed):
    if seed % 2:
        limit_searches(monkeypatch, NEWEST=30, SLICE=5, VERIFIED=50)
        monkeypatch.setattr(record_blocks, "BLOCK_EVENTS", 64)
    records, cleaned = generate(seed, 300)
    plain = duckdb.connect()
    plain.register("rows", pa.Table.from_pylist(cleaned))
    plain.execute("CREATE TABLE cleaned AS SELECT * REPLACE (epoch_ms(seen) AS seen) FROM rows")
    async with open_topics(tmp_path) as topics:
        await topics.produce("undeclared", records)
        await topics.produce("declared", records, schema=SCHEMA)
        for text in STATEMENTS:
            expected = plain.sql(text.format("cleaned")).fetchall()
            for topic in ("undeclared", "declared"):
                rows, warnings = await run(topics, text.format(topic))
                assert not any(map(fails_by_default, warnings)), (text, topic)
                if "ORDER BY" in text:
                    assert rows == expected, (text, topic)
                else:
                    assert Counter(rows) == Counter(expected), (text, topic)


async def test_a_marker_is_no_fault_and_stays_text_where_the_statement_asks_for_text(tmp_path):
    results = {
        "max(qty), max(note), count(note)": (10, "N/A", 4),
        "sum(nullif(nullif(qty, 'N/A'), '')::DOUBLE)": (19,),
        "count_if(qty::VARCHAR = 'N/A')": (1,),
        "count_if(qty = '9')": (1,),
        "sum(blank), max(blank)": (None, None),
        "sum(quoted)": (19.5,),
    }
    rows = [(9, "", "9.5"), ("N/A", "N/A", ""), (10, "A", "10"), ("", "", "N/A")]
    async with open_topics(tmp_path) as topics:
        values = [{"qty": qty, "note": note, "quoted": quoted, "blank": ""} for qty, note, quoted in rows]
        await topics.produce("t", values)
        for text, expected in results.items():
            assert await run(topics, f"SELECT {text} FROM t") == ([expected], []), text


@pytest.mark.usefixtures("short_checks")
async def test_strays_are_counted_over_the_queried_range(tmp_path):
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", [{"qty": at % 50} for at in range(2_975)] + [{"qty": "oops"}] * 25)
        for text in ("SELECT max(qty) FROM t", "SELECT qty FROM t ORDER BY qty DESC LIMIT 1"):
            rows, [notice] = await run(topics, text)
            assert (rows, notice.code, notice.count, notice.total) == ([(49,)], "mistyped_value", 25, 3_000)
        assert await list_errors(topics, "SELECT qty + 1 FROM t ORDER BY _ts DESC LIMIT 30") == []
        assert await list_errors(topics, "SELECT qty + 1, unnest(range(100)) FROM t") == []
        recent = f"SELECT max(qty) FROM t WHERE {in_range(2_000, 3_000)}"
        assert await list_errors(topics, recent) == [("mistyped_value", 25, 1_000)]


@pytest.mark.usefixtures("short_checks")
@pytest.mark.parametrize(("faulty", "code"), [({"qty": "3 pcs"}, "mistyped_value"), (b"qty=3", "unreadable_value")])
async def test_neither_a_filter_nor_a_limit_hides_a_changed_producer(tmp_path, faulty, code):
    values = [faulty if 1_000 <= at < 1_100 else {"qty": 3} for at in range(3_000)]
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", values, [b"%d" % (at % 100) for at in range(3_000)])
        for rest in ("WHERE qty > 1", "WHERE _key = '7'", "ORDER BY _ts LIMIT 1001"):
            assert await list_errors(topics, f"SELECT qty + 1 FROM t {rest}") == [(code, 100, 3_000)], rest
        assert await run(topics, f"SELECT sum(qty) FROM t WHERE {in_range(0, 1_000)}") == ([(3_000,)], [])
        assert await run(topics, "SELECT sum(TRY_CAST(qty AS BIGINT)) FROM t") == ([(8_700,)], [])

        result = await topics.sql.query("SELECT qty + 1 AS n, unnest(range(200)) FROM t", (), REQUESTER)
        async for batch in result.batches:
            if batch["n"].null_count:
                break
        await result.batches.aclose()
        assert any(map(fails_by_default, [*result.meta.warnings, *result.list_late_warnings()]))


async def test_other_ranges_give_a_field_its_type_but_not_their_faults(tmp_path):
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", [{"qty": "N/A", "n": 1}] * 5)
        await topics.produce("t", [{"qty": 1, "mixed": 1, "user_id": 1}, {"qty": 2, "mixed": "a", "userId": 2}] * 20)
        for text in ("max(qty)", "sum(qty)", "max(mixed)", "sum(mixed)", "sum(user_id)"):
            assert await run(topics, f"SELECT {text} FROM t WHERE {in_range(0, 5)}") == ([(None,)], []), text
        _, [warning] = await run(topics, f"SELECT sum(user_id) FROM t WHERE {in_range(6, 7)}")
        assert (warning.code, warning.count, warning.total) == ("missing_field", 1, 1)


async def test_another_spelling_is_counted_beyond_the_sample(tmp_path, monkeypatch):
    limit_searches(monkeypatch)
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", [{"user_id": 1}] * 280 + [{"userId": 2}] * 20)
        for _ in ("decoded", "cached"):
            assert await list_errors(topics, "SELECT sum(user_id) FROM t") == [("missing_field", 20, 300)]


async def test_a_mixed_field_is_an_error_only_where_its_type_matters(tmp_path):
    values = [{"status": status, "title": "Dune", "p": 1, "P": 2} for status in (200, 404, "timeout", "reset") * 10]
    values += [{"title": 1984, "P": 3}, {"title": {"en": "Zoo"}}]
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", values)
        for text in ("max(status) FROM t", "status FROM t ORDER BY 1"):
            assert [code for code, _, _ in await list_errors(topics, f"SELECT {text}")] == ["mixed_types"]
        for text, expected in {
            "count(DISTINCT status) FROM t": (4,),
            "status FROM t WHERE status = 'timeout' LIMIT 1": ("timeout",),
            "max(status::VARCHAR), max(TRY_CAST(status AS INTEGER)) FROM t": ("timeout", 404),
            "sum(p) FROM t": (40,),
        }.items():
            assert await run(topics, f"SELECT {text}") == ([expected], []), text
        rows, [notice] = await run(topics, "SELECT min(title), max(title) FROM t")
        assert (rows, notice.count, fails_by_default(notice)) == ([("1984", "Dune")], 1, False)


async def test_an_identifier_has_the_order_of_most_of_its_values(tmp_path):
    async with open_topics(tmp_path) as topics:
        pairs = [("9", 9), ("10", 10), ("11", 11), (12, "12")]
        await topics.produce("t", [{"order_id": quoted, "user_id": bare} for quoted, bare in pairs])
        assert await run(topics, "SELECT max(order_id), max(user_id) FROM t") == ([("9", 12)], [])


async def test_a_marker_is_null_among_numbers_that_are_all_in_quotes(tmp_path):
    delays = ("15", "NA", "20", "", "40", " #N/A ", "30")
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", [{"delay": delay, "gate_id": delay} for delay in delays])
        for text, expected in {
            "max(delay), count(delay), count_if(delay IS NULL) FROM t": ("40", 4, 3),
            "delay FROM t ORDER BY delay DESC NULLS LAST LIMIT 1": ("40",),
            "max(delay::DOUBLE) FROM t": (40,),
            "count(*) FROM t WHERE delay = 20": (1,),
            "delay FROM t WHERE delay > 30": ("40",),
            "count(*) FROM t WHERE delay = 'NA'": (1,),
            "count(delay::VARCHAR), count(gate_id) FROM t": (7, 7),
        }.items():
            assert await run(topics, f"SELECT {text}") == ([expected], []), text


async def test_numbers_in_quotes_need_no_cast_in_a_statement_that_computes_with_them(tmp_path):
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", [{"delay": delay} for delay in ("5", "NA", "10", "120")])
        for text, expected in {
            "sum(delay), count(delay) FROM t": (135, 3),
            "percentile_cont(0.5) WITHIN GROUP (ORDER BY delay) FROM t": (10,),
            "delay, delay * 60 FROM t ORDER BY delay DESC NULLS LAST LIMIT 1": (120, 7200),
            "avg(minutes) FROM (SELECT delay AS minutes FROM t)": (45,),
        }.items():
            assert await run(topics, f"SELECT {text}") == ([expected], []), text


async def test_a_word_among_numbers_in_quotes_is_not_their_maximum(tmp_path):
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", [{"rain": rain} for rain in ("0.1", "0.4", "trace", "0.2", "NA")])
        await topics.produce("flats", [{"rooms": rooms} for rooms in ("1", "2", "3+")])
        for text in ("max(rain) FROM t", "rain FROM t ORDER BY 1 DESC"):
            with pytest.raises(InvalidQueryError, match=r"trace.*TRY_CAST"):
                await run(topics, f"SELECT {text}")
        for text, expected in {
            "max(TRY_CAST(rain AS DOUBLE)) FROM t": 0.4,
            "max(CAST(rain AS VARCHAR)) FROM t": "trace",
            "max(rain) FROM t WHERE rain NOT IN ('trace', 'NA')": "0.4",
            "max(rooms) FROM flats": "3+",
        }.items():
            assert await run(topics, f"SELECT {text}") == ([(expected,)], []), text


async def test_a_statement_that_needs_both_numbers_and_words_must_cast_for_each(tmp_path):
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", [{"qty": qty, "clean": 1} for qty in (1, 2, "N/A", 9, "oops", 4, 500)])
        for text, expected in {
            "sum({}), count(*) FILTER (WHERE qty::VARCHAR = 'N/A') FROM t": (516, 1),
            "count(*) FROM t WHERE qty::VARCHAR IN ('oops', 'N/A') OR {} >= 500": (3,),
        }.items():
            with pytest.raises(InvalidQueryError, match="TRY_CAST"):
                await run(topics, f"SELECT {text}".format("qty"))
            assert await run(topics, f"SELECT {text}".format("TRY_CAST(qty AS DOUBLE)")) == ([expected], []), text
        assert await run(topics, "SELECT count(*) FROM t WHERE clean::VARCHAR = 'N/A'") == ([(0,)], [])


async def test_a_rare_word_among_whole_numbers_in_quotes_fails_only_a_result_that_depends_on_its_place(tmp_path):
    async with open_topics(tmp_path) as topics:
        stars = ["oops", "N/A", "", *"12345" * 20]
        await topics.produce("t", [{"stars": one, "n": n} for n, one in enumerate(stars)])
        for text in (
            "max(stars) FROM t",
            "n FROM t ORDER BY stars DESC LIMIT 1",
            "count(*) FROM t WHERE stars > '3'",
            "max(stars) FROM t WHERE stars <> 'oops'",
            "min(stars) FROM t WHERE stars NOT IN ('oops', 'N/A')",
        ):
            with pytest.raises(InvalidQueryError, match=r"TRY_CAST.*VARCHAR"):
                await run(topics, f"SELECT {text}")
        for text, expected in {
            "max(TRY_CAST(stars AS DOUBLE)) FROM t": (5,),
            "max(stars) FROM t WHERE n % 100 > 0": ("5",),
            "min(stars), max(stars) FROM t WHERE stars NOT IN ('oops', 'N/A', '')": ("1", "5"),
        }.items():
            assert await run(topics, f"SELECT {text}") == ([expected], []), text


async def test_a_stray_number_among_codes_does_not_make_a_marker_of_one(tmp_path):
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", [{"region": region} for region in ["7", *["NA", "EU"] * 20]])
        rows, _ = await run(topics, "SELECT region, count(*) FROM t GROUP BY region")
        assert dict(rows) == {"7": 1, "EU": 20, "NA": 20}


async def test_a_marker_is_found_by_a_parameter_or_a_list_as_by_a_literal(tmp_path):
    async with open_topics(tmp_path) as topics:
        await topics.produce("t", [{"delay": delay} for delay in ("5", "NA", "12", "NA")])
        for condition, parameters, count in (
            ("= ?", ["NA"], 2),
            ("IN (?, ?)", ["NA", "5"], 3),
            ("= ANY(?)", [["NA", "5"]], 3),
            ("= ANY(['NA'])", [], 2),
            ("<> ?", ["5"], 1),
        ):
            result = await topics.sql.query(f"SELECT count(*) FROM t WHERE delay {condition}", parameters, REQUESTER)
            table = pa.Table.from_batches([batch async for batch in result.batches], result.schema)
            assert to_rows(table) == [(count,)], condition
