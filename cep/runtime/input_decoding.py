"""Chooses the pins of a merged stream, decodes its records with them, and warns about their attributes.

Workers, `backfill`, `verify` and `cep.testing` all decode through `InputDecoding`, so that their rows agree.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Final

import msgspec

from store.decoding.schema_cache import SchemaId, sort_schema_ids
from store.inspection.fix_commands import topics_command

from ..dsl.streams import MergeOutputs
from ..engine.app_warnings import NEW_VERSION, AppWarnings, QuotingWarning
from ..engine.attribute_checks import SAMPLE_RECORDS, InputSample, find_null_attributes, find_warnings
from ..engine.attribute_usage import find_absent_columns, find_usage
from ..engine.column_types import ColumnTypes, get_operand_types
from ..engine.columns import Columns
from ..engine.commit_metadata import compute_schema_chars_max
from ..engine.diagnostics import FIRST_MS
from ..engine.graph import StreamNode
from ..engine.input_decoder import InputDecoder
from ..engine.key_check import KeyCheck, ScatteredKeyError
from ..engine.pins import (
    SCHEMA_CHARS_MAX,
    Pin,
    TopicSource,
    list_fillable,
    pack_declarations,
    select_declarations,
)
from ..engine.records import to_columns
from ..engine.semantics import Semantics
from ..errors import PlanError, SourceError
from ..kafka.clients import Brokers, Topics
from ..kafka.record_samples import fetch_newest_records
from ..kafka.writer_schemas import WriterSchemas
from .changes import adapt_pin

# The pause between two samples of an input.
SAMPLE_EVERY_MS: Final = 60_000
NAMES_SHOWN_MAX: Final = 5
FOREIGN_IDS_MAX: Final = 10_000

Pins = Sequence[Pin | None]
"""A task's pin for each input. They are None for an app that first committed with a release without pins."""


class InputDecoding:
    """The decoding of one merged stream's inputs, shared by its tasks. `sources` describes the topics now."""

    def __init__(self, merge: MergeOutputs, on_warning: Callable[[str], None], brokers: Brokers | None = None) -> None:
        """Without `brokers`, the built-in schema registry is not used."""
        self.warnings = AppWarnings(on_warning)
        self.sources: list[TopicSource | None] = [None] * len(merge.plan.topics)
        self._plan = merge.plan
        self._outputs = [node for node, _ in merge.outputs]
        self._has_batches = merge.has_batches
        self._usage = merge.usage
        self._brokers = brokers if merge.plan.registry_url is None else None
        self._operator_count = merge.operator_count
        self._writer_schemas = WriterSchemas()
        self._mistyped_counts = Counter[tuple[str, str]]()
        self._samples: dict[int, InputSample] = {}
        # When each input's sample is checked if it has one, or else when the next one starts.
        self._due_ms: dict[int, int] = {}
        self._empty_topics: list[str] = []
        self._last_empty_s = 0.0

    # Pins

    async def fetch_sources(self, topics: Topics) -> list[TopicSource | None]:
        """Describe the input topics with a client that is not yet open."""
        async with topics:
            return [await topics.fetch_source(topic) for topic in self._plan.topics]

    def update_sources(self, sources: Sequence[TopicSource | None]) -> None:
        """Record the topics' current descriptions. Raises SourceError if a topic was replaced."""
        for topic, old, new in zip(self._plan.topics, self.sources, sources, strict=True):
            if old is not None and new is not None and old.topic_id != new.topic_id:
                raise make_replaced_error(topic)
        self.sources = [new or old for old, new in zip(self.sources, sources, strict=True)]

    def make_pins(self) -> list[Pin]:
        """Return the pins of a new app. Raises SourceError or PlanError if a strict app cannot have its schema."""
        return self._make_pins(is_strict=self._plan.is_strict)

    def adapt_pins(self, pins: Pins, resumed: Sequence[StreamNode]) -> Pins:
        """Return the pins of an app whose outputs have changed since its commit, except for the `resumed` ones."""
        usage = find_usage(resumed, len(pins), has_batches=self._has_batches)
        current = self._make_pins(is_strict=all(pin is not None and pin.is_strict for pin in pins))
        return [adapt_pin(pin, current[stream], usage, stream) for stream, pin in enumerate(pins)]

    def _make_pins(self, *, is_strict: bool) -> list[Pin]:
        pins: list[Pin] = []
        for stream, (topic, source) in enumerate(zip(self._plan.topics, self.sources, strict=True)):
            if source is None and self._plan.is_committed and is_strict:
                raise SourceError(
                    f"The app needs the schema of {topic!r}, which the cluster does not provide. Grant the app Read on"
                    " the topic."
                )
            chars_max = self._compute_schema_chars_max(stream)
            declarations = self._select_declarations(stream, None if is_strict else chars_max)
            if len(packed := pack_declarations(declarations)) > chars_max:
                is_reduced = chars_max < SCHEMA_CHARS_MAX
                raise PlanError(
                    f"The app uses {len(declarations)} attributes of {topic!r}, whose declarations take {len(packed)}"
                    f" characters in its committed offsets, but the limit is {chars_max}. Write select(…) with"
                    " the attributes that it needs before any function, join, match() or output."
                    + (f" Or divide its {self._operator_count} operators among several apps." if is_reduced else "")
                )
            topic_id = "" if source is None else source.topic_id
            has_built_in = self._brokers is not None and source is not None and source.has_built_in_registry
            pins.append(
                Pin(
                    topic_id,
                    packed,
                    is_strict,
                    has_registry=bool(self._get_registry_url(stream)) or has_built_in,
                    reads_header_ids=source is None or source.reads_header_ids,
                    reads_lines=source is not None and source.reads_lines,
                    is_corrected=True,
                    checks_keys=self._plan.key is not None,
                    converts_values=True,
                )
            )
        return pins

    def check_pins(self, pins: Pins) -> None:
        """Warn where a new app would decode the topics differently. Raises SourceError if a topic was replaced."""
        warnings: dict[str, str] = {}
        for stream, (topic, source, pin) in enumerate(zip(self._plan.topics, self.sources, pins, strict=True)):
            # In the opposite case, the samples show whether any value differs from that of a query.
            if not self._plan.is_strict and pin is not None and pin.is_strict:
                warnings["strict"] = (
                    "strict=False has no effect, because the app was first started without it. To apply it,"
                    f" {NEW_VERSION}."
                )
            if source is None and self._plan.is_committed:
                warnings[f"{topic} source"] = (
                    f"The cluster does not provide the schema of {topic!r}, so a new app reads only the top-level"
                    " members of its JSON values. Grant the app Read on the topic."
                )
            if source is None or pin is None:
                continue
            if pin.topic_id not in {"", source.topic_id}:
                raise make_replaced_error(topic)
            if pin.reads_lines != source.reads_lines:
                warnings[f"{topic} format"] = (
                    f"The setting value.format of {topic!r} has changed. The app continues with the format that it"
                    f" pinned at its first start. To adopt the change, {NEW_VERSION}."
                )
            chars_max = self._compute_schema_chars_max(stream)
            if len(pin.packed_schema) > chars_max:  # An earlier release reserved no room for the operators.
                chars_max = SCHEMA_CHARS_MAX
            pinned, current = pin.declarations, self._select_declarations(stream, None if pin.is_strict else chars_max)
            if omitted := sorted(self._select_declarations(stream, None).keys() - current.keys()):
                warnings[f"{topic} size"] = (
                    f"The schema of {topic!r} is too large for the app's committed offsets, so the app ignores the"
                    f" declarations of {_format_names(omitted)}. It still reads the top-level members of the values."
                )
            if changed := sorted(key for key in {*pinned, *current} if pinned.get(key) != current.get(key)):
                names = _format_names(changed)
                warnings[f"{topic} schema"] = (
                    f"The schema of {topic!r} has changed for {names}. The app continues with the schema that it pinned"
                    f" at its first start. To adopt the change, {NEW_VERSION}."
                )
        self.warnings.replace("pins", warnings)

    def _compute_schema_chars_max(self, stream: int) -> int:
        return compute_schema_chars_max(self._operator_count, has_registry=bool(self._get_registry_url(stream)))

    def _select_declarations(self, stream: int, chars_max: int | None) -> dict[str, str]:
        """Return the current declarations of the attributes that the app may use, or some that fit in `chars_max`."""
        source, names = self.sources[stream], self._usage.get_names(stream)
        if source is None or (schema := source.schema) is None:
            return {}
        used = select_declarations(schema, None if stream in self._usage.whole_streams else names)
        if chars_max is None or len(pack_declarations(used)) <= chars_max:
            return used
        # An app that is not strict must start whatever the schema's size, and can do without declarations of members.
        choices = (select_declarations(schema, one) for one in (names, names.intersection(list_fillable(schema))))
        return next((one for one in choices if len(pack_declarations(one)) <= chars_max), dict[str, str]())

    def _get_registry_url(self, stream: int) -> str:
        if self._plan.registry_url is not None:
            return self._plan.registry_url
        return "" if (source := self.sources[stream]) is None else source.registry_url

    # Checks of the newest records

    async def check_attributes(self, brokers: Brokers, pins: Pins) -> list[str]:
        """Check the attributes that a new app names. Return the topics that must first get records.

        A producer's first records may be of one kind, so those of a topic that was empty are judged after `FIRST_MS`.
        Raises PlanError if an attribute has no value, and RegistryUnavailableError.
        """
        now_s = asyncio.get_running_loop().time()
        try:
            empty_topics = await self._check_outputs(brokers, pins, self._outputs)
        except PlanError:
            if self._empty_topics and now_s - self._last_empty_s < FIRST_MS / 1000:
                return self._empty_topics
            raise
        self._empty_topics, self._last_empty_s = empty_topics, now_s
        return empty_topics

    async def check_added_outputs(self, brokers: Brokers, pins: Pins, resumed: Sequence[StreamNode]) -> None:
        """Check the attributes of a changed app's new outputs. The `resumed` ones do not wait for an empty topic."""
        if added := [node for node in self._outputs if node not in resumed]:
            await self._check_outputs(brokers, self.adapt_pins(pins, resumed), added)

    async def _check_outputs(self, brokers: Brokers, pins: Pins, outputs: Sequence[StreamNode]) -> list[str]:
        usage = find_usage(outputs, len(pins), optional=self._plan.optional)
        samples = await self._fetch_samples(brokers, pins) if usage.required else []
        return self.require_values(samples, outputs)

    def require_values(
        self, samples: Sequence[InputSample], outputs: Sequence[StreamNode], advice: str = ""
    ) -> list[str]:
        """Raise PlanError for attributes that would always be null. Return the empty topics that leave doubt."""
        optional = self._plan.optional
        if absent := find_absent_columns(outputs, optional):
            raise PlanError("\n".join(absent))
        usage = find_usage(outputs, len(self._plan.topics), optional=optional)
        problems, empty_topics = find_null_attributes(usage, samples)
        if problems:
            raise PlanError(
                "\n".join(problems) + f"\nIf an attribute is rare, list it in merge(…, optional=[…]).{advice}"
            )
        return empty_topics

    async def check_keys(self, brokers: Brokers, pins: Pins) -> None:
        """Look for a key in two partitions. Raises ScatteredKeyError or RegistryUnavailableError."""
        if self._plan.key is None or not _checks_keys(pins):
            return
        check = KeyCheck(self._plan.key, self._outputs, self._plan.since_ms)
        for sample in await self._fetch_samples(brokers, pins):
            for (partition, record), attributes in zip(sample.records, sample.attributes, strict=True):
                check.add(partition, record.timestamp_ms, attributes)
        if check.problem is not None:
            self.report_scattered_key(check.problem, pins)

    def report_scattered_key(self, problem: QuotingWarning, pins: Pins) -> None:
        """Raise ScatteredKeyError, or warn if the app was started by a release that tolerated such keys."""
        if _checks_keys(pins):
            raise ScatteredKeyError(problem.text)
        self.warnings.add(QuotingWarning(*(f"ROWS MAY BE WRONG: {text}" for text in problem)))

    async def _fetch_samples(self, brokers: Brokers, pins: Pins) -> list[InputSample]:
        samples = [self.make_sample(stream, decoder) for stream, decoder in enumerate(self.make_decoders(pins))]
        for stream, sample in enumerate(samples):
            for records in await fetch_newest_records(brokers, sample.topic, SAMPLE_RECORDS):
                columns = to_columns(records)
                await self._decode(stream, sample.decoder, columns)
                sample.add(columns)
        return samples

    # Decoding

    def make_decoders(self, pins: Pins) -> list[InputDecoder]:
        may_use_built_in = self._brokers is not None
        return [
            InputDecoder(pin, self._usage, stream, may_use_built_in=may_use_built_in) for stream, pin in enumerate(pins)
        ]

    def make_semantics(self, pins: Pins, updates_from_ms: int | None = None) -> Semantics:
        """Return the behaviour of a task with these pins. Without pins, only its warnings depend on the types."""
        types: dict[str, ColumnTypes] = {}
        for topic, pin, source in zip(self._plan.topics, pins, self.sources, strict=True):
            known = source if pin is None else pin
            types[topic] = get_operand_types(known and known.schema, pin)
        is_corrected = all(pin is not None and pin.is_corrected for pin in pins)
        return Semantics(types, self.warnings, is_corrected=is_corrected, updates_from_ms=updates_from_ms)

    async def decode(self, stream: int, decoder: InputDecoder, records: Columns) -> None:
        """Set the records' attributes. The decoder's pin may change. Raises RegistryUnavailableError or SourceError."""
        await self._decode(stream, decoder, records)
        self._observe(stream, decoder, records)

    def decode_blocking(self, stream: int, decoder: InputDecoder, records: Columns) -> None:
        """Do the same as `decode` without an event loop."""
        while missing := decoder.decode(records):
            self._provide(stream, decoder, missing)
        self._observe(stream, decoder, records)

    async def _decode(self, stream: int, decoder: InputDecoder, records: Columns) -> None:
        if len(decoder.foreign_ids) > FOREIGN_IDS_MAX:
            decoder.foreign_ids.clear()
        while missing := decoder.decode(records):
            has_url = decoder.pin is not None and decoder.pin.has_registry and self._get_registry_url(stream)
            if has_url or self._brokers is None:
                await asyncio.to_thread(self._provide, stream, decoder, missing)
            else:
                await self._writer_schemas.provide_built_in(self._brokers, self._plan.topics[stream], decoder, missing)

    def _provide(self, stream: int, decoder: InputDecoder, ids: Iterable[SchemaId]) -> None:
        for schema_id in sort_schema_ids(ids):
            self._writer_schemas.provide(self._get_registry_url(stream), self._plan.topics[stream], decoder, schema_id)

    # Warnings

    def _observe(self, stream: int, decoder: InputDecoder, records: Columns) -> None:
        topic = self._plan.topics[stream]
        for schema_id in () if decoder.pin is None else decoder.pin.denied_ids:
            self.warnings.add(
                f"The schema registry had no usable schema {schema_id} when the app first needed it, so the records of"
                f" {topic!r} with this id have no attributes. If it is registered later, {NEW_VERSION}."
            )
        advice = f"To see the cause, run: {topics_command('describe', topic)}" if decoder.mistyped_counts else ""
        if advice and decoder.pin is not None and not decoder.pin.converts_values:
            advice = f"To read numbers in quotes and fractions as queries do, {NEW_VERSION}. {advice}"
        for name in self._usage.get_names(stream) & decoder.mistyped_counts.keys():
            self._mistyped_counts[topic, name] += decoder.mistyped_counts[name]
            self.warnings.add(
                f"Values of {name!r} in {topic} do not have the declared type and are read as null, so far"
                f" {self._mistyped_counts[topic, name]:,}. {advice}",
                "mistyped",
                (topic, name),
            )
        if stream not in self._samples and stream not in self._due_ms:
            self._samples[stream] = self.make_sample(stream, decoder)
        if (sample := self._samples.get(stream)) is not None:
            if decoder.registered.kinds:
                sample.decoder = decoder  # Each task has only the writer schemas that it needed.
            sample.add(records)

    def check_samples(self, now_ms: int | None) -> None:
        """Update the warnings from the samples that are full or old enough. Pass None after the last record."""
        for stream in range(len(self._plan.topics)):
            if (sample := self._samples.get(stream)) is None:
                if now_ms is not None and self._due_ms.get(stream, now_ms) <= now_ms:
                    self._due_ms.pop(stream, None)
            elif (
                now_ms is None
                or len(sample) >= SAMPLE_RECORDS
                or self._due_ms.setdefault(stream, now_ms + FIRST_MS) <= now_ms
            ):
                self.warnings.replace(stream, find_warnings(sample, self._usage, stream, self._plan.optional))
                del self._samples[stream]
                self._due_ms[stream] = (now_ms or 0) + SAMPLE_EVERY_MS

    def make_sample(self, stream: int, decoder: InputDecoder) -> InputSample:
        source = self.sources[stream]
        return InputSample(self._plan.topics[stream], source and source.schema, decoder)


def _checks_keys(pins: Pins) -> bool:
    return all(pin is not None and pin.checks_keys for pin in pins)


def _format_names(names: Sequence[str]) -> str:
    return ", ".join(map(repr, names[:NAMES_SHOWN_MAX])) + ", …" * (len(names) > NAMES_SHOWN_MAX)


def inherit_pins(pins: Pins) -> Pins:
    """Return the pins for a task without commits, given those of another task. It asks the registry for itself."""
    return [None if pin is None else msgspec.structs.replace(pin, denied_ids=()) for pin in pins]


def make_replaced_error(topic: str) -> SourceError:
    return SourceError(
        f"The topic {topic!r} is not the one that the app has read. After a restore with the app's offsets, or the"
        " promotion of a standby, restart the app. If the topic was deleted and created again, the app's progress does"
        f" not apply to it. To read the new topic, {NEW_VERSION}."
    )
