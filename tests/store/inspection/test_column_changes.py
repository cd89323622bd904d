"""The order of a table's columns shows whether a name has passed from one column to another."""

import pytest

from store.decoding.table_versions import SourceColumn, TableVersion
from store.inspection.column_changes import ChangeKind, find_change
from store.model.field_paths import FieldPath
from store.model.fields import AttributeType, Field


def make_version(names):
    return TableVersion((), dict.fromkeys(names.split(), SourceColumn("int32", is_optional=True, has_default=False)))


@pytest.mark.parametrize(
    ("before", "after", "reused"),
    [
        ("a b", "old b a", "a old"),
        ("a b", "a old b", "b old"),
        ("a b", "old_a old_b a b", "a b old_a old_b"),
        ("a b new", "old b a", "a new old"),
        ("a b c", "c b a", "a c"),
        ("a b", "inserted a b", ""),
        ("a b", "a b added", ""),
        ("a b", "renamed b", ""),
        ("a b c", "b c a", ""),
        ("a b c", "b c", ""),
        ("a b", "b added", ""),
    ],
)
def test_a_reused_name_differs_from_an_inserted_moved_or_dropped_column(before, after, reused):
    versions = [make_version(before), make_version(after)]
    found = set()
    for name in f"{before} {after}".split():
        change = find_change(versions, 0, Field(AttributeType.JSON, FieldPath((name,))))
        if change is not None and change.kind is ChangeKind.REUSED:
            found.add(name)
    assert found == set(reused.split())
