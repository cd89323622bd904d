"""Argument checks and plan descriptions for the join methods in `streams`. Both inputs come from one merge.

both = cep.merge(app, "rides", "gps")
rides, gps = both.only("rides"), both.only("gps")
places = rides.group_by("car").interval_join(gps, before="3s", after="10s")
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ..engine.column_types import make_join_rule
from ..engine.graph import StreamDescription, format_call, prefix_group_by
from ..errors import PlanError
from ..operators.join_rows import JoinKeys

JOIN_TYPES: Final = {"inner": (False, False), "left": (True, False), "right": (False, True), "outer": (True, True)}
"""For each join type, whether unmatched left events and unmatched right events are emitted."""

DIRECTIONS: Final = ("backward", "forward", "nearest")


def describe_join(method: str, pairing: JoinKeys, arguments: Mapping[str, object]) -> StreamDescription:
    other = f"other.{prefix_group_by(pairing.right_by)}" if pairing.right_by else "other"
    argument_text = format_call(
        "", **arguments, suffix=None if pairing.suffix == "_right" else pairing.suffix
    ).removeprefix("(")
    return StreamDescription(
        prefix_group_by(pairing.by, f"{method}({other}, {argument_text}"),
        pairing.by,
        (pairing.by, pairing.right_by),
        make_join_rule(pairing),
        carries=("", pairing.suffix),
        reads_all=method == "table_join",  # A record without attributes deletes its row.
        reads_keys=method == "table_join" and not pairing.right_by,
    )


def check_join_type(how: str) -> None:
    if how not in {"left", "inner"}:
        raise PlanError(
            f"how={how!r} is invalid. Use 'left' or 'inner'; this join never emits unmatched events of the other"
            " stream."
        )
