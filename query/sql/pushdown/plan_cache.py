"""The cache of plans for statements that the node computes without DuckDB.

Statements share a plan if they differ only in the literals of WHERE, LIMIT and OFFSET. A regular expression finds
whatever looks like a literal, and knows nothing of comments or quoted names. That is safe, because a literal may vary
only if DuckDB's parser found the same constant at the same position. All other text is part of the key, except the
comments before and after the statement, in which tools name the user or the request.

A literal that the dialect has rewritten has no position, and so stays in the key. For any other, binding must decline
the values that the dialect would have rewritten to something else.

A plan grants nothing. The caller resolves the table name and authorizes the requester for every statement.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from datetime import UTC, tzinfo
from itertools import accumulate, compress
from typing import TYPE_CHECKING, Final, NamedTuple

from store.limits.lru_cache import BytesCache
from store.model.schema import Schema

from ..binding.bindings import HiddenName
from ..binding.postgres.dialect import PostgresDialect
from ..binding.statement import Path
from ..binding.tables import has_same_declarations
from ..engine.parser import CHARACTERS_MAX
from ..syntax.lexer import iter_tokens
from ..syntax.syntax_tree import Json, get_node, get_text, walk
from .filters import iter_comparisons
from .formulas.program import Program
from .plans import SelectPlan
from .results import ResultLayout

if TYPE_CHECKING:
    import pyarrow as pa

CACHE_BYTES: Final = 8 << 20
NODE_BYTES: Final = 400
"""The approximate memory of a node of the syntax tree, or of a column in a plan."""
_LITERAL: Final = re.compile(r"('(?>[^'\x00\ud800-\udfff]|'')*+'|\b[0-9]++(?>\.[0-9]++)?+)")
_PLAIN_COMMENTS: Final = re.compile(
    r"(?>[ \t\r\n]++|--[^\n\r\x00\ud800-\udfff]*+|/\*(?>[^*/\x00\ud800-\udfff]++|\*(?!/)|/(?!\*))*+\*/)*+"
)
"""Spaces, and comments that are neither nested nor have a character that the parser may reject."""
_UNICODE_SPACE: Final = re.compile(r"[\u00a0\u2000-\u200f\u202f\u205f\u2060\u3000\ufeff]")
"""DuckDB replaces these before it parses a statement, which moves the positions."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DirectPlan:
    """The plan of a statement that the node computes without DuckDB.

    It is valid while all of `paths` resolve to `topic`, and the topic has `topic_schema`. `attributes` has those that
    the statement may use, or is None for all of them.
    """

    select: SelectPlan
    hidden: Sequence[tuple[str, HiddenName]]
    layout: ResultLayout
    paths: Sequence[Path]
    topic: str
    is_latest: bool
    is_current: bool = False
    topic_schema: Schema | None
    schema: pa.Schema
    parameters: AbstractSet[str]
    attributes: AbstractSet[str] | None
    cast_only: AbstractSet[str]
    """Those of the attributes that the statement uses only as the operand of TRY_CAST."""
    reads_time: bool
    reads_attributes: bool
    is_postgresql: bool = False
    program: Program | None = None
    """The formulas of the output, if it has any."""
    guessed: tuple[str, ...] = ()
    """The topic's guessed attributes at the time when the program was compiled."""
    obstacle: str = ""
    """Why the formulas have no program. Such a plan cannot run, and is cached so that DuckDB is not asked again."""

    def has_schema(self, schema: Schema | None) -> bool:
        return has_same_declarations(self.topic_schema, schema)


class _Entry(NamedTuple):
    """A plan, with the position in its syntax tree of each literal that may vary, by the literal's number."""

    plan: DirectPlan
    locations: Mapping[int, int]


class PlanCache:
    """A bounded cache of plans by statement text. It is thread-safe."""

    def __init__(self, bytes_max: int = CACHE_BYTES) -> None:
        self._variables = BytesCache[tuple[str, ...], AbstractSet[int]](bytes_max // 8)
        """The numbers of the literals that may vary, by the text between the literals."""
        self._entries = BytesCache[tuple[str, ...], _Entry](bytes_max - bytes_max // 8)

    def get(
        self, text: str, is_valid: Callable[[DirectPlan], bool], zone: tzinfo = UTC
    ) -> tuple[DirectPlan, dict[int, str]] | None:
        """Return the plan for a statement, and its literals by their positions in the plan. Drop an invalid plan."""
        if len(text) > CHARACTERS_MAX:
            return None
        parts = _LITERAL.split(text[_find_code(text)])
        variables = self._variables.get(tuple(parts[::2]))
        if variables is None or (entry := self._entries.get(key := _make_key(parts, variables, zone))) is None:
            return None
        if not is_valid(entry.plan):
            self._entries.remove_if(lambda other: other == key)
            return None
        return entry.plan, {at: _read_literal(parts[2 * number + 1]) for number, at in entry.locations.items()}

    def put(self, text: str, parsed_text: str, plan: DirectPlan, zone: tzinfo = UTC) -> None:
        """Cache a plan. `parsed_text` is the text to which the positions in its syntax tree refer."""
        if len(text) > CHARACTERS_MAX:
            return
        parts = _LITERAL.split(text[_find_code(text)])
        locations = _locate_variables(parts, parsed_text, plan.select)
        size_bytes = 8 * len(text) + NODE_BYTES
        shape = tuple(parts[::2])
        if self._variables.get(shape) not in {None, frozenset(locations)}:
            self._variables.remove_if(lambda other: other == shape)
        self._variables.put(shape, frozenset(locations), size_bytes + 64 * len(parts))
        select = plan.select
        operands = [[*one.operands] for one in iter_comparisons(select.scope.predicates)]
        size_bytes += NODE_BYTES * (2 * len(select.items) + sum(1 for _ in walk([select.node, operands])))
        size_bytes += 0 if plan.program is None else 2 * NODE_BYTES * plan.program.step_count
        self._entries.put(_make_key(parts, locations.keys(), zone), _Entry(plan, locations), size_bytes)


class DialectPlanCaches:
    """A plan cache for each kind of client, because the same text can mean something else to each."""

    def __init__(self) -> None:
        self._native = PlanCache()
        self._postgres_clients = {is_postgresql: PlanCache() for is_postgresql in (False, True)}

    def select(self, dialect: PostgresDialect | None) -> PlanCache:
        return self._native if dialect is None else self._postgres_clients[dialect.is_postgresql]


def _find_code(text: str) -> slice:
    """Return the part of a statement between its leading and its trailing comments."""
    if "--" not in text and "/*" not in text:
        return slice(0, len(text))
    leading = _PLAIN_COMMENTS.match(text)
    start = 0 if leading is None else leading.end()
    if text.find("--", start) < 0 and text.find("/*", start) < 0:
        return slice(start, len(text))
    end = max((token.end() for token in iter_tokens(text)), default=start)
    return slice(start, end if _PLAIN_COMMENTS.fullmatch(text, end) else len(text))


def _make_key(parts: Sequence[str], variables: AbstractSet[int], zone: tzinfo) -> tuple[str, ...]:
    """Return the parts of a statement, with the kind of each variable literal in place of its text.

    The session's zone follows them, because the passes that translate formulas may depend on it.
    """
    key = [*parts, "" if zone is UTC else str(zone)]
    for number in variables:
        key[2 * number + 1] = _get_kind(parts[2 * number + 1])
    return tuple(key)


def _get_kind(token: str) -> str:
    return "STRING" if token[0] == "'" else "NUMERIC" if "." in token else "INTEGER"


def _read_literal(token: str) -> str:
    return token[1:-1].replace("''", "'") if token[0] == "'" else token


def _locate_variables(parts: Sequence[str], parsed_text: str, select: SelectPlan) -> dict[int, int]:
    """Return the position in the syntax tree of each literal that only binding reads, by the literal's number."""
    code = _find_code(parsed_text)
    if _UNICODE_SPACE.search(parsed_text) or _LITERAL.split(parsed_text[code])[::2] != parts[::2]:
        return {}
    spans = _list_literal_spans(parsed_text, code)
    operands = [[*one.operands] for one in iter_comparisons(select.scope.predicates)]
    nodes = [*walk([operands, select.limit, select.offset])]
    follows_space = [before.endswith(" ") for before in parts[:-1:2]]
    _locate_typed_literals(nodes, {end: start for start, end in compress(spans, follows_space)})
    constants = {
        node.get("query_location"): (get_text(literal, "kind"), get_text(literal, "text"))
        for node in nodes
        if (literal := get_node(node, "literal"))
    }
    return {
        number: start
        for number, ((start, _), text) in enumerate(zip(spans, parts[1::2], strict=True))
        if constants.get(start) == (_get_kind(text), _read_literal(text))
    }


def _list_literal_spans(text: str, code: slice) -> list[tuple[int, int]]:
    """Return the start and the end of each literal in bytes, as DuckDB counts positions."""
    pieces = [text[: code.start], *_LITERAL.split(text[code])]
    ends = [*accumulate(len(piece.encode(errors="surrogatepass")) for piece in pieces)]
    return [*zip(ends[1:-1:2], ends[2::2], strict=True)]


def _locate_typed_literals(nodes: Sequence[Json], starts: Mapping[int, int]) -> None:
    """Add the position that the parser omits for the text in a literal such as `DATE '2026-01-01'`.

    The text is the token that ends where the cast does. `starts` has the start of each token by its end.
    """
    for node in nodes:
        start, length, child = node.get("query_location"), node.get("query_location_length"), get_node(node, "child")
        if "literal" in child and isinstance(start, int) and isinstance(length, int) and start + length in starts:
            child.setdefault("query_location", starts[start + length])
