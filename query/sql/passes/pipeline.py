"""The ordered list of passes that prepare a bound statement for DuckDB (docs/decisions/0112). They block.

A pass is a function that checks a `Draft` or rewrites its tree in place, and returns whether the tree has changed. The
next pass then gets a new binding, and result columns keep their names. A statement that the store computes as a whole
runs no pass, so `pushdown/rules.py` must decline whatever a pass would change or reject.

To add a pass:

1. Write the function in a module of this package. `draft.binding` resolves names, `draft.find_types` gets types from
   DuckDB, and `syntax/expressions.py` builds nodes. Return early if there is nothing to do, because every statement
   that DuckDB runs pays for every pass.
2. End its docstring with an example: a statement under `Before:` and `After:`, or under `Rejected:` for a check.
   `Session:` can give a PostgreSQL client's setting. `tests/query/sql/passes/test_examples.py` runs the examples, and
   creates the topics that they read.
3. Add it to `PASSES`, with a comment that gives the reasons for its place and its purposes.

Two rules hold for the place of every pass, and the comments in the list do not repeat them:

- A pass that needs types from DuckDB's plan follows `convert_times`, because DuckDB may be unable to bind the statement
  until then.
- A pass that changes a statement's meaning precedes `_push_down`, which has the store compute whole SELECTs and removes
  their topics and filters from the tree. Only a correction that the store does not need can follow it.

These questions decide the purposes. Every pass has RUN.

- DESCRIBE: Can the pass change the types of the result or of parameters, or whether the statement is valid?
- DEFINE: Should a materialized view store the rewrite in its template? Nodes of the last release run templates too, so
  the rewrite must be plain SQL, without a macro of the SQL worker.
- STEP: Does each step of a view need the rewrite, because templates do not have it? This also changes the views that
  exist already, and an error would block them. If their stored rows are wrong without the rewrite, add it to
  `query/materialized/definition/stored_meanings.py` instead, which blocks them with the remedy.
"""

import json
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from ..pushdown.rewriting import push_down
from ..syntax.expressions import make_select
from ..syntax.json_arguments import decode_json_arguments
from ..syntax.syntax_tree import Json
from .draft import Draft, Purpose
from .header_members import read_header_members
from .json_subscripts import check_subscripts
from .local_times import resolve_zone_names, separate_hours, separate_intervals, subtract_in_utc
from .modifier_nesting import nest_misplaced_modifiers
from .nanosecond_times import admit_far_times, convert_computed_times, convert_times
from .numeric_text import keep_fractions, keep_joined_fractions, reject_rounded_text
from .precise_fields import reject_fields_in_utc
from .record_texts import convert_record_texts
from .slide_aggregates import aggregate_slides, compute_slide_starts
from .spaced_offsets import accept_spaced_offsets
from .tie_breaking import break_ties, nest_sorted_unions, order_first_and_last
from .translation.range_frames import advance_range_frames
from .translation.statements import name_columns, translate_expressions
from .window_groups import list_groups_beside_windows
from .window_times import reject_local_windows


class Pass(NamedTuple):
    run: Callable[[Draft], bool]
    purposes: Purpose


def _separate_constant_hours(draft: Draft) -> bool:
    """Truncate a time that reads no column to its hour, without merging the two hours in which clocks go back.

    Session:
        TimeZone = Europe/Berlin
    Before:
        SELECT median(n) AS middle FROM events WHERE _ts >= date_trunc('hour', now())
    After:
        SELECT median(n) AS middle FROM events WHERE _ts >= local_hour('hour', now())
    """
    return separate_hours(draft, has_columns=False)


def _push_down(draft: Draft) -> bool:
    """Have the store compute the SELECTs that it can, and make the statement read their results instead of the topics.

    Before:
        SELECT s, sqrt(sum(n)) AS root FROM events WHERE n > 0 GROUP BY s
    After:
        SELECT s, sqrt(first("measure 1")::HUGEINT) AS root FROM "events (pushed down 0)" AS events GROUP BY s
    """
    if draft.orders_quoted_numbers:
        # The check of their order must trace values to the topics' fields, which later bindings no longer show.
        draft.topic_binding = draft.binding
    if draft.may_push_down:
        draft.pushdown = push_down(draft.binding, draft.scans, draft.inputs, draft.connection, draft.parser)
    return bool(draft.pushdown.tables)


def _separate_remaining_hours(draft: Draft) -> bool:
    """Truncate any other time to its hour, without merging the two hours in which clocks go back.

    Session:
        TimeZone = Europe/Berlin
    Before:
        SELECT date_trunc('hour', _ts) AS began, median(n) AS middle FROM events GROUP BY began
    After:
        SELECT local_hour('hour', _ts) AS began, median(n) AS middle FROM events GROUP BY began
    """
    return separate_hours(draft, has_columns=True)


def _decode_json_arguments(draft: Draft) -> bool:
    """Make JSON operators and functions parse a BLOB, such as `_value`, as JSON text.

    Before:
        SELECT _value->>'s' AS name FROM events
    After:
        SELECT json_input(_value)->>'s' AS name FROM events
    """
    return decode_json_arguments(draft.tree, partial(draft.parser.format_expression, draft.connection))


_ALWAYS: Final = Purpose.DESCRIBE | Purpose.DEFINE | Purpose.RUN | Purpose.STEP
_EXCEPT_STEP: Final = Purpose.DESCRIBE | Purpose.DEFINE | Purpose.RUN
_EXCEPT_DEFINE: Final = Purpose.DESCRIBE | Purpose.RUN | Purpose.STEP
_RUNNING: Final = Purpose.RUN | Purpose.STEP

PASSES: Final[Sequence[Pass]] = (
    # Place: first, because a column is named after the call that the client wrote, which other passes replace.
    # Purposes: a template stores the names.
    Pass(name_columns, _EXCEPT_STEP),
    # Place: before the rewrites, so that it checks what the client wrote. The translation replaces some subscripts.
    # Purposes: a stored view is checked once, by `stored_meanings.py`.
    Pass(check_subscripts, _EXCEPT_STEP),
    # Place: before the rewrites, which replace the calls that it must recognize.
    # Purposes: it concerns only undeclared fields, which a view turns into attributes.
    Pass(reject_fields_in_utc, Purpose.DESCRIBE | Purpose.RUN),
    # Place: before the passes that need a plan, because DuckDB cannot bind the statement until then.
    # Purposes: a template stores the groups.
    Pass(list_groups_beside_windows, _EXCEPT_STEP),
    # Place: before `break_ties` and `_push_down`, so that they see each ORDER BY and LIMIT in a SELECT of its own.
    # Purposes: the result is plain SQL with the same meaning, so no purpose needs to avoid it.
    Pass(nest_misplaced_modifiers, _ALWAYS),
    # Place: before the passes that add calls and casts, which are DuckDB's already and must not be translated. It
    # finds types one call at a time, so it does not need `convert_times`.
    # Purposes: a template stores the translation, because a step has no PostgreSQL session.
    Pass(translate_expressions, _EXCEPT_STEP),
    # Place: before the passes that need a plan, because DuckDB cannot bind `_key LIKE 'a%'` until then. It knows the
    # common types without a plan, so it does not wait for `convert_times`.
    # Purposes: a new template stores the conversions, and `stored_meanings.py` blocks a view that lacks them.
    Pass(convert_record_texts, _EXCEPT_STEP),
    # Place: before `convert_times`, which would convert the far time to nanoseconds, and so make the statement fail.
    # Purposes: it changes the result's type. It concerns only undeclared fields, which a view turns into attributes.
    Pass(admit_far_times, Purpose.DESCRIBE | Purpose.RUN),
    # Place: as early as the passes above allow, because those that need types from a plan must follow it.
    # Purposes: it adds macros, so each step gets it instead of the template.
    Pass(convert_times, _EXCEPT_DEFINE),
    # Place: after `convert_times`, which has converted the attributes.
    # Purposes: it changes the result's type, and each step gets it because older templates lack it.
    Pass(convert_computed_times, _EXCEPT_DEFINE),
    # Place: free within the two rules.
    # Purposes: the time column of a view is `_ts`, and its template has no marks.
    Pass(reject_local_windows, Purpose.DESCRIBE | Purpose.RUN),
    # Place: after `convert_times`, which must recognize a zone that is a parameter before this pass wraps it in a call.
    # Purposes: a zone's name changes no type, and a template stores the resolved name.
    Pass(resolve_zone_names, Purpose.DEFINE | Purpose.RUN),
    # Place: after `convert_times`, because it also repairs the text in that pass's macros and casts.
    # Purposes: DuckDB rejects the original text, and a template stores the repaired one.
    Pass(accept_spaced_offsets, _EXCEPT_STEP),
    # Place: free within the two rules.
    # Purposes: the difference stays an interval, and each step gets the rewrite for the time zone of its view.
    Pass(subtract_in_utc, _RUNNING),
    # Place: before `_decode_json_arguments`, whose macro would hide that a document is the list of headers.
    # Purposes: it gives a parameter in the path its type, and is plain SQL. A step gets it if its template lacks it.
    Pass(read_header_members, _ALWAYS),
    # Place: before `reject_rounded_text`, which would reject the text that this pass casts.
    # Purposes: a new template stores the casts, and `stored_meanings.py` blocks a view that lacks them.
    Pass(keep_fractions, _EXCEPT_STEP),
    # Place: free within the two rules.
    # Purposes: its columns are hidden, so the result's types stay. A step needs it for the joins with lookup tables.
    Pass(keep_joined_fractions, _RUNNING),
    # Place: after `keep_fractions`, because it rejects the text that is still without a cast.
    # Purposes: those of `keep_fractions`.
    Pass(reject_rounded_text, _EXCEPT_STEP),
    # Place: before `break_ties`, which completes the order by `_ts` that this pass adds.
    # Purposes: an order changes no type. A template stores it, and a step gets it if its template lacks it.
    Pass(order_first_and_last, Purpose.DEFINE | Purpose.RUN | Purpose.STEP),
    # Place: before `break_ties`, which can add sort keys to the new outer SELECT, but not to a UNION ALL.
    # Purposes: those of `break_ties`, which is its only reason.
    Pass(nest_sorted_unions, _RUNNING),
    # Place: after the passes that add an order. `_push_down` recognizes the forms that it writes.
    # Purposes: an order changes no type. It adds a macro, so each step gets it instead of the template.
    Pass(break_ties, _RUNNING),
    # Place: after `break_ties`, which needs a window in the SELECT that reads the topic.
    # Purposes: it changes no type. It rejects a new view, whose window functions must stay in one SELECT.
    Pass(advance_range_frames, Purpose.DEFINE | Purpose.RUN),
    # Place: before `_push_down`, which evaluates constants, and would get the wrong hour from `date_trunc`.
    # Purposes: the type stays. It adds a macro, so each step gets it instead of the template.
    Pass(_separate_constant_hours, _RUNNING),
    # Place: just before `_push_down`, which computes the aggregation that it adds.
    # Purposes: it only saves time, so each step gets it instead of the template.
    Pass(aggregate_slides, _RUNNING),
    # Place: after the passes that give the statement its meaning. Those below hide expressions that it must recognize.
    # Purposes: it reads events, which only a running statement does.
    Pass(_push_down, _RUNNING),
    # Place: after `aggregate_slides`, which must find the slides in their original form.
    # Purposes: those of `aggregate_slides`.
    Pass(compute_slide_starts, _RUNNING),
    # Place: after `_push_down`, which recognizes `date_trunc` of a column as a window, but not the macro.
    # Purposes: those of `_separate_constant_hours`.
    Pass(_separate_remaining_hours, _RUNNING),
    # Place: after `_push_down`, because an interval that is hidden behind `random()` is no longer a constant.
    # Purposes: it works around DuckDB's optimizer, which matters only when rows are computed.
    Pass(separate_intervals, _RUNNING),
    # Place: last, so that no other pass has to see through its macros, and so that it covers the JSON calls they add.
    # Purposes: it adds macros, so each step gets it instead of the template.
    Pass(_decode_json_arguments, _EXCEPT_DEFINE),
)


class _UnnamedItem(NamedTuple):
    """A select item that DuckDB names after its text, and its JSON from before the first pass."""

    node: Json
    original: str


def run_passes(draft: Draft) -> None:
    """Check and rewrite a draft with the passes that have its purpose. Raises: InvalidQueryError."""
    unnamed_items = _list_unnamed_items(draft)
    for run, purposes in PASSES:
        if draft.purpose not in purposes:
            continue
        is_changed = run(draft)
        if is_changed:
            # Both describe the old tree. They are derived from the new one when they are next needed.
            draft.statement = replace(draft.statement, text=None)
            draft.current_binding = None
            _keep_column_names(draft, unnamed_items)


def _list_unnamed_items(draft: Draft) -> list[_UnnamedItem]:
    if draft.purpose is Purpose.DEFINE:
        # A materialized view must name its own columns, and an alias from here would pass for such a name.
        return []
    return [_UnnamedItem(node, json.dumps(node)) for node in draft.binding.list_unnamed()]


def _keep_column_names(draft: Draft, items: Sequence[_UnnamedItem]) -> None:
    """Give each item that a pass has changed its original text as an alias, so that no name shows a rewrite."""
    for node, original in items:
        needs_alias = "alias" not in node and json.dumps(node) != original
        if needs_alias:
            select = make_select(json.loads(original))
            text = draft.parser.format_sql(draft.connection, select)
            node["alias"] = text.removeprefix("SELECT ")
