"""The data warnings of a mirror that has stopped or is behind, and of the materialized views that depend on one.

The topics and materialized views of a standby get the same codes, with their own messages.
A view's warnings name no other topic, because its reader may not be allowed to know of that.
"""

import shlex
from typing import Final

from store.inspection.topic_warnings import TopicWarning, make_warning
from store.inspection.warning_codes import WarningCode
from store.model.events import TimeRange
from store.model.timestamps import format_timestamp_ms

from ..api.mirrors import MIRROR_BEHIND_MS
from ..cluster.catalog import Catalog, TopicRecord

_VIEW_ADVICE: Final = "See waiting_for in information_schema.materialized_views."


def list_mirror_warnings(
    catalog: Catalog, name: str, span: TimeRange, complete_before_ms: int | None, now_ms: int
) -> list[TopicWarning]:
    """Return the warnings for a query of this time range. The topic is final below `complete_before_ms`, if given."""
    topic = catalog.find_topic(name)
    if topic is None or (topic.mirror is None and topic.materialized is None):
        return []
    is_final = complete_before_ms is not None and span.end_ms <= complete_before_ms
    if topic.is_standby:
        warning = _warn_about_copy(catalog, topic, now_ms, is_final=is_final)
    elif topic.is_mirror:
        warning = _warn_about_mirror(catalog, topic, now_ms, is_final=is_final)
    else:
        warning = _warn_about_view(catalog, topic, now_ms, is_final=is_final)
    return [] if warning is None else [warning]


def describe_progress(caught_up_ms: int | None) -> str:
    if not caught_up_ms:
        return "has not caught up yet"
    return f"was last caught up at {format_timestamp_ms(caught_up_ms)}"


def _warn_about_copy(catalog: Catalog, topic: TopicRecord, now_ms: int, *, is_final: bool) -> TopicWarning | None:
    subject = f"This cluster is a standby, and its copy of {topic.name!r}"
    problem = catalog.mirror_problems.get(topic.topic_id)
    if problem is not None and (problem.is_copy_in_doubt or not is_final):
        effect = "differ from the primary's" if problem.is_copy_in_doubt else "lack records"
        message = (
            f"{subject} has stopped, so the result may {effect}. `timesplit standby status` shows the cause and its"
            " remedy. If the primary is lost, take over with `timesplit standby promote --force`."
        )
        cause = "the standby's copy has stopped"
        return _make_warning(topic, WarningCode.MIRROR_STOPPED, cause, message, affects_result=True)
    if is_final or not _is_behind(catalog, topic, now_ms):
        return None
    progress = describe_progress(catalog.caught_up_ms.get(topic.topic_id))
    message = f"{subject} {progress}, so the primary may have newer records. See `timesplit standby status`."
    return _make_warning(topic, WarningCode.MIRROR_BEHIND, "the standby is behind", message, affects_result=False)


def _warn_about_mirror(catalog: Catalog, topic: TopicRecord, now_ms: int, *, is_final: bool) -> TopicWarning | None:
    problem = catalog.mirror_problems.get(topic.topic_id)
    if problem is not None and (problem.is_copy_in_doubt or not is_final):
        effect = "have records that Kafka no longer has" if problem.is_copy_in_doubt else "lack records"
        pattern = shlex.quote(topic.name.replace(".", r"\."))
        message = (
            f"The mirror of topic {topic.name!r} has stopped, so the result may {effect}. The mirror reported:"
            f" {problem.text} This ends when `timesplit mirror run` has caught up again. If the topic in Kafka is gone"
            f" for good, keep the copy as it is with `timesplit mirror promote --force --topics {pattern} KAFKA`."
        )
        return _make_warning(topic, WarningCode.MIRROR_STOPPED, "the mirror has stopped", message, affects_result=True)
    if is_final or not _is_behind(catalog, topic, now_ms):
        return None
    progress = describe_progress(catalog.caught_up_ms.get(topic.topic_id))
    message = (
        f"The mirror of topic {topic.name!r} {progress}, so Kafka may have newer records. Check that"
        " `timesplit mirror run` is running, and read its output."
    )
    return _make_warning(topic, WarningCode.MIRROR_BEHIND, "the mirror is behind", message, affects_result=False)


def _warn_about_view(catalog: Catalog, view: TopicRecord, now_ms: int, *, is_final: bool) -> TopicWarning | None:
    """Return only the most severe warning, because the view's warnings do not distinguish between its mirrors."""
    mirrors = _list_mirrors(catalog, view, has_lookups=True)
    problems = [catalog.mirror_problems[one.topic_id] for one in mirrors if one.topic_id in catalog.mirror_problems]
    subject = f"The materialized view {view.name!r}"
    if any(problem.is_copy_in_doubt or not is_final for problem in problems):
        sources = _list_mirrors(catalog, view, has_lookups=False)
        lacks_rows = not is_final and any(source.topic_id in catalog.mirror_problems for source in sources)
        cause = "depends on a mirror that has stopped"
        effect = ", and may lack newer rows" if lacks_rows else ""
        message = f"{subject} {cause}{effect}. {_VIEW_ADVICE} This ends when that mirror has caught up or is promoted."
        return _make_warning(
            view, WarningCode.MIRROR_STOPPED, f"the materialized view {cause}", message, affects_result=lacks_rows
        )
    if is_final or not any(_is_behind(catalog, mirror, now_ms) for mirror in mirrors):
        return None
    cause = "depends on a mirror that is behind"
    message = f"{subject} {cause}. {_VIEW_ADVICE}"
    return _make_warning(
        view, WarningCode.MIRROR_BEHIND, f"the materialized view {cause}", message, affects_result=False
    )


def _list_mirrors(catalog: Catalog, view: TopicRecord, *, has_lookups: bool) -> list[TopicRecord]:
    """Return the unpromoted mirrors in a view's chain of sources, and optionally those behind its lookup tables."""
    mirrors: list[TopicRecord] = []
    pending, seen = [view], {view.name}
    while pending:
        topic = pending.pop()
        if topic.is_mirror:
            mirrors.append(topic)
        definition = topic.materialized
        if definition is None:
            continue
        for name in definition.topics if has_lookups else (definition.source,):
            upstream = catalog.find_topic(name)
            if upstream is not None and name not in seen:
                seen.add(name)
                pending.append(upstream)
    return mirrors


def _is_behind(catalog: Catalog, mirror: TopicRecord, now_ms: int) -> bool:
    caught_up_ms = catalog.caught_up_ms.get(mirror.topic_id)
    return caught_up_ms is None or now_ms - caught_up_ms >= MIRROR_BEHIND_MS


def _make_warning(
    topic: TopicRecord, code: WarningCode, cause: str, message: str, *, affects_result: bool
) -> TopicWarning:
    return make_warning(
        code, topic=topic.name, count=1, total=1, cause=cause, message=message, affects_result=affects_result
    )
