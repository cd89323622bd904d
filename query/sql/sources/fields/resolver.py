"""Resolves the undeclared fields of one statement, and gives its tables their columns."""

from collections.abc import Callable, Collection, Generator, Hashable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Final

from sharding.api.consistency import Finality
from sharding.api.node import NodeApi
from sharding.api.streams import StreamSnapshot
from sharding.errors import TimedOutError
from store.errors import InvalidQueryError
from store.inspection.evolution_warnings import find_evolution_warnings, omit_source_changes
from store.inspection.topic_warnings import TopicWarning
from store.inspection.verdicts import are_strays
from store.model.events import ALL_TIME, TimeRange
from store.model.field_paths import FieldPath
from store.model.fields import AttributeType, Field
from store.model.schema import Schema
from store.query.latest_records import LatestRecords
from store.query.planner import ScanPlan

from ....decoding.decoder import RecordDecoder, add_attributes
from ....decoding.edge_scan import SEARCHED
from ....decoding.fidelity import Fidelity
from ....decoding.field_uses import CASTS, Use
from ....snapshots import release_snapshots, take_snapshots
from ...analysis.lineage import list_stored
from ...binding.binder import USER, bind_names
from ...binding.bindings import Binding, Candidate, Column, Need, Reference
from ...binding.statement import Statement
from ...engine.executor import StatementExecutor
from ...syntax.column_hints import find_unknown_name
from ...syntax.quoting import quote_name
from ...syntax.syntax_tree import Json, fold_name
from .attribute_types import NewAttributes, choose_attributes, iter_summed
from .hidden_names import HiddenFields
from .messages import (
    describe_unknown,
    iter_fault_warnings,
    iter_spelling_warnings,
    warn_slow,
    warn_type,
)
from .rewriting import NamedField, RewrittenStatement, add_fields, find_providers
from .search import FieldSearch
from .short_names import ShortName, bind_short_names, find_short_name
from .source import FieldSource, MisfitError
from .uses import find_uses

SLOW_RECORDS_MIN: Final = 100_000
"""A statement that decodes this many records gets a warning with the command that declares its fields."""
_AS_TEXT: Final = Use.SPELLING | Use.DOCUMENT


class FieldResolver:
    """The undeclared fields of one statement. With `is_exhaustive`, their types are checked against every record."""

    def __init__(
        self,
        node: NodeApi,
        statement: Statement,
        names: Binding,
        parameters: Mapping[str, object],
        *,
        is_exhaustive: bool,
    ) -> None:
        self._node = node
        self._statement = statement
        self._names = names
        self._parameters = parameters
        self._is_exhaustive = is_exhaustive
        self._rewritten = RewrittenStatement(statement, {})
        self._named_columns: list[tuple[str, str]] = []
        self._sources: list[tuple[str, FieldSource]] = []
        topics = {topic for one in names.references for topic, _ in self._list_sought(one)}
        self._searches = {one: self._make_search(one) for one in sorted(topics)}

    async def resolve(
        self,
        snapshots: Mapping[str, StreamSnapshot],
        spans: Mapping[str, TimeRange],
        select_latest: Callable[[], Mapping[str, LatestRecords]],
        hidden: HiddenFields,
        executor: StatementExecutor,
    ) -> Statement:
        """Find the fields in the topics' snapshots, and return the statement with them.

        `spans` has the time ranges of the snapshots. A name that is not found stays as it is, for DuckDB to bind or
        reject. Raises: the errors of an event query.
        """
        await executor.run(lambda _: self._find(snapshots, spans))
        # A time range may lack a field, have only markers in it, or have no events at all.
        unsure = [*self._group_missing()]
        unsure += [
            topic for topic, search in self._searches.items() if search.list_respelled() or search.list_untyped()
        ]
        if wider := {topic: ALL_TIME for topic in unsure if spans[topic] != ALL_TIME}:
            whole = await take_snapshots(self._node, wider, Finality.NO_ATTRIBUTES)
            try:
                await executor.run(lambda _: self._find_elsewhere(whole))
            finally:
                release_snapshots(whole.values())
        for topic, search in self._searches.items():  # A filter or a limit may keep the scan from the exact spelling.
            paths = frozenset(search.list_unsearched())
            if paths and isinstance(await hidden.search(topic, paths, spans[topic], executor), FieldPath):
                prefer = partial(search.prefer_exact, snapshots[topic].scan_plan, spans[topic], is_exhaustive=True)
                await executor.run(lambda _, prefer=prefer: prefer())
        with self.explain_errors():
            await executor.run(lambda _: self._rewrite(snapshots, spans))
            if mixed := {one: self._make_search(one) for one in self._searches if self._list_mixed_latest(one)}:
                await executor.run(lambda _: self._retype(mixed, select_latest()))
        return self._rewritten.statement

    def extend_schema(self, table: str, schema: Schema | None) -> Schema | None:
        return add_attributes(schema, fields) if (fields := self.get_fields(table)) else schema

    def find_quoted_numbers(self, table: str, column: str) -> Fidelity | None:
        """Return the facts about a column, if it is a text field that holds mostly numbers."""
        if (field := self.get_fields(table).get(column)) is None or not field.kind.is_text:
            return None
        return found if (found := self._get_search(table).decoder.fidelities[field.path]).longest else None

    def has_quoted_numbers(self) -> bool:
        columns = self._rewritten.columns
        return any(self.find_quoted_numbers(table, column) for table in columns for column in columns[table])

    def trace_quoted_numbers(self, expressions: Iterable[Json | Column], binding: Binding) -> dict[Fidelity, str]:
        """Return the text fields of numbers whose values these expressions may have, with their names."""
        found: dict[Fidelity, str] = {}
        for table, column in list_stored(expressions, binding):
            field = self.find_quoted_numbers(table, column)
            if field is not None:
                found[field] = column
        return found

    def is_mixed(self, fidelity: Fidelity) -> bool:
        """Return whether a field is text only because no other type holds its values."""
        return any(
            search.decoder.fidelities[search.found[name].field.path] is fidelity
            for search in self._searches.values()
            for name in search.mixed
        )

    def has_far_time(self, table: str, column: str) -> bool:
        field = self.get_fields(table).get(column)
        return field is not None and self._get_search(table).decoder.fidelities[field.path].has_far_time

    def extend_scan(self, table: str, scan: ScanPlan, span: TimeRange, *, may_compute: bool) -> ScanPlan:
        """Return the events of a table with its fields, if it has any."""
        if not (fields := self.get_fields(table)):
            return scan
        source = FieldSource(scan, span, self._get_search(table).decoder, fields, may_compute=may_compute)
        unsearched = self._get_search(table).list_unsearched()
        source.probes = {f"exact {one.text}": Field(AttributeType.JSON, one) for one in unsearched}
        self._sources.append((self._rewritten.statement.tables[table], source))
        return source.make_plan()

    def finish_start(self, reported: Collection[TopicWarning], *, is_complete: bool) -> list[TopicWarning]:
        """Return the warnings of a statement that has started, or with `is_complete` has read all rows. Blocks.

        Before a longer result is sent, more records are checked, because the statement cannot restart with a wider
        type once it has sent rows. The warnings that are already `reported` are not repeated. Raises: MisfitError.
        """
        for topic, source in () if is_complete else self._sources:
            if not self._searches[topic].is_verified:
                source.check_types(SEARCHED)
        warnings = [*self._iter_name_warnings()]
        for topic, search in self._searches.items():
            if fields := self._list_topic_fields(topic):
                sources = [one for name, one in self._sources if name == topic]
                self._count_faults(topic, is_complete=is_complete)
                warnings += self._iter_record_warnings(topic, reported)
                counts = [one.decoded_count if is_complete else one.count for one in sources]
                if max(search.searched_count, sum(counts)) >= SLOW_RECORDS_MIN:
                    warnings.append(warn_slow(search.decoder, fields))
        return warnings

    def describe_findings(self) -> Hashable:
        """Return a value that changes when the scans find a reason for another kind of warning. It is quick."""
        findings: list[Hashable] = []
        for search in self._searches.values():
            decoder = search.decoder
            rounded = [fidelity.rounded is not None for fidelity in [*decoder.fidelities.values()]]
            faults = {(key, are_strays(one.count, one.total)) for key, one in decoder.collect_faults().items()}
            findings.append((frozenset(faults), decoder.writer_count, *rounded))
        return tuple(findings)

    def list_warnings(self, reported: Collection[TopicWarning]) -> list[TopicWarning]:
        """Return the warnings about the records that have been decoded so far. Blocks."""
        warnings = [*self._iter_name_warnings()]
        for topic in filter(self._list_topic_fields, self._searches):
            self._count_faults(topic, is_complete=False)
            warnings += self._iter_record_warnings(topic, reported)
        return warnings

    def _count_faults(self, topic: str, *, is_complete: bool) -> None:
        """Count the known faults in the whole queried range, because only that shows whether they are strays."""
        search = self._searches[topic]
        sources = [source for name, source in self._sources if name == topic]
        # The check of types has one range for all tables of a topic, and reads all records instead of the latest.
        has_checked_others = len(sources) > 1 or self._is_latest(topic)
        # It counts by the statement's names, and the warnings need those of the records.
        if search.is_verified and not has_checked_others and not search.list_respelled():
            return
        known = search.decoder.collect_faults()
        if has_checked_others:
            search.decoder.forget_faults(known)
        if is_complete:
            # The statement has read all that it needs, so a fault that it has not met cannot affect its result.
            sources = [source for source in sources if source.met_faults]
            search.decoder.forget_faults(known.keys() - {key for source in sources for key in source.met_faults})
        if known or is_complete:
            for source in sources:
                source.count_faults()

    def describe_used(self) -> list[TopicWarning]:
        """Return, for each topic whose fields the statement uses, a warning with the command that declares them."""
        fields = {topic: self._list_topic_fields(topic) for topic in self._searches}
        return [warn_slow(self._searches[topic].decoder, one) for topic, one in fields.items() if one]

    def choose_attributes(self, binding: Binding, whole: Mapping[str, StreamSnapshot]) -> dict[str, NewAttributes]:
        """Return, by topic, the attributes that replace the statement's fields. Blocks. Raises: InvalidQueryError."""
        (statement, columns), found = self._rewritten, dict[str, NewAttributes]()
        sums = [*iter_summed(binding, is_postgresql=statement.is_postgresql)]
        for topic in filter(self._list_used_names, self._searches):
            tables, scan = self._list_tables(topic), whole[topic].scan_plan
            summed = [columns[table][one] for table, one in sums if table in tables and one in columns[table]]
            found[topic] = choose_attributes(self._searches[topic], scan, self._list_used_names(topic), summed)
        return found

    @contextmanager
    def explain_errors(self) -> Generator[None]:
        """Add what is known about the fields to the errors of binding and running the statement."""
        try:
            yield
        except MisfitError:
            raise
        except InvalidQueryError as error:
            if (unknown := self._find_unknown(str(error))) is not None:
                raise InvalidQueryError(self._describe_unknown(unknown)) from error
            if notes := [one.message for one in self._iter_name_warnings()]:
                raise InvalidQueryError("\n".join([str(error), *notes])) from error
            raise
        except TimedOutError as error:
            notes = [one.message for one in self.describe_used()]
            raise TimedOutError(" ".join([str(error), *notes])) from error

    def _find(self, snapshots: Mapping[str, StreamSnapshot], spans: Mapping[str, TimeRange]) -> None:
        """Sample the topics for all names, and search those for required names that have not been found."""
        for topic, names in self._group_sought(lambda _: True).items():
            if topic in snapshots:
                self._searches[topic].sample(snapshots[topic].scan_plan, spans[topic], names)
        for topic in snapshots:
            if names := self._group_missing().get(topic):
                self._searches[topic].search(snapshots[topic].scan_plan, spans[topic], names)
            if topic in self._searches:
                scan = snapshots[topic].scan_plan
                self._searches[topic].prefer_exact(scan, spans[topic], is_exhaustive=self._is_exhaustive)

    def _find_elsewhere(self, whole: Mapping[str, StreamSnapshot]) -> None:
        """Seek names and types in the whole of some topics, without adopting the faults of those records."""
        known = {topic: {*self._searches[topic].found.items()} for topic in whole}
        untyped = {topic: self._searches[topic].list_untyped() for topic in whole}
        self._find(whole, dict.fromkeys(whole, ALL_TIME))
        for topic in whole:
            search = self._searches[topic]
            added = [name for name, _ in search.found.items() - known[topic]]
            search.disregard_other_ranges({*added, *untyped[topic]})

    def _make_search(self, topic: str) -> FieldSearch:
        return FieldSearch(RecordDecoder(self._node.topics.get(topic), self._node.streams.writer_schemas))

    def _list_mixed_latest(self, topic: str) -> list[str]:
        """Return the fields with mixed values that the statement reads only from `__latest`, and not as text."""
        (statement, columns), search = self._rewritten, self._searches[topic]
        tables = [one for one in self._list_tables(topic) if one not in statement.latest]
        names = {*search.mixed, *search.partly_converted} - {name for one in tables for name in columns[one].values()}
        uses = {one: search.decoder.fidelities[search.found[one].field.path].use for one in names}
        return sorted(one for one, use in uses.items() if use not in CASTS and not use & _AS_TEXT)

    def _retype(self, searches: Mapping[str, FieldSearch], latest: Mapping[str, LatestRecords]) -> None:
        for topic, other in searches.items():
            names = self._list_mixed_latest(topic)
            self._searches[topic].adopt_types(other, latest[topic].plan, names, is_exhaustive=self._is_exhaustive)

    def _rewrite(self, snapshots: Mapping[str, StreamSnapshot], spans: Mapping[str, TimeRange]) -> None:
        for search in self._searches.values():
            search.accept_null_fields()
        for one in self._names.references:
            # DuckDB would call its function of that name.
            if one.need is Need.REQUIRED and not self._find_providers(one) and fold_name(one.levels[0][0].name) == USER:
                raise InvalidQueryError(self._describe_unknown(one))
        short = {id(one.node): found for one in self._names.references if (found := self._find_short_name(one))}
        self._statement = bind_short_names(self._statement, [*short.values()])
        remaining = [one for one in self._names.references if id(one.node) not in short]
        self._names = replace(self._names, references=remaining)
        self._rewritten = add_fields(self._statement, self._names, self._look_up)
        tables = {name: self._node.topics.find(one) for name, one in self._rewritten.statement.tables.items()}
        schemas = {name: self.extend_schema(name, one.schema) for name, one in tables.items() if one is not None}
        uses = find_uses(bind_names(self._rewritten.statement.tree, schemas, {}), self._parameters)
        self._named_columns = [*uses]
        for table, columns in self._rewritten.columns.items():
            for column, name in columns.items():
                self._get_search(table).set_use(name, uses.get((table, column), Use.OTHER))
        for topic, search in self._searches.items():
            if names := self._list_used_names(topic):
                search.verify(snapshots[topic].scan_plan, spans[topic], names, is_exhaustive=self._is_exhaustive)
                search.count_spellings(snapshots[topic].scan_plan, spans[topic], names)
                _reject_hidden_words(search, names)

    def _find_short_name(self, reference: Reference) -> ShortName | None:
        """Return the attribute that has the reference's field under its full name, if any."""
        if len(providers := self._find_providers(reference)) != 1:
            return None
        candidate, named = providers[0]
        schema = self._get_search(min(candidate.item.relation.tables)).decoder.topic.schema
        if schema is None or (found := find_short_name(reference, candidate, schema)) is None:
            return None
        return found if schema.field(found.column).path == named.field.path else None

    def _look_up(self, table: str, name: str) -> NamedField | None:
        search = self._searches.get(self._statement.tables[table])
        return None if search is None or fold_name(name) in search.declared else search.found.get(name)

    def _find_providers(self, reference: Reference) -> list[tuple[Candidate, NamedField]]:
        return find_providers(reference, self._look_up)

    def _list_sought(self, reference: Reference) -> list[tuple[str, str]]:
        """Return the topic and the name of each field that a reference may mean."""
        candidates = (one for level in reference.levels for one in level)
        return [(self._statement.tables[table], one.name) for one in candidates for table in one.item.relation.tables]

    def _group_sought(self, is_wanted: Callable[[Reference], bool]) -> dict[str, set[str]]:
        """Return the names that some references may mean and that have not been found, by topic."""
        names: dict[str, set[str]] = {}
        for topic, name in (
            pair for one in filter(is_wanted, self._names.references) for pair in self._list_sought(one)
        ):
            search = self._searches[topic]
            if name not in search.found or name in search.list_untyped():
                names.setdefault(topic, set()).add(name)
        return names

    def _group_missing(self) -> dict[str, set[str]]:
        def is_missing(one: Reference) -> bool:
            return one.need is not Need.OPTIONAL and not self._find_providers(one._replace(levels=one.levels[:1]))

        return self._group_sought(is_missing)

    def _get_search(self, table: str) -> FieldSearch:
        return self._searches[self._rewritten.statement.tables[table]]

    def get_fields(self, table: str) -> dict[str, Field]:
        columns = self._rewritten.columns.get(table, {})
        return {column: self._get_search(table).found[name].field for column, name in columns.items()}

    def _is_latest(self, topic: str) -> bool:
        return all(table in self._rewritten.statement.latest for table in self._list_tables(topic))

    def _list_tables(self, topic: str) -> list[str]:
        return [one for one in self._rewritten.columns if self._rewritten.statement.tables[one] == topic]

    def _list_used_names(self, topic: str) -> list[str]:
        return [*{name: None for one in self._list_tables(topic) for name in self._rewritten.columns[one].values()}]

    def _list_topic_fields(self, topic: str) -> dict[str, Field]:
        return {column: field for one in self._list_tables(topic) for column, field in self.get_fields(one).items()}

    def _iter_name_warnings(self) -> Iterator[TopicWarning]:
        for topic, search in self._searches.items():
            yield from filter(None, (warn_type(search, one) for one in self._list_used_names(topic)))

    def _iter_record_warnings(self, topic: str, reported: Collection[TopicWarning]) -> Iterator[TopicWarning]:
        search, fields = self._searches[topic], self._list_topic_fields(topic)
        yield from iter_fault_warnings(search.decoder, fields, reported, self._list_attribute_paths(topic))
        yield from iter_spelling_warnings(search, self._list_used_names(topic))
        changes = find_evolution_warnings(topic, add_attributes(None, fields), search.decoder.load_roots())
        warnings = [change.warning for change in changes]
        yield from omit_source_changes(warnings) if self._is_latest(topic) else warnings

    def _list_attribute_paths(self, topic: str) -> list[FieldPath]:
        """Return the paths of a topic's attributes that the statement names."""
        schema, tables = self._searches[topic].decoder.topic.schema, self._rewritten.statement.tables
        if schema is None:
            return []
        named = {column for table, column in self._named_columns if tables.get(table) == topic}
        decoded = schema.attributes.keys() - schema.computed.keys()
        return [schema.field(column).path for column in decoded & named]

    def _find_unknown(self, message: str) -> Reference | None:
        """Return the reference without a field that an error of DuckDB is about, if any."""
        if (name := find_unknown_name(message)) is None:
            return None
        missing = [one for one in self._names.references if one.need is Need.REQUIRED and not self._find_providers(one)]
        return next((one for one in missing if f".{name}." in f".{one.levels[0][0].name.lower()}."), None)

    def _describe_unknown(self, reference: Reference) -> str:
        topics = dict.fromkeys(topic for topic, _ in self._list_sought(reference))
        return describe_unknown(reference.levels[0][0].name, [self._searches[one] for one in topics])


def _reject_hidden_words(search: FieldSearch, names: Iterable[str]) -> None:
    for name in names:
        column, field = search.found[name]
        if search.decoder.fidelities[field.path].hides_words(field):
            quoted = quote_name(column)
            raise InvalidQueryError(
                f"The statement needs the numbers of the field {column}, in which words are null, but also looks for"
                f" a word in it. Write TRY_CAST({quoted} AS DOUBLE) for each use of the numbers, and"
                f" CAST({quoted} AS VARCHAR) for the words."
            )
