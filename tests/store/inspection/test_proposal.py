"""A proposal has the fields of the user's data."""

from store.inspection.located_records import SampledRecord
from store.inspection.proposal import propose
from store.inspection.samples import Sample
from tests.support.registry_fixtures import make_record, registered


def test_the_metadata_of_faust_records_is_not_proposed(tmp_path):
    value = b'{"__op": "c", "geo": {"x": 1, "__faust": {"ns": "app.Geo"}}, "__faust": {"ns": "app.Order"}}'
    proposal = propose("orders", None, Sample([SampledRecord(0, make_record(value))], registered(tmp_path, {})))
    assert ([one.name for one in proposal.attributes], proposal.omitted) == (["__op", "geo.x"], 0)
