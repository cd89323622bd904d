"""Parsing of query parameters. An invalid value is rejected with the parameter's name."""

from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st
from starlette.datastructures import QueryParams

from gateway.http.parameters import (
    parse_aggregate_query,
    parse_conditions,
    parse_duration_ms,
    parse_events_query,
    parse_measures,
    parse_time_ms,
    parse_time_range,
)
from gateway.http.problems import HttpError
from store.model.events import ALL_TIME
from store.model.identifiers import quote_name, split_at_commas, unquote_name
from store.model.queries import Complete, Condition, Fill, Function, Measure, Order
from store.model.time_arguments import format_time_ms

NOW = 1_700_000_000_000


@given(st.datetimes(datetime(1900, 1, 1), datetime(2200, 1, 1)))  # noqa: DTZ001 - the time zone is added below
def test_rfc_3339_is_exact_to_the_millisecond(moment: datetime) -> None:
    moment = moment.replace(microsecond=moment.microsecond // 1000 * 1000, tzinfo=UTC)
    delta = moment - datetime(1970, 1, 1, tzinfo=UTC)
    expected = delta.days * 86_400_000 + delta.seconds * 1000 + delta.microseconds // 1000
    assert parse_time_ms(moment.isoformat(), "from", NOW) == expected
    assert parse_time_ms(moment.isoformat().replace("+00:00", "Z"), "from", NOW) == expected
    assert parse_time_ms(format_time_ms(expected), "from", NOW) == expected


def test_relative_times_count_from_now() -> None:
    assert parse_time_ms("now", "to", NOW) == NOW
    assert [parse_time_ms(f"now-{text}", "to", NOW) - NOW for text in ("5ms", "2s", "15m", "1h", "7d", "1w")] == [
        -5, -2_000, -900_000, -3_600_000, -604_800_000, -604_800_000,
    ]  # fmt: skip


@pytest.mark.parametrize("text", ["yesterday", "", "now+1h", "2013-13-01", "1e9", "9" * 20, "now-15"])
def test_an_invalid_time_is_rejected(text: str) -> None:
    with pytest.raises(HttpError, match="from"):
        parse_time_ms(text, "from", NOW)


@pytest.mark.parametrize("text", ["1h", "-1h", "1 h", "now-1 h", "now - 1h "])
def test_a_duration_given_as_a_time_is_rejected_with_a_suggestion(text: str) -> None:
    with pytest.raises(HttpError, match=r"now-15m\. Did you mean now-1h\?$"):
        parse_time_ms(text, "from", NOW)
    with pytest.raises(HttpError, match=r"such as now-15m\.$"):
        parse_time_ms(text.replace("1", "+1"), "from", NOW)


@pytest.mark.parametrize("seconds", [10**9, 1_767_605_400, 10**10 - 1])
def test_epoch_seconds_are_rejected_with_the_value_in_milliseconds(seconds: int) -> None:
    with pytest.raises(HttpError, match=rf"^from: {seconds} looks like seconds.* {seconds}000\b"):
        parse_time_ms(str(seconds), "from", NOW)
    assert [parse_time_ms(str(other), "from", NOW) for other in (10**9 - 1, 10**10)] == [10**9 - 1, 10**10]
    assert parse_time_ms("1970-01-20T00:00:00Z", "from", NOW) == 1_641_600_000


@pytest.mark.parametrize("text", ["from=now&to=now-15m", "from=2026-01-05&to=2026-01-04", "from=now&to=0"])
def test_a_range_that_ends_before_it_begins_is_empty(text: str) -> None:
    assert parse_time_range(QueryParams(text), NOW).is_empty
    assert parse_time_range(QueryParams("from=now&to=now"), NOW).is_empty


def test_a_missing_end_is_open() -> None:
    assert parse_time_range(QueryParams(""), NOW) == ALL_TIME
    assert parse_time_range(QueryParams("from=5&to=9"), NOW).covers(5)
    assert not parse_time_range(QueryParams("from=5&to=9"), NOW).covers(9)


def test_conditions() -> None:
    found = parse_conditions(
        QueryParams({"where": "origin='J''FK and x' and dep_delay >= -60 AND ok=true and a!=null", "key": "AA"})
    )
    assert found == [
        Condition("origin", "=", "J'FK and x"), Condition("dep_delay", ">=", -60), Condition("ok", "=", True),
        Condition("a", "!=", None), Condition("_key", "=", "AA"),
    ]  # fmt: skip
    for bad in ("origin", "origin=JFK", "a=1 xor b=2", "a===1", "'x'=1"):
        with pytest.raises(HttpError, match="where"):
            parse_conditions(QueryParams({"where": bad}))


def test_python_and_sql_spellings_of_operators_and_counts_are_accepted() -> None:
    found = parse_conditions(QueryParams({"where": "a==1 and b<>'x' and c == '=y'"}))
    assert found == [Condition("a", "=", 1), Condition("b", "!=", "x"), Condition("c", "=", "=y")]
    assert parse_measures("count(*)") == [Measure(Function.COUNT)]
    with pytest.raises(HttpError, match="without duplicates"):
        parse_measures("count,count(*)")


@pytest.mark.parametrize("text", ["symbol=ACME", 'symbol = "ACME"', "qty>1 and symbol=ACME"])
def test_unquoted_text_is_rejected_with_the_quoted_form(text: str) -> None:
    with pytest.raises(HttpError, match=r"need quotes, as in symbol ?= ?'ACME'"):
        parse_conditions(QueryParams({"where": text}))


def test_a_misspelled_parameter_gets_a_suggestion() -> None:
    with pytest.raises(HttpError, match=r"'colums'\. Did you mean columns\?"):
        parse_events_query(QueryParams("colums=a"), NOW)
    with pytest.raises(HttpError, match=r"Unknown parameter 'x'.* after, agg, "):
        parse_aggregate_query(QueryParams("x=1"), NOW)


def test_measures() -> None:
    assert parse_measures("count, sum(qty),OHLC(price) ,count(x)") == [
        Measure(Function.COUNT), Measure(Function.SUM, "qty"), Measure(Function.OHLC, "price"),
        Measure(Function.COUNT, "x"),
    ]  # fmt: skip
    for bad in ("", "quantile(x)", "p0(x)", "p100(x)", "p99,9(x)", "median", "sum", "sum(x", "count,count"):
        with pytest.raises(HttpError, match="agg"):
            parse_measures(bad)


def test_monitoring_and_sql_spellings_of_quantiles_are_accepted() -> None:
    ranks = {"median": 0.5, "p5": 0.05, "p50": 0.5, "p99": 0.99, "p99.9": 0.999, "p999": 0.999, "p9999": 0.9999}
    expected = [Measure(Function.QUANTILE, "x", word, rank) for word, rank in ranks.items()]
    assert parse_measures(",".join(f"{word}(x)" for word in ranks)) == expected
    assert parse_measures("avg(x),stddev(x),distinct(_key)") == [
        Measure(Function.MEAN, "x", "avg"), Measure(Function.STDDEV, "x"), Measure(Function.DISTINCT, "_key"),
    ]  # fmt: skip


def test_calendar_windows() -> None:
    found = [parse_aggregate_query(QueryParams(f"every={text}"), NOW) for text in ("1mo", "2q", "1y", "1w")]
    assert [(one.every_months, one.every_ms) for one in found] == [
        (1, None),
        (6, None),
        (12, None),
        (None, 604_800_000),
    ]
    assert str(parse_aggregate_query(QueryParams("every=1d&tz=Europe/Berlin"), NOW).zone) == "Europe/Berlin"
    with pytest.raises(HttpError, match=r"tz: .*time zone 'Mars'.* Europe/Berlin"):
        parse_aggregate_query(QueryParams("every=1d&tz=Mars"), NOW)


def test_any_name_can_be_quoted() -> None:
    names, sums = 'a,"b, c" ,"d"', 'sum("b, c"),count("(")'
    params = QueryParams({"where": """"a ""b"", c"=1 and "x"='"'""", "columns": names, "agg": sums})
    assert parse_conditions(params) == [Condition('a "b", c', "=", 1), Condition("x", "=", '"')]
    assert parse_events_query(QueryParams({"columns": params["columns"]}), NOW).columns == ["a", "b, c", "d"]
    assert parse_measures(params["agg"]) == [Measure(Function.SUM, "b, c"), Measure(Function.COUNT, "(")]


@given(st.lists(st.text('aZ_.", ()é', min_size=1, max_size=5).filter(str.strip), min_size=1, unique=True))
def test_quoted_names_are_read_back(names: list[str]) -> None:
    assert [unquote_name(part) for part in split_at_commas(",".join(map(quote_name, names)))] == names


def test_an_empty_column_list_selects_all_columns() -> None:
    assert [parse_events_query(QueryParams(text), NOW).columns for text in ("", "columns=", "columns=,")] == [None] * 3


def test_complete_queries_are_parsed() -> None:
    events = parse_events_query(QueryParams("columns=a,b&order=-time&limit=5&cursor=xyz&complete=watermark"), NOW)
    assert (events.columns, events.order, events.limit_count) == (["a", "b"], Order.TIME_DESCENDING, 5)
    assert (events.cursor, events.complete) == ("xyz", Complete.WATERMARK)
    aggregate = parse_aggregate_query(
        QueryParams("agg=count&every=1h&by=a,b&fill=null&origin=1970-01-01T00:30:00Z"), NOW
    )
    assert (aggregate.every_ms, aggregate.by, aggregate.fill, aggregate.origin_ms) == (
        3_600_000,
        ["a", "b"],
        Fill.NULL,
        1_800_000,
    )


@pytest.mark.parametrize(
    "text",
    ["limit=0", "limit=x", "order=up", "form=json", "every=1h", "complete=0.9", "columns=a,a"],
)
def test_unknown_parameters_and_values_of_events_are_rejected(text: str) -> None:
    with pytest.raises(HttpError):
        parse_events_query(QueryParams(text), NOW)


@pytest.mark.parametrize(
    "text",
    [
        "every=0s",
        "every=0y",
        "every=1mo&origin=5",
        "every=1d&tz=Mars",
        "every=1d&tz=../x",
        "every=1d&tz=",
        "tz=UTC",
        "fill=null",
        "every=1h&fill=mean",
        "limit=4",
        "origin=0",
    ],
)
def test_unknown_parameters_and_values_of_aggregate_are_rejected(text: str) -> None:
    with pytest.raises(HttpError):
        parse_aggregate_query(QueryParams(text), NOW)


def test_durations() -> None:
    assert parse_duration_ms("90s", "every") == 90_000
    with pytest.raises(HttpError, match="every"):
        parse_duration_ms("999999999999999999d", "every")


@pytest.mark.parametrize("agg", ["sum(" + " " * 8_000, "sum" + " " * 8_000 + "x"])
def test_long_invalid_input_is_rejected_quickly(agg: str) -> None:
    """Guard against backtracking, which would block the node for minutes on this input."""
    with pytest.raises(HttpError, match="agg: "):
        parse_measures(agg)
    with pytest.raises(HttpError, match="text values need quotes"):
        parse_conditions(QueryParams({"where": f"a={'1' * 8_000}x"}))
