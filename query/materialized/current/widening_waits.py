"""Lets `__current` wait while materialized views replace themselves after an attribute has widened."""

import asyncio
from typing import Final

import anyio

from sharding.api.materialized import CHANGING, ViewDefinition
from sharding.api.node import NodeApi

from ..definition.pins import has_widened_view, is_only_widened, list_pins, matches_pins

WAIT_S_MAX: Final = 15.0
"""A view's leader notices the change within `runner.POLL_S`."""


async def wait_for_widening(node: NodeApi, name: str) -> None:
    """Wait until a view and those below it have their new definitions, unless it is blocked."""
    if not any(_is_widening(node, definition) for definition in _list_cascade(node, name)):
        return
    view_id = node.topics.get(name).topic_id.bytes
    if (await node.materialized.fetch_status(view_id)).position.is_blocked:
        return
    changed = asyncio.Event()
    unobserve = node.materialized.observe(changed.set)
    try:
        with anyio.move_on_after(WAIT_S_MAX):
            while any(_is_outdated(node, definition) for definition in _list_cascade(node, name)):
                changed.clear()
                await changed.wait()
    finally:
        unobserve()


def _list_cascade(node: NodeApi, name: str) -> list[ViewDefinition]:
    """Return the definitions of a view and of all views that it reads, also through others."""
    definitions = node.materialized.list_definitions()
    names = [name] if name in definitions else []
    for view in names:
        names += [topic for topic in definitions[view].topics if topic in definitions and topic not in names]
    return [definitions[view] for view in names]


def _is_widening(node: NodeApi, definition: ViewDefinition) -> bool:
    """Return whether a view is being replaced, or is about to follow an attribute or a view that has widened."""
    return definition.suspension == CHANGING or is_only_widened(node, definition) or has_widened_view(node, definition)


def _is_outdated(node: NodeApi, definition: ViewDefinition) -> bool:
    if definition.suspension == CHANGING:
        return True
    for name, pins in list_pins(definition).items():
        topic = node.topics.find(name)
        if topic is not None and not matches_pins(topic, pins):
            return True
    return False
