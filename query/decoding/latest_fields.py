"""Caches the undeclared fields of `__latest` by record, because its blocks change with every update of a key."""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from collections.abc import Hashable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from store.encoding.arrow_buffers import from_numpy
from store.model.blocks import Block, Column
from store.model.fields import Field
from store.query.column_arrays import to_arrow_array, to_column
from store.query.latest_source import LatestSource
from store.runs.predicate_pushdown import EVENT_KEY_COLUMNS

from .decoder import PAYLOAD, RecordDecoder


class _FindingError(Exception):
    """The records have shown the statement something besides their values."""


def try_read_latest(
    decoder: RecordDecoder, source: LatestSource, events: Block, fields: Mapping[str, Field]
) -> dict[str, Column] | None:
    """Return the fields of some events, or None if the statement must decode them for its checks and warnings."""
    import pyarrow as pa

    def list_keys() -> list[Hashable]:
        known = frozenset(decoder.writers), frozenset(decoder.is_enveloped)
        return [one and (one, known) for one in decoder.describe_states(fields)]

    def decode(new: Block, lacking: Sequence[Hashable]) -> list[Any]:
        arrays = [*map(from_numpy, (new.timestamps, new.partitions, new.offsets)), *source.fetch_uncached(new, PAYLOAD)]
        batch = pa.RecordBatch.from_arrays(arrays, names=[*EVENT_KEY_COLUMNS, *PAYLOAD])
        columns, verdicts, misfits = decoder.read(batch, fields)
        is_news = any(one.faults or one.is_enveloped.keys() - decoder.is_enveloped.keys() for one in verdicts)
        is_news |= any(tally.converted_count for one in verdicts for tally in one.tallies.values())
        if is_news or misfits or None in verdicts[0].schemas.values() or keys != list_keys():
            raise _FindingError
        return [to_arrow_array(columns[name]) for name, key in zip(fields, keys, strict=True) if key in lacking]

    with suppress(_FindingError, OverflowError):
        if all(keys := list_keys()):
            found = dict(zip(fields, map(to_column, source.read_columns(events, keys, decode)), strict=True))
            for name, field in fields.items():
                decoder.fidelities[field.path].observe(field, partial(found.__getitem__, name))
            return found
    return None
