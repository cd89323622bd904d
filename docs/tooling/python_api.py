"""Generates docs/reference/python-api.md from signatures and docstrings. Run it with `make reference`.

Signatures come from the source text, because at run time a type alias has lost its name.
"""

import ast
import inspect
import posixpath
import re
import sys
import textwrap
from collections.abc import Callable, Iterable, Iterator
from dataclasses import asdict
from enum import StrEnum
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import Any

import cep
import timesplit
from cep.dsl import streams
from cep.dsl.start_position import Backfill
from cep.kafka.sinks import BatchOutlet, RowOutlet
from cep.model.aggregates import Aggregate
from cep.model.events import Batch, Event, Row
from cep.model.expressions import Expression
from cep.model.patterns import Pattern
from cep.operators.running_values import RunningValue
from sharding.api.buffers import Flushed, Loss
from sharding.api.sources import Gap
from sharding.api.streams import BlockingTransaction, PartitionEnd, RecoveryHold, SplitDescription, WatermarkDescription
from sharding.api.sync import Destination, OutboundStatus, SyncCause, SyncProblem, SyncState, SyncStatus
from sharding.api.topics import Topic
from sharding.services.inserts import Buffered, Stored
from store.inspection.proposal import Proposal, ProposedAttribute, ProposedIndex, ProposedTime
from timesplit.databases.asynchronous import DatabaseOpener, WriterOpener
from timesplit.databases.deletions import DeletionResult

PAGE = Path(__file__).parents[1] / "reference" / "python-api.md"
WIDTH = 88

INTRODUCTION = """\
# Python API reference

This page lists what `timesplit` and `timesplit.cep` export, and the objects that their functions return. For examples,
see the [Python guide](../guides/python.md) and [Getting started with event processing](../cep/getting-started.md).

A name without a module, such as `Topic`, is the type of a result or an argument, and you do not need to import it.
`pa` is `pyarrow`. The last section defines the [type aliases](#type-aliases). In these, `Frame` is a pandas DataFrame,
and `ArrowSource` and `ArrowSchema` are any table and schema that can be exported to Arrow.

<!-- Generated from the source code by `make reference`. Edit the docstrings, not this file. -->"""

# Classes that users receive but do not import. Those of the first two lists are shown with their fields.
DATABASE_RESULTS = (
    *(Topic, Stored, Buffered, Flushed, Loss, SplitDescription, DeletionResult),
    *(Proposal, ProposedAttribute, ProposedIndex, ProposedTime),
    *(WatermarkDescription, PartitionEnd, BlockingTransaction, RecoveryHold),
    *(SyncStatus, OutboundStatus, Destination, SyncProblem, Gap),
)
CEP_RESULTS = (Row, Batch, Event)
CEP_BUILDERS = (
    *(streams.EventStream, streams.Stream, streams.Grouped, streams.Windowed, streams.Results, streams.FinalResults),
    *(streams.Revisions, Pattern, Expression, Aggregate, RunningValue, Backfill, RowOutlet, BatchOutlet),
)
# The modules that define the type aliases in the signatures.
DATABASE_ALIAS_MODULES = (
    *(f"timesplit.databases.{name}" for name in ("database", "parameters", "records", "time_arguments")),
    "timesplit.databases.frame_schemas",
    "sharding.api.buffers",
    "sharding.api.sync",
)
CEP_ALIAS_MODULES = (
    *(f"cep.model.{name}" for name in ("events", "expressions", "patterns")),
    *("cep.dsl.streams", "cep.dsl.windows", "cep.testing"),
)
# Methods without a leading underscore that only other modules of `cep` call.
INTERNAL_METHODS = {"made", "named", "windowed", "warn_of_lost_groups"}
# The text that replaces the docstring and the members of a class.
NOTES: dict[type, str] = {
    Aggregate: "Pass it to [`agg`](#windowedagg) or [`running`](#streamrunning).",
    RunningValue: "Pass it to [`running`](#streamrunning).",
    RowOutlet: "Pass it to `@app.agent`. The agent receives [`Row`](#row) objects or Records.",
    BatchOutlet: "Pass it to `@app.agent`. The agent receives [`Batch`](#batch) objects.",
    timesplit.Settings: "It takes the [node settings](node-settings.md) as keyword arguments.",
    timesplit.AsyncDatabase: "`open_async` returns it. It has the methods of `Database`, which you await.",
    timesplit.AsyncWriter: "`AsyncDatabase.writer` returns it. It has the methods of `Writer`, which you await.",
    timesplit.AsyncSync: "`AsyncDatabase.sync` returns it. It has the methods of `Sync`, which you await.",
}


def render_page() -> str:
    """Return the text of the page."""
    blocks = [
        INTRODUCTION,
        "## Opening a database",
        *render_functions(timesplit, "timesplit"),
        "## Database classes",
        *render_class(timesplit.Database, "timesplit.Database"),
        *render_class(timesplit.AsyncDatabase, "timesplit.AsyncDatabase"),
        *render_class(DatabaseOpener, "DatabaseOpener"),
        *render_class(timesplit.Writer, "timesplit.Writer"),
        *render_class(timesplit.AsyncWriter, "timesplit.AsyncWriter"),
        *render_class(WriterOpener, "WriterOpener"),
        *render_class(timesplit.Sync, "timesplit.Sync"),
        *render_class(timesplit.AsyncSync, "timesplit.AsyncSync"),
        *render_fields(timesplit.Record, "timesplit.Record"),
        *render_class(timesplit.Settings, "timesplit.Settings"),
        "## Database results",
        *(block for kind in DATABASE_RESULTS for block in render_fields(kind, kind.__name__)),
        *render_fields(timesplit.Duplicate, "timesplit.Duplicate"),
        *(block for kind in (SyncState, SyncCause) for block in render_choices(kind)),
        "## Database errors",
        "Import these errors from `timesplit.errors`.",
        render_errors(timesplit.errors),
        "## Event processing functions",
        "Import the module with `from timesplit import cep`. An invalid definition of a stream raises PlanError.",
        *render_functions(cep, "cep"),
        *render_function(cep.testing.replay, "### cep.testing.replay"),
        "## Event processing classes",
        *(block for kind in CEP_BUILDERS for block in render_class(kind, kind.__name__)),
        "## Event processing results",
        *(block for kind in CEP_RESULTS for block in render_fields(kind, kind.__name__)),
        "## Event processing errors",
        "Import these errors from `timesplit.cep`.",
        render_errors(cep),
    ]
    return "\n\n".join([*blocks, "## Type aliases", *render_aliases("\n".join(blocks))]) + "\n"


def render_functions(module: ModuleType, prefix: str) -> Iterator[str]:
    functions = [getattr(module, name) for name in module.__all__]
    yield from render_members(filter(inspect.isfunction, functions), prefix, "###")


def render_members(functions: Iterable[Callable[..., object]], prefix: str, level: str) -> Iterator[str]:
    """Yield a list of the `cep` functions that one line describes, and a section for each other function."""
    items: list[str] = []
    sections: list[str] = []
    for function in functions:
        description = "\n".join(render_docstring(function))
        if function.__module__.startswith("cep.") and "\n" not in description:
            items.append(f"- `{format_signature(function, sys.maxsize).removeprefix('def ')}`: {description}")
        else:
            sections += render_function(function, f"{level} {prefix}.{function.__name__}")
    if items:
        yield "\n".join(items)
    yield from sections


def render_function(function: Callable[..., object], heading: str) -> Iterator[str]:
    yield heading
    yield fence(format_signature(function, WIDTH))
    yield from render_docstring(function)


def render_class(kind: type, title: str) -> Iterator[str]:
    """Yield a class with its methods. Methods of a base class that has its own section are not repeated."""
    yield f"### {title}"
    if kind in NOTES:
        yield NOTES[kind]
        return
    yield from render_docstring(kind)
    bases = kind.__mro__
    if (parent := bases[1]) in CEP_BUILDERS:
        yield f"It has all methods of [`{parent.__name__}`](#{parent.__name__.lower()})."
        bases = (kind,)
    elif kind is streams.Grouped:
        shared = ", ".join(f"`{name}`" for name in list_methods(parent.__mro__))
        yield textwrap.fill(f"These methods of [`Stream`](#stream) apply to each group: {shared}.", 120)
        bases = (kind,)
    yield from render_members((getattr(kind, name) for name in list_methods(bases)), kind.__name__, "####")


def list_methods(classes: Iterable[type]) -> list[str]:
    """Return the names of the public methods that the classes define, in source order."""
    names = (name for kind in classes for name, member in vars(kind).items() if inspect.isfunction(member))
    return [name for name in dict.fromkeys(names) if not name.startswith("_") and name not in INTERNAL_METHODS]


def render_fields(kind: type, title: str) -> Iterator[str]:
    """Yield a class that holds data, with its fields. Defaults are shown only if users create its instances."""
    definition = find_definition(kind)
    assert isinstance(definition, ast.ClassDef)
    bases = [base.__name__ for base in kind.__bases__ if base in DATABASE_RESULTS]
    lines = [f"class {kind.__name__}{f'({bases[0]})' if bases else ''}:"]
    defaults = asdict(timesplit.Record(None)) if kind is timesplit.Record else {}
    for field in definition.body:
        if isinstance(field, ast.AnnAssign):
            name = ast.unparse(field.target)
            default = f" = {defaults[name]!r}" if field.value and name in defaults else ""
            lines.append(f"    {name}: {format_type(field.annotation)}{default}")
    yield f"### {title}"
    yield fence("\n".join(lines))
    yield from render_docstring(kind)


def render_choices(kind: type[StrEnum]) -> Iterator[str]:
    yield f"### {kind.__name__}"
    yield textwrap.fill(f"It equals one of the strings {', '.join(f'`{one}`' for one in kind)}.", 120)
    yield from render_docstring(kind)


def render_errors(module: ModuleType) -> str:
    """Return a table of the errors that a module exports, each with its nearest exported or built-in base classes."""
    rows = ["| Error | Base class | Meaning |", "|---|---|---|"]
    for name in module.__all__:
        error = getattr(module, name)
        if not (inspect.isclass(error) and issubclass(error, Exception)):
            continue
        known = [base for base in error.__mro__[1:] if base.__name__ in module.__all__ or base.__module__ == "builtins"]
        nearest = [base for base in known if not any(base in other.__mro__[1:] for other in known)]
        assert error.__doc__, f"{name} needs a docstring"
        meaning = error.__doc__.splitlines()[0]
        rows.append(f"| `{name}` | {', '.join(f'`{base.__name__}`' for base in nearest)} | {meaning} |")
    return "\n".join(rows)


def render_aliases(text: str) -> Iterator[str]:
    """Yield the definitions of the type aliases that the signatures use, for each package."""
    database_text, _, cep_text = text.partition("## Event processing functions")
    for title, modules, part in (
        ("Database", DATABASE_ALIAS_MODULES, database_text),
        ("Event processing", CEP_ALIAS_MODULES, cep_text),
    ):
        defined = {
            ast.unparse(node.targets[0]): format_type(node.value)
            for module in modules
            for node in parse_module(module).body
            if isinstance(node, ast.Assign) and isinstance(node.value, ast.BinOp | ast.Subscript)
        }
        signatures = "".join(re.findall(r"^```python\n(?:def|class) .*?^```$", part, re.MULTILINE | re.DOTALL))
        pending, used = re.findall(r"\w+", signatures), set[str]()
        while pending:
            if (name := pending.pop()) in defined and name not in used:
                used.add(name)
                # An alias may use other aliases.
                pending += re.findall(r"\w+", defined[name])
        yield f"### {title} aliases"
        yield fence("\n".join(f"{name} = {defined[name]}" for name in sorted(used)))


def render_docstring(documented: object) -> Iterator[str]:
    """Yield the paragraphs of a docstring as Markdown. An indented paragraph is an example."""
    # `inspect.cleandoc` would remove the indentation of an example that is the only paragraph after the first line.
    definition = find_definition(documented)
    text = ast.get_docstring(definition, clean=False) or ""
    text = re.sub(rf"^ {{{definition.body[0].col_offset}}}", "", text, flags=re.MULTILINE).rstrip()
    text = re.sub(r"\s+Raises\s+PlanError\.", "", text)  # The introduction of the `cep` functions says so once.
    for paragraph in filter(None, text.split("\n\n")):
        if paragraph.startswith("    "):
            yield fence(textwrap.dedent(paragraph))
        else:
            linked = re.sub(r"docs/([\w/-]+\.md)", lambda page: f"[{page[0]}]({to_relative(page[1])})", paragraph)
            yield linked.replace(":\n- ", ":\n\n- ")


def to_relative(page: str) -> str:
    return posixpath.relpath(page, PAGE.parent.name)


def format_signature(function: Callable[..., object], width: int) -> str:
    """Return a signature without `self`, with the values of its defaults and its types as the source names them."""
    definition = find_definition(function)
    assert isinstance(definition, ast.FunctionDef | ast.AsyncFunctionDef)
    types = {node.arg: node.annotation for node in ast.walk(definition.args) if isinstance(node, ast.arg)}
    parts: list[str] = []
    for name, parameter in inspect.signature(function).parameters.items():
        if name == "self":
            continue
        if parameter.kind is parameter.KEYWORD_ONLY and not any(part.startswith("*") for part in parts):
            parts.append("*")
        stars = {parameter.VAR_POSITIONAL: "*", parameter.VAR_KEYWORD: "**"}.get(parameter.kind, "")
        default = "" if parameter.default is parameter.empty else f" = {parameter.default!r}"
        parts.append(f"{stars}{name}: {format_type(types[name])}{default}".replace("'", '"'))
    # The window methods are generic, and streams derive from WindowMethods[Windowed].
    result = re.sub(r"^W$", "Windowed", format_type(definition.returns))
    start, end = f"def {definition.name}(", f") -> {result}"
    line = start + ", ".join(parts) + end
    return line if len(line) <= width else "\n".join([start, *(f"    {part}," for part in parts), end])


def format_type(annotation: ast.expr | None) -> str:
    assert annotation is not None, "every exported function has type annotations"
    is_quoted = isinstance(annotation, ast.Constant) and isinstance(annotation.value, str)
    return annotation.value if is_quoted else ast.unparse(annotation).replace("'", '"')


def find_definition(
    documented: Any,  # noqa: ANN401 - classes, functions and methods share no type that has `__qualname__`
) -> ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef:
    """Return the syntax tree of a class, function or method."""
    node: Any = parse_module(documented.__module__)
    for name in documented.__qualname__.split("."):
        node = next(child for child in node.body if getattr(child, "name", None) == name)
    return node


@cache
def parse_module(name: str) -> ast.Module:
    return ast.parse(inspect.getsource(sys.modules[name]))


def fence(code: str) -> str:
    return f"```python\n{code}\n```"
