"""A proposal has the fields of the user's data."""

import json

import pytest

from store.inspection.located_records import SampledRecord
from store.inspection.proposal import propose
from store.inspection.samples import Sample
from store.model.schema import Schema
from store.query.column_arrays import to_arrow_array
from tests.support.registry_fixtures import make_record, registered


def test_the_metadata_of_faust_records_is_not_proposed(tmp_path):
    value = b'{"__op": "c", "geo": {"x": 1, "__faust": {"ns": "app.Geo"}}, "__faust": {"ns": "app.Order"}}'
    proposal = propose("orders", None, Sample([SampledRecord(0, make_record(value))], registered(tmp_path, {})))
    assert ([one.name for one in proposal.attributes], proposal.omitted) == (["__op", "geo.x"], 0)


@pytest.mark.parametrize(
    ("template", "name"),
    [
        ('cpu,rack=r{few},host=h{unique} note="n{unique}",load=1', "host"),
        ('{{"trace": "t{unique}", "device": {{"id": {few}}}, "kind": "a"}}', "device.id"),
        ('{{"trace": "t{unique}", "count": {few}}}', None),
    ],
)
def test_the_attribute_of_a_series_is_suggested_as_an_index(template, name):
    values = [template.format(unique=number, few=number % 12).encode() for number in range(48)]
    proposal = propose("t", None, sample := Sample([SampledRecord(0, make_record(one)) for one in values]))
    assert (proposal.index and proposal.index.name) == name
    assert name is None or proposal.index.command.endswith(f"--indexes {name}")
    assert "--indexes" not in proposal.command
    assert propose("t", Schema.of({"a": "long"}, (), ["a"]), sample).index is None


@pytest.mark.parametrize(
    ("number", "kind"),
    [
        *((one, "string") for one in (2**63 + 1, -(2**63) - 1, 10**29 + 1)),
        *((one, "double") for one in (2**64, 1.5e30)),
        (2**63 - 1, "long"),
    ],
)
def test_a_whole_number_that_a_double_would_round_is_proposed_as_text(number, kind):
    sample = Sample([SampledRecord(0, make_record(f'{{"n": {one}}}'.encode())) for one in (number, 5)])
    [attribute] = propose("t", None, sample).attributes
    assert attribute.declaration.split()[0] == kind
    column = sample.decode(Schema.of({"n": attribute.declaration})).columns["n"]
    assert to_arrow_array(column)[0].as_py() == (str(number) if kind == "string" else number)


@pytest.mark.parametrize(
    ("values", "declaration"),
    [
        ([1, "N/A", "", "-"], "long"),
        (["1.5", "n/a", "null"], "double"),
        ([True, ""], "boolean"),
        (["2026-01-05T09:30:00Z", "", ""], "timestamp"),
        (["NA", "US"], "string"),
        (["", "N/A"], "string"),
        ([17, "a"], "string"),
    ],
)
def test_markers_are_nulls_for_the_choice_of_a_type_and_of_the_time_field(values, declaration):
    records = [SampledRecord(0, make_record(json.dumps({"created": one}).encode())) for one in values]
    proposal = propose("t", None, Sample(records))
    assert [one.declaration for one in proposal.attributes] == [declaration]
    assert (proposal.time, proposal.text_numbers) == (None, ())
