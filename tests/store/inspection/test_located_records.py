from store.inspection.located_records import BatchRows, LocatedRecords, SampledRecord
from store.model.events import Record
from store.records.batches import encode_batch, locate_records, read_header


def test_parts_of_batches_keep_their_records_and_sizes():
    records = [
        Record(n, 10 * n, b"k%d" % n if n % 2 else None, b"v" * n if n % 3 else None, (("h", b"xy"),) * (n % 4))
        for n in range(9)
    ]
    batch = memoryview(encode_batch(records, base_offset=0))
    positions, ranges = locate_records(batch, read_header(batch)), [(2, 3, 7), (0, 0, 1), (1, 8, 9)]
    located = LocatedRecords([BatchRows(partition, positions, start, end) for partition, start, end in ranges])
    expected = [SampledRecord(partition, one) for partition, start, end in ranges for one in records[start:end]]
    assert (list(located), located[-1], located[1:3]) == (expected, expected[-1], expected[1:3])
    assert located.size_bytes == sum(one.size_bytes for one in expected)
    assert (list(LocatedRecords([])), LocatedRecords([]).size_bytes) == ([], 0)
