"""Files with a second header: the same header is left out, and another table is an error that cannot be skipped."""

import gzip
from collections.abc import Callable

import pytest

from gateway.files import tables
from gateway.files.errors import BadRowsError, FileError
from gateway.files.options import NOW, ReadOptions
from gateway.files.preview import preview
from gateway.files.reader import FileFormat, read_file
from gateway.files.skipped_rows import read_good_rows
from tests.gateway.files.test_parts import read_in_parts
from tests.gateway.files.test_skipped_rows import read_values
from tests.support.workbooks import workbook

TIME = "2026-01-05T09:30:00Z"
ANNOTATIONS = "#group,false,false,false,false,true\n#datatype,string,long,dateTime:RFC3339,double,string\n"
READERS: list[Callable[[bytes, ReadOptions], object]] = [
    read_file,
    read_good_rows,
    lambda content, options: read_good_rows(gzip.compress(content), options),
    lambda content, options: preview(content, FileFormat.TABLE, options, seconds_max=60),
]


def make_table(header: str, row: str, count: int = 4) -> str:
    return f"{header}\n" + count * f"{row}\n"


HOSTS = make_table(",result,table,_time,_value,host", f",_result,0,{TIME},1.5,web")
ROOMS = make_table(",result,table,_time,_value,room", f",_result,1,{TIME},2.5,kitchen")
TEMPERATURES = make_table("time,temp", f"{TIME},21")
CITIES = make_table("name,city", "Ada,London")
TWO_TABLES = {
    "annotated": (ANNOTATIONS + HOSTS + "\n", ANNOTATIONS + ROOMS),
    "other datatype": (ANNOTATIONS + HOSTS + "\n", ANNOTATIONS.replace("double", "string") + HOSTS),
    "no annotations": (HOSTS + "\n", ROOMS),
    "tag that begins with a digit": (HOSTS + "\n", ROOMS.replace("_time", "2nd")),
    "error of a query": (HOSTS + "\n", ",error,reference\n,out of memory,897\n"),
    "concatenated": (TEMPERATURES, make_table("time,humidity", f"{TIME},60")),
    "byte order mark": (TEMPERATURES, make_table('\ufeff"time","humidity"', f"{TIME},60")),
    "unnamed index": (make_table(",temp", f"{TIME},21"), make_table(",humidity", f"{TIME},60")),
    "other order": (TEMPERATURES, make_table("temp,time", f"21,{TIME}")),
    "other name of the time": (TEMPERATURES, make_table("timestamp,humidity", f"{TIME},60")),
    "numbers as names": (make_table("time,1,2", f"{TIME},5,6"), make_table("time,3,4", f"{TIME},7,8")),
    "wider": (TEMPERATURES, make_table("time,temp,wind", f"{TIME},21,3", 2)),
    "wider and longer": (TEMPERATURES, make_table("time,wind,rain", f"{TIME},3,0", 30)),
    "narrower": (make_table("time,temp,wind", f"{TIME},21,3"), TEMPERATURES),
    "first without rows": ("time,humidity\n", TEMPERATURES),
    "summary": (TEMPERATURES + "\nSummary\n", make_table("measure,amount", "mean,21")),
    "text": (CITIES, make_table("name,country", "Ada,England")),
    "wider text": (CITIES, make_table("name,city,country", "Ada,London,England", 30)),
}


@pytest.mark.parametrize("case", TWO_TABLES)
def test_a_second_table_is_rejected_with_its_line(case: str) -> None:
    first, second = TWO_TABLES[case]
    for read in READERS:
        for options in (ReadOptions(), ReadOptions(time=NOW)):
            with pytest.raises(FileError, match="several tables") as rejected:
                read((first + second).encode(), options)
            assert not isinstance(rejected.value, BadRowsError)
            assert rejected.value.location == f"line {len(first.splitlines()) + 1}"
            assert ("influx write dryrun" in rejected.value.problem) == (HOSTS in first)


@pytest.mark.parametrize("case", ["annotated", "no annotations", "concatenated", "text"])
def test_each_table_loads_from_a_file_of_its_own(case: str) -> None:
    assert [read_file(table.encode()).row_count for table in TWO_TABLES[case]] == [4, 4]


@pytest.mark.parametrize("second", ["time,humidity\n2026-01-06,60\n", "\nmeasure,amount\nmean,21\n"])
@pytest.mark.parametrize("count", range(14, 20))
def test_a_second_table_is_found_beyond_the_sample_at_any_boundary(second: str, count: int, monkeypatch) -> None:
    monkeypatch.setattr(tables, "SAMPLE_BYTES", 64)
    monkeypatch.setattr(tables, "BLOCK_BYTES", 24 * 8)
    monkeypatch.setattr(tables, "BATCH_ROWS", 1 + count % 3)
    content = make_table("time,temp", f"{TIME},21", count) + second
    with pytest.raises(FileError, match="several tables"):
        read_good_rows(content.encode(), ReadOptions())


@pytest.mark.parametrize("case", ["annotated", "no annotations", "concatenated", "wider and longer", "text"])
@pytest.mark.parametrize("records_max", range(1, 9))
def test_a_second_table_is_found_wherever_a_part_ends(case: str, records_max: int) -> None:
    with pytest.raises(FileError):
        read_in_parts("".join(TWO_TABLES[case]).encode(), 1_000, records_max)


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (TEMPERATURES, TEMPERATURES),
        (TEMPERATURES, "\ufeff" + TEMPERATURES),
        (HOSTS + "\n", HOSTS),
        (CITIES, CITIES.replace("name,city", '"name", city')),
        (2 * [make_table("time,temp", f"{TIME},21,")]),
        (2 * [make_table("time,1,2", f"{TIME},5,6")]),
    ],
)
def test_a_repeated_header_is_left_out(first: str, second: str) -> None:
    content, expected = (first + second).encode(), 2 * read_values(read_file(first.encode()))
    assert read_values(read_file(content)) == expected
    file, skipped = read_good_rows(content, ReadOptions())
    assert (read_values(file), skipped.rows) == (expected, [])
    assert file.locate_record(4) == f"line {len(first.splitlines()) + 2}"


def test_bad_rows_below_a_repeated_header_keep_their_lines() -> None:
    content = f"{TEMPERATURES}time,temp\nsoon,5\n{TIME}\n{TIME},22\n".encode()
    file, skipped = read_good_rows(content, ReadOptions())
    assert (file.row_count, [row.location for row in skipped.rows]) == (5, ["line 7", "line 8"])


@pytest.mark.parametrize("stray", ["error,sensor offline", "\nSubtotal,n/a", "\nSecond shift,", "Total,84"])
def test_a_stray_line_is_a_bad_row_and_no_header(stray: str) -> None:
    content = f"{TEMPERATURES}{stray}\n{TIME},22\n\nSource: Weather office,all rights reserved\n".encode()
    file, skipped = read_good_rows(content, ReadOptions())
    assert (file.row_count, len(skipped.rows)) == (5, 2)


@pytest.mark.parametrize(
    ("content", "count"),
    [
        (f"{CITIES}\nBob,Paris\n", 5),
        (f"{CITIES}city,Paris\n", 5),
        (f"# Metric: temp,wind,rain\n{make_table('time,temp,wind,rain', f'{TIME},21,3,0')}", 4),
        (f"time,level,error\n{TIME},info,\n{TIME},error,error\n", 2),
        (f'time,note\n{TIME},"first\n\ntime,temp\n{TIME},21"\n', 1),
        (f"Station,Berlin\nElevation,34\nTime,UTC\n\n{make_table('Time,Station,temp', f'{TIME},B,21')}", 4),
    ],
)
def test_records_and_titles_that_resemble_a_header_are_no_second_table(content: str, count: int) -> None:
    assert read_file(content.encode()).row_count == count


def test_a_record_with_the_name_of_its_column_loads_after_the_column_is_renamed() -> None:
    content = f"{CITIES}name,Paris\n"
    with pytest.raises(FileError, match="rename 'name'"):
        read_file(content.encode())
    assert read_file(content.replace("name", "person", 1).encode()).row_count == 5


def test_the_values_of_influxdb_are_trimmed_like_other_cells() -> None:
    assert read_values(read_file(HOSTS.replace(",", ", ").encode())) == read_values(read_file(HOSTS.encode()))


def test_a_sheet_follows_the_same_rules() -> None:
    rows = [["time", "temp"], [TIME, 21], [TIME, 22]]
    file = read_file(workbook({"data": [*rows, *rows]}))
    assert (file.row_count, file.locate_record(2)) == (4, "row 5")
    with pytest.raises(FileError, match="row 5: the file has several tables"):
        read_good_rows(workbook({"data": [*rows, [], ["measure", "amount"], ["mean", 21.5]]}), ReadOptions())
