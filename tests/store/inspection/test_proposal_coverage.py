"""A proposal says when its sample may lack measurements."""

import pytest

from store.inspection.located_records import SampledRecord
from store.inspection.proposal import propose
from store.inspection.samples import Sample
from store.model.events import Record


@pytest.mark.parametrize(("step_ms", "note_count"), [(1, 1), (100, 0)])
def test_a_sample_of_less_than_a_minute_of_metrics_has_a_note(step_ms, note_count):
    records = [SampledRecord(0, Record(at, at * step_ms, None, b"m%d x=1" % (at % 2))) for at in range(1_000)]
    assert len(propose("t", None, Sample(records, reads_lines=True)).notes) == note_count
