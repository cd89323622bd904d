"""Entities in kio's style for the versions that Kafka 4.4 added and kio does not have yet.

tests/clients/test_java_client.py checks these versions against Kafka's own classes.
"""

from dataclasses import dataclass, field
from typing import ClassVar
from uuid import UUID

from kio.schema.api_versions import v4 as api_versions
from kio.schema.delete_groups.v2 import request as delete_request
from kio.schema.delete_groups.v2 import response as delete_response
from kio.schema.txn_offset_commit.v5 import request as commit_request
from kio.schema.txn_offset_commit.v5 import response as commit_response

entity = dataclass(frozen=True, kw_only=True)


@entity
class ApiVersionsRequest(api_versions.ApiVersionsRequest):
    cluster_id: str | None = field(metadata={"kafka_type": "string"}, default=None)
    node_id: int = field(metadata={"kafka_type": "int32"}, default=-1)


@entity
class DeletableGroupResult(delete_response.DeletableGroupResult):
    error_message: str | None = field(metadata={"kafka_type": "string"}, default=None)


@entity
class DeleteGroupsResponse(delete_response.DeleteGroupsResponse):
    results: tuple[DeletableGroupResult, ...]


@entity
class TopicById:
    __flexible__: ClassVar[bool] = True
    topic_id: UUID | None = field(metadata={"kafka_type": "uuid"})


@entity
class TxnOffsetCommitRequestTopic(TopicById):
    partitions: tuple[commit_request.TxnOffsetCommitRequestPartition, ...]


@entity
class TxnOffsetCommitRequest(commit_request.TxnOffsetCommitRequest):
    topics: tuple[TxnOffsetCommitRequestTopic, ...]


@entity
class TxnOffsetCommitResponseTopic(TopicById):
    partitions: tuple[commit_response.TxnOffsetCommitResponsePartition, ...]


@entity
class TxnOffsetCommitResponse(commit_response.TxnOffsetCommitResponse):
    topics: tuple[TxnOffsetCommitResponseTopic, ...]


NEWER_ENTITIES = {
    ("ApiVersions", "request", 5): ApiVersionsRequest,
    ("ApiVersions", "response", 5): api_versions.ApiVersionsResponse,
    ("DeleteGroups", "request", 3): delete_request.DeleteGroupsRequest,
    ("DeleteGroups", "response", 3): DeleteGroupsResponse,
    ("TxnOffsetCommit", "request", 6): TxnOffsetCommitRequest,
    ("TxnOffsetCommit", "response", 6): TxnOffsetCommitResponse,
}
