"""Line protocol is read by columns, with the same result as the JSON objects that its points stand for."""

import orjson
import pytest

from gateway.files import line_protocol
from gateway.files.errors import FileError
from gateway.files.options import ReadOptions
from gateway.files.reader import read_file
from store.model.schema import AttributeType

T0 = 1_767_605_400_000
POINTS = [
    *[(f"cpu,host=h{n % 3} load={n}.5,n={n}i", {"host": f"h{n % 3}", "load": n + 0.5, "n": n}) for n in range(20)],
    ('cpu n=1.5,at="2026-01-05T09:30:00Z",up=t', {"n": 1.5, "at": "2026-01-05T09:30:00Z", "up": True}),
    ('cpu,host=e\u0301 load="high",big=18446744073709551615u', {"host": "e\u0301", "load": "high", "big": 2**64 - 1}),
]
LINES = "".join(f"{text} {T0 + row}\n" for row, (text, _) in enumerate(POINTS)).encode()
OBJECTS = b"\n".join(
    orjson.dumps({"measurement": "cpu", **members, "time": T0 + row}) for row, (_, members) in enumerate(POINTS)
)


def describe(content, options):
    try:
        file = read_file(content, options)
    except FileError as error:
        return str(error)
    columns = [(one.name, one.kind) for one in file.columns]
    return columns, file.time, [record for piece in file.records() for record in zip(*piece, strict=True)]


@pytest.mark.parametrize("batch_rows", [7, 100])
@pytest.mark.parametrize(
    "options",
    [
        ReadOptions(),
        ReadOptions(time="time", key="host"),
        ReadOptions(time="now", key="n"),
        ReadOptions(time="at"),
        ReadOptions(key="a.b"),
        ReadOptions(types={"load": AttributeType.DOUBLE}),
        ReadOptions(types={"up": AttributeType.LONG}),
    ],
)
def test_points_give_the_columns_records_and_errors_of_their_objects(options, batch_rows, monkeypatch):
    monkeypatch.setattr(line_protocol, "BATCH_ROWS", batch_rows)
    monkeypatch.setattr("gateway.files.json_values.BATCH_ROWS", batch_rows)
    assert describe(LINES, options) == describe(OBJECTS, options)


@pytest.mark.parametrize(("decoded_bytes_max", "passes"), [(1 << 20, 1), (2_000, 2)])
def test_a_request_body_is_parsed_once_if_its_points_fit_the_limit(decoded_bytes_max, passes, monkeypatch):
    calls, convert = [], line_protocol.convert_points
    monkeypatch.setattr(
        line_protocol, "convert_points", lambda *args, **more: calls.append(1) or convert(*args, **more)
    )
    file = read_file(LINES, ReadOptions(time="time", rows_max=100, decoded_bytes_max=decoded_bytes_max))
    assert sum(len(piece.values) for piece in file.records()) == len(POINTS)
    assert len(calls) == passes


def test_lines_that_are_kept_follow_the_rules_of_the_topic():
    content, options = b"m,s=a s=1 %d\r\n" % T0, ReadOptions(key="s", keeps_lines=True)
    (piece,) = read_file(content, options).records()
    assert (piece.values, piece.keys, piece.times_ms) == ([content.strip()], [b"a"], [T0])
    with pytest.raises(FileError, match="line 1, column s: the point has more than one"):
        read_file(content)
    with pytest.raises(FileError, match="line 2, column f"):
        read_file(content + b"m f=+1", options)
