"""Copies the offsets of consumer groups, with their metadata and without their leader epochs.

An offset is lowered only while its group has members at the source. Otherwise the group may have moved here already.
"""

from collections.abc import Container, Iterator
from dataclasses import replace
from typing import Final

from gateway.wire.error_codes import ErrorCode
from gateway.wire.messages.list_groups import ListGroupsRequest
from gateway.wire.messages.offset_fetch import OffsetFetchRequest, OffsetFetchRequestGroup

from ..clients.connection import LIST_GROUPS, OFFSET_FETCH
from ..clients.kafka import CodedKafkaError, Commit, KafkaCluster, TopicPartition
from .brokers import SourceUnavailableError
from .source import Offsets, Source

OFFSET_FETCH_MANY: Final = replace(OFFSET_FETCH, version=8)
OFFSET_DIFFERS: Final = "Its offset in"
_REASONS: Final = {
    ErrorCode.UNKNOWN_MEMBER_ID: "It has members here, so its offsets were not copied.",
    ErrorCode.GROUP_AUTHORIZATION_FAILED: "This cluster denies access. Add an ACL for Read on the group.",
    ErrorCode.TOPIC_AUTHORIZATION_FAILED: "This cluster denies access. Add an ACL for Read on the group's topics.",
}


def copy_groups(source: Source, target: KafkaCluster, ends: Offsets, copied: dict[str, object]) -> dict[str, str]:
    """Copy the offsets in these partitions, up to their copied ends, and return why each group still differs.

    `copied` remembers the groups that were equal, which are skipped until they change at the source.
    If a coordinator is unavailable, this copies the other groups and then raises SourceUnavailableError.
    """
    reasons = dict[str, str]()
    for name, state, commits in _fetch_groups(source, ends):
        if commits is None:
            reasons[name] = "The source denies access. Add an ACL there for Describe on the group."
        elif copied.get(name) != commits:
            reasons[name] = _copy_group(target, name, commits, ends, state)
            copied[name] = None if reasons[name] else commits
    return {name: reason for name, reason in reasons.items() if reason}


def find_unmoved_groups(
    source: Source, target: KafkaCluster, promoted: Container[TopicPartition], seen: dict[str, Offsets]
) -> dict[str, str]:
    """Describe the groups that have committed offsets of promoted partitions at the source. Nothing is copied.

    Kafka does not report the time of a commit. An offset counts if it has changed since the last call, whose offsets
    are in `seen`, or if it is new and ahead of the offset here.
    """
    groups = {name: {one[:2]: one.offset for one in found or ()} for name, _, found in _fetch_groups(source, promoted)}
    reasons = dict[str, str]()
    for name, offsets in groups.items():
        before = seen.get(name, {})
        changed = {key: offset for key, offset in offsets.items() if before.get(key) != offset}
        try:
            here = {one[:2]: one.offset for one in target.fetch_commits(name)} if changed else {}
        except CodedKafkaError as error:
            reasons[name] = _REASONS.get(error.code, f"This cluster cannot read its offsets: {error.code.description}.")
            continue
        if topics := {key[0] for key, offset in changed.items() if key in before or offset > here.get(key, -1)}:
            reasons[name] = (
                f"It has newer commits in Kafka for promoted topics: {', '.join(sorted(topics))}. Stop its consumers"
                " there, check its offsets here, and restart them with this cluster's address."
            )
    seen.clear()
    seen.update(groups)
    return reasons


def _fetch_groups(source: Source, keys: Container[TopicPartition]) -> Iterator[tuple[str, str, list[Commit] | None]]:
    """Yield the name, state and commits of each group of these partitions. The commits are None if access is denied."""
    partitions = [one for topic in source.fetch_metadata(["__consumer_offsets"]).topics for one in topic.partitions]
    failures = ["A partition of __consumer_offsets has no leader." for one in partitions if one.leader_id < 0]
    brokers = source.brokers
    requests = dict.fromkeys(brokers.addresses.values(), ListGroupsRequest())
    for address, listed in brokers.call_each(LIST_GROUPS, requests).items():
        if isinstance(listed, str) or listed.error_code:
            failures.append(listed if isinstance(listed, str) else f"{ErrorCode(listed.error_code).name}.")
            continue
        states = {one.group_id: one.group_state for one in listed.groups if one.protocol_type != "share"}
        request = OffsetFetchRequest(groups=[OffsetFetchRequestGroup(name, topics=None) for name in states])
        response = brokers.call_each(OFFSET_FETCH_MANY, {address: request})[address] if states else None
        if isinstance(response, str):
            failures.append(response)
            continue
        for group in response.groups if response else ():
            name, code = group.group_id, ErrorCode(group.error_code)
            commits = [
                Commit(topic.name, one.partition_index, one.committed_offset, one.metadata or "")
                for topic in group.topics
                for one in topic.partitions
                if one.committed_offset >= 0 and (topic.name, one.partition_index) in keys
            ]
            if code is ErrorCode.GROUP_AUTHORIZATION_FAILED:
                yield name, states[name], None
            elif code and code is not ErrorCode.GROUP_ID_NOT_FOUND:
                failures.append(f"{code.name} for group {name!r}.")
            elif commits:
                yield name, states[name], commits
    if failures:
        raise SourceUnavailableError(f"Cannot read all consumer groups of the source: {failures[0]}")


def _copy_group(target: KafkaCluster, group: str, commits: list[Commit], ends: Offsets, state: str) -> str:
    changes, reason, is_active = list[Commit](), "", state not in {"Empty", "Dead"}
    try:
        current = {one[:2]: one for one in target.fetch_commits(group)}
        for one in commits:
            here, capped = current.get(one[:2]), one._replace(offset=min(one.offset, ends[one[:2]]))
            # The cap alone lowers nothing, because another mirror may have copied more.
            if here is None or here.offset <= capped.offset or (here.offset > one.offset and is_active):
                changes += [capped] if capped != here else []
                here = capped
            if here.offset != one.offset:
                reason = f"{OFFSET_DIFFERS} {one.topic}-{one.partition} is {here.offset} here, {one.offset} in Kafka."
        code = target.commit(group, changes) if changes else ErrorCode.NONE
    except CodedKafkaError as error:
        code = error.code
    return _REASONS.get(code, f"This cluster rejects its offsets: {code.description}.") if code else reason
