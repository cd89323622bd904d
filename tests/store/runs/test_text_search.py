"""Text search in keys, values and headers, in raw and JSON-escaped form. A match never spans two fields."""

import json

import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from store.errors import InvalidQueryError
from store.model.events import Record
from store.runs.format import record_schema
from store.runs.text_search import COLUMNS, TextSearch

SCHEMA = record_schema(is_late=False)
parts = st.none() | st.text('abAB\u00f6"', max_size=4).map(str.encode) | st.binary(max_size=3)
names = st.text("ab", max_size=2)


def to_table(records: list[Record]) -> pa.Table:
    found = {
        "_key": [one.key for one in records],
        "_value": [one.value for one in records],
        "_headers": [[{"key": key, "value": value} for key, value in one.headers] for one in records],
    }
    return pa.table({name: pa.array(found[name], SCHEMA.field(name).type) for name in COLUMNS})


@given(
    made=st.lists(st.tuples(parts, parts, st.lists(st.tuples(names, parts), max_size=2)), max_size=12),
    text=st.text('abAB\u00f6"', min_size=1, max_size=3),
    at=st.integers(0, 5),
)
def test_search_in_rows_equals_brute_force(made, text, at):
    records = [Record(i, i, key, value, tuple(headers)) for i, (key, value, headers) in enumerate(made)]
    forms = [text, json.dumps(text)[1:-1], json.dumps(text, ensure_ascii=False)[1:-1]]

    def has(part: bytes | str | None) -> bool:
        whole = part.encode() if isinstance(part, str) else part or b""
        return any(form.encode().lower() in whole.lower() for form in forms)

    expected = [has(one.key) or has(one.value) or any(map(has, sum(one.headers, ()))) for one in records]
    search = TextSearch(text)
    assert search.in_rows(to_table(records)).tolist() == expected
    assert search.in_rows(to_table(records).slice(at)).tolist() == expected[at:]


def test_text_is_found_in_its_json_escaped_form():
    search = TextSearch("K\u00f6ln")
    values = [json.dumps({"city": "K\u00f6ln"}), json.dumps({"city": "K\u00f6ln"}, ensure_ascii=False), "Koeln"]
    assert search.in_rows(to_table([Record(0, 0, None, one.encode()) for one in values])).tolist() == [
        True,
        True,
        False,
    ]
    with pytest.raises(InvalidQueryError):
        TextSearch("")
