"""File previews, which report all ambiguities of a file at once before it is loaded."""

import tracemalloc

import orjson
import pytest

from gateway.files.errors import FileError, FileTooLargeError
from gateway.files.options import ReadOptions
from gateway.files.preview import preview, suggest_topic_name
from gateway.files.reader import FileFormat
from store.model.schema import AttributeType

TRIPS = b"started;place;minutes;ended\n05.01.2026 09:30;Roof;34,7;05.01.2026 10:00\n13.01.2026 09:30;Yard;long;\n"


def test_each_ambiguity_is_reported_with_an_assumed_choice() -> None:
    found = preview(TRIPS + b"14.01.2026 09:30;Hall;1,5;\n", FileFormat.TABLE, ReadOptions(), seconds_max=60)
    assert [(one.column, one.remedies) for one in found.open_decisions] == [
        ("minutes", [("text", "minutes"), ("mixed", "minutes")]),
        (None, [("time", "started"), ("time", "ended")]),
    ]
    assert found.file.time == "started"
    assert found.schema == {
        "place": AttributeType.STRING, "minutes": AttributeType.DOUBLE, "ended": AttributeType.TIMESTAMP
    }  # fmt: skip
    assert found.samples["minutes"] == ["34.7", "long", "1.5"]
    assert found.conventions == {"decimal": ",", "dates": "day-first"}
    assert found.times is not None
    assert (found.times.first_ms, sum(found.times.counts)) == (1_767_605_400_000, 3)


def test_an_option_resolves_its_ambiguity() -> None:
    options = ReadOptions(time="started", mixed=frozenset(["minutes"]))
    found = preview(TRIPS + b"14.01.2026 09:30;Hall;1,5;\n", FileFormat.TABLE, options, seconds_max=60)
    assert found.open_decisions == []


def test_a_mismatched_type_is_reported_and_other_columns_are_still_previewed() -> None:
    options = ReadOptions(types={"a": AttributeType.LONG, "b": AttributeType.LONG})
    found = preview(b"time,a,b\n2026-01-05,1.5,2\n", FileFormat.TABLE, options, seconds_max=60)
    assert [(one.column, one.remedies) for one in found.open_decisions] == [("a", [])]
    assert found.schema == {"a": AttributeType.DOUBLE, "b": AttributeType.LONG}


def test_a_file_without_timestamps_prompts_for_them() -> None:
    found = preview(b'{"a": 1}\n{"a": 2}\n', FileFormat.JSON, ReadOptions(), seconds_max=60)
    assert [one.remedies for one in found.open_decisions] == [[("time", "now")]]
    assert found.times is None
    assert preview(b'{"a": 1}\n', FileFormat.JSON, ReadOptions(time="now"), seconds_max=60).open_decisions == []


def test_nested_fields_are_proposed_as_by_load() -> None:
    content = b'{"time": "2026-03-01T09:30:00Z", "site": "north", "reading": {"kwh": 1.5}}\n' * 2
    found = preview(content, FileFormat.JSON, ReadOptions(), seconds_max=60)
    assert found.schema == {"site": "string", "reading.kwh": "double from reading.kwh"}


def test_an_unreadable_file_is_rejected() -> None:
    with pytest.raises(FileError, match="same name 'a'"):
        preview(b"a,a\n1,2\n", FileFormat.TABLE, ReadOptions(), seconds_max=60)
    with pytest.raises(FileTooLargeError, match="takes longer than 0 s"):
        preview(TRIPS, FileFormat.TABLE, ReadOptions(), seconds_max=0)


@pytest.mark.parametrize(
    ("file", "topic"),
    [("trips.csv", "trips"), ("Trades 2026 (1).csv.gz", "Trades-2026-1"), ("été.json", "t"), (".csv", ""), ("", "")],
)
def test_the_proposed_topic_is_named_after_the_file(file: str, topic: str) -> None:
    assert suggest_topic_name(file) == topic


def test_a_preview_holds_one_parsed_copy_of_its_records_at_a_time(monkeypatch) -> None:
    content = orjson.dumps({"labels": {f"{number:x}": "" for number in range(50_000)}})
    preview(b'{"labels": {"a": ""}}', FileFormat.JSON, ReadOptions(), seconds_max=60)
    loads, held_bytes, copy_bytes = orjson.loads, [], []

    def measure(text):
        held_bytes.append(tracemalloc.get_traced_memory()[0])
        parsed = loads(text)
        copy_bytes.append(tracemalloc.get_traced_memory()[0] - held_bytes[-1])
        return parsed

    monkeypatch.setattr(orjson, "loads", measure)
    tracemalloc.start()
    try:
        preview(content, FileFormat.JSON, ReadOptions(), seconds_max=60)
    finally:
        tracemalloc.stop()
    before_copies = [held for held, size in zip(held_bytes, copy_bytes, strict=True) if size > len(content)]
    assert max(before_copies) - before_copies[0] < min(size for size in copy_bytes if size > len(content)) / 2
