"""The table of API operations with their summaries, parameters and body types, from which `openapi` is built.

Parameter names are defined next to their parsers and described in `parameter_docs`. A test checks that this table
matches the routes.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec

from sharding.api.backups import HiddenEvents, HistoryState, PartitionSources, PartitionState
from sharding.api.buffers import Flushed
from sharding.api.remote import RemoteCheck, RemoteStatus
from sharding.sync.messages import CONTENT_TYPE as DELIVERY_MEDIA_TYPE
from store.inspection.proposal import Proposal
from store.inspection.time_survey import TimeSurvey

from ..files.envelopes import RecordEnvelope
from ..files.topic_limits import TopicLimits
from . import response_models as models
from . import sync_models
from .console_login import LoginWanted
from .iceberg_catalog import IcebergProblem, OAuthProblem
from .influx.parameters import CREATE_NAMES, WRITE_V1_NAMES, WRITE_V2_NAMES
from .influx.protocol import InfluxV1Problem, InfluxV2Problem
from .parameters import (
    AGGREGATE_NAMES,
    EVENTS_NAMES,
    GROUP_SPAN_NAMES,
    LATEST_NAMES,
    SEAL_NAMES,
    SPAN_NAMES,
    SPLITS_NAMES,
    TICKS_NAMES,
    WINDOWS_NAMES,
)
from .record_bodies import FILE_MEDIA_TYPES, RECORDS_NAMES
from .registry_operations import RegistryStatus
from .routes.acls import FILTER_NAMES, AclsWanted
from .routes.alter_topic import TopicChanges
from .routes.backups import (
    BATCHES_NAMES,
    BATCHES_OPTIONAL_NAMES,
    HIDDEN_NAMES,
    PARTITION_NAMES,
    LoadSourcesRequest,
    LoadTicksRequest,
    LogStartRequest,
    LogStartResponse,
    TickPage,
)
from .routes.balancing import BALANCE_NAMES, BalanceSetting, UnpinRequest
from .routes.cep_queries import QUERIES_NAMES, QueryWanted
from .routes.cluster import GrowthWanted, ReplicasWanted
from .routes.erasures import ErasureWanted
from .routes.previews import PREVIEW_NAMES
from .routes.quotas import ENTITY_NAMES, QuotaWanted
from .routes.remote import AdoptionResponse
from .routes.reset_offsets import Move
from .routes.sources import SourceRequest
from .routes.sql import SQL_NAMES, Asked
from .routes.sync import REMOVE_NAMES, SyncRequest, SyncSkipRequest, SyncWaitRequest
from .routes.ticks import TickWanted
from .routes.time_survey import SURVEY_NAMES
from .routes.topic_configs import TopicConfigsAnswer
from .routes.topics import TopicWanted
from .routes.users import PasswordWanted


class Record(RecordEnvelope):
    """A record to append.

    `value` is any JSON value, or null for no value. `timestamp` is RFC 3339 or epoch milliseconds and defaults to now.
    `partition` is derived from the key by default.
    """


class RecordsWanted(msgspec.Struct):
    records: list[Record]


class ApiOperation(NamedTuple):
    """The OpenAPI description of one method and path.

    `response` is the JSON response type, if any, and `media` lists the other response media types. `other_statuses`
    adds to the common statuses. `parameters` are the query parameters, of which `required` must be given. `body` is the
    JSON request type, and `files` lists the other request media types.

    An operation of another product's API has that product's `error_type`. Its path has no prefix, and `other_statuses`
    lists all statuses of its own errors.
    """

    summary: str
    response: type[msgspec.Struct] | None = None
    status: int = 200
    parameters: frozenset[str] = frozenset()
    body: type[msgspec.Struct] | None = None
    media: tuple[str, ...] = ()
    other_statuses: tuple[int, ...] = ()
    required: frozenset[str] = frozenset()
    files: tuple[str, ...] = ()
    error_type: type[msgspec.Struct] | None = None


ROW_MEDIA_TYPES: Final = (
    "application/x-ndjson",
    "text/csv",
    "application/vnd.apache.arrow.stream",
    "application/vnd.apache.parquet",
)
FOLLOW_MEDIA_TYPES: Final = (*ROW_MEDIA_TYPES, "text/event-stream")
WRITE_STATUSES: Final = (409, 504)
INFLUX_WRITE_STATUSES: Final = (400, 401, 403, 404, 413, 415, 500, 503)

OPERATIONS: Final[Mapping[str, ApiOperation]] = {
    "GET /": ApiOperation("Open the web console", media=("text/html",)),
    "GET /openapi.json": ApiOperation("Get this OpenAPI document", media=("application/json",)),
    "GET /health": ApiOperation("Check readiness (same as /health/ready)", models.ReadyAnswer, other_statuses=(503,)),
    "GET /health/live": ApiOperation("Check liveness: 200 while the process responds", models.LiveAnswer),
    "GET /health/ready": ApiOperation(
        "Check readiness: 200 if the node is ready, otherwise 503 with the reasons",
        models.ReadyAnswer,
        other_statuses=(503,),
    ),
    "GET /metrics": ApiOperation("Get Prometheus metrics", media=("text/plain", "application/openmetrics-text")),
    "POST /write": ApiOperation(
        "Write points in line protocol, as in InfluxDB 1",
        status=204,
        parameters=WRITE_V1_NAMES,
        other_statuses=INFLUX_WRITE_STATUSES,
        required=frozenset(("db",)),
        files=("text/plain",),
        error_type=InfluxV1Problem,
    ),
    "POST /api/v2/write": ApiOperation(
        "Write points in line protocol, as in InfluxDB 2",
        status=204,
        parameters=WRITE_V2_NAMES,
        other_statuses=INFLUX_WRITE_STATUSES,
        required=frozenset(("bucket",)),
        files=("text/plain",),
        error_type=InfluxV2Problem,
    ),
    "GET /ping": ApiOperation(
        "Check readiness, as in InfluxDB",
        status=204,
        parameters=frozenset(("verbose",)),
        media=("application/json",),
        other_statuses=(200, 503),
        error_type=InfluxV1Problem,
    ),
    "GET /query": ApiOperation(
        "Report that InfluxQL queries are not supported", status=400, error_type=InfluxV1Problem
    ),
    "POST /query": ApiOperation(
        "Create a topic for line protocol with InfluxQL's CREATE DATABASE",
        parameters=CREATE_NAMES,
        media=("application/json",),
        other_statuses=(400, 401, 403, 413, 500, 503),
        files=("application/x-www-form-urlencoded",),
        error_type=InfluxV1Problem,
    ),
    **{
        f"GET /iceberg/v1/{path}": ApiOperation(
            summary, media=("application/json",), other_statuses=(401, 403, 404, 429, 504), error_type=IcebergProblem
        )
        for path, summary in {
            "config": "Get the configuration of the Iceberg REST catalog",
            "namespaces": "List the Iceberg namespaces",
            "namespaces/{namespace}": "Describe an Iceberg namespace",
            "namespaces/{namespace}/tables": "List the Iceberg tables that the user may read",
            "namespaces/{namespace}/tables/{topic}": "Load a topic's Iceberg table",
        }.items()
    },
    "POST /iceberg/v1/oauth/tokens": ApiOperation(
        "Exchange a user name and password for a token of the Iceberg REST catalog",
        media=("application/json",),
        other_statuses=(400, 401, 408, 413, 429),
        files=("application/x-www-form-urlencoded",),
        error_type=OAuthProblem,
    ),
    "GET /login": ApiOperation("Get the current user", models.LoginAnswer, other_statuses=(401, 429)),
    "POST /login": ApiOperation(
        "Log in and receive a session cookie", models.LoginAnswer, body=LoginWanted, other_statuses=(401,)
    ),
    "DELETE /login": ApiOperation("Log out", status=204),
    "GET /topics": ApiOperation("List the topics that the user may describe", models.TopicsAnswer),
    "POST /topics": ApiOperation(
        "Create a topic", models.TopicAnswer, 201, body=TopicWanted, other_statuses=WRITE_STATUSES
    ),
    "GET /topics/{topic}": ApiOperation("Describe a topic", models.TopicAnswer),
    "PATCH /topics/{topic}": ApiOperation(
        "Change a topic's settings, schema or partition count",
        models.TopicAnswer,
        body=TopicChanges,
        other_statuses=WRITE_STATUSES,
    ),
    "DELETE /topics/{topic}": ApiOperation("Delete a topic", status=204, other_statuses=WRITE_STATUSES),
    "POST /topics/{topic}/records": ApiOperation(
        "Append records, which are durable when the response arrives unless ack=buffer is set",
        models.RecordsAnswer,
        parameters=RECORDS_NAMES,
        body=RecordsWanted,
        other_statuses=(415, 504, 507),
        files=FILE_MEDIA_TYPES,
    ),
    "POST /topics/{topic}/flush": ApiOperation("Wait until records written with ack=buffer are committed", Flushed),
    "GET /topics/{topic}/limits": ApiOperation("Get the limits that a topic's records must meet", TopicLimits),
    "GET /topics/{topic}/events": ApiOperation(
        "Read the events in a time range",
        models.RowsAnswer,
        parameters=EVENTS_NAMES,
        media=FOLLOW_MEDIA_TYPES,
        other_statuses=(410, 413),
    ),
    "GET /topics/{topic}/aggregate": ApiOperation(
        "Aggregate events by time window and group",
        models.RowsAnswer,
        parameters=AGGREGATE_NAMES,
        media=FOLLOW_MEDIA_TYPES,
        other_statuses=(410, 413),
    ),
    "GET /topics/{topic}/latest": ApiOperation(
        "Get the newest event for each key or attribute value",
        models.RowsAnswer,
        parameters=LATEST_NAMES,
        media=ROW_MEDIA_TYPES,
        other_statuses=(410, 413),
        required=frozenset(("by",)),
    ),
    "GET /topics/{topic}/unread": ApiOperation(
        "List undecodable records, and warnings about attributes", models.UnreadAnswer
    ),
    "GET /topics/{topic}/configs": ApiOperation("List a topic's settings and defaults", TopicConfigsAnswer),
    "GET /topics/{topic}/proposal": ApiOperation("Propose attributes and a time field from the records", Proposal),
    "GET /topics/{topic}/time-survey": ApiOperation(
        "Examine a field of the records as event time",
        TimeSurvey,
        parameters=SURVEY_NAMES,
        required=frozenset(("time",)),
    ),
    "GET /topics/{topic}/offsets": ApiOperation(
        "Get the offsets for a time range", models.OffsetsAnswer, parameters=SPAN_NAMES, other_statuses=(410,)
    ),
    "GET /topics/{topic}/splits": ApiOperation(
        "List a topic's time splits", models.SplitsAnswer, parameters=SPLITS_NAMES
    ),
    "POST /topics/{topic}/splits/seal": ApiOperation(
        "Seal the open split now (204 if it is empty)",
        models.SplitAnswer,
        parameters=SEAL_NAMES,
        other_statuses=(204, *WRITE_STATUSES),
    ),
    "GET /topics/{topic}/partitions": ApiOperation(
        "List a topic's partitions with their leaders and replicas",
        models.PartitionsAnswer,
        parameters=frozenset(("redirect",)),
    ),
    "GET /topics/{topic}/groups": ApiOperation(
        "Get the consumer lag of a topic's groups, in records and in event time",
        models.StandingsAnswer,
        parameters=GROUP_SPAN_NAMES,
    ),
    "GET /topics/{topic}/watermark": ApiOperation("Get a topic's event-time watermark", models.WatermarkAnswer),
    "GET /topics/{topic}/ticks": ApiOperation(
        "List the ticks that determine the order of a topic's views", models.TicksAnswer, parameters=TICKS_NAMES
    ),
    "POST /topics/{topic}/ticks": ApiOperation(
        "Create a tick with a given watermark", models.TickAnswer, body=TickWanted, other_statuses=WRITE_STATUSES
    ),
    "GET /topics/{topic}/backup/partition": ApiOperation(
        "Get the deletions and erasures of a partition",
        PartitionState,
        parameters=PARTITION_NAMES,
        required=PARTITION_NAMES,
    ),
    "GET /topics/{topic}/backup/history": ApiOperation("Get the extent of a topic's sealed history", HistoryState),
    "GET /topics/{topic}/backup/ticks": ApiOperation(
        "Get one page of all ticks of a topic", TickPage, parameters=TICKS_NAMES
    ),
    "GET /topics/{topic}/backup/hidden": ApiOperation(
        "Get the positions of deleted and erased events", HiddenEvents, parameters=HIDDEN_NAMES, required=HIDDEN_NAMES
    ),
    "GET /topics/{topic}/backup/sources": ApiOperation(
        "Get the sources of a partition and their positions",
        PartitionSources,
        parameters=PARTITION_NAMES,
        required=PARTITION_NAMES,
    ),
    "POST /topics/{topic}/restore/batches": ApiOperation(
        "Load record batches at their own offsets",
        status=204,
        parameters=BATCHES_NAMES | BATCHES_OPTIONAL_NAMES,
        required=BATCHES_NAMES,
        other_statuses=(408, 413, 507),
        files=("application/octet-stream",),
    ),
    "POST /topics/{topic}/restore/ticks": ApiOperation(
        "Load ticks", status=204, body=LoadTicksRequest, other_statuses=(507,)
    ),
    "POST /topics/{topic}/restore/start": ApiOperation(
        "Set the log start of a partition", LogStartResponse, body=LogStartRequest, other_statuses=(507,)
    ),
    "POST /topics/{topic}/restore/sources": ApiOperation(
        "Load sources and their positions", status=204, body=LoadSourcesRequest, other_statuses=(507,)
    ),
    "GET /topics/{topic}/erasures": ApiOperation("Get the progress of a topic's erasures", models.ErasuresAnswer),
    "POST /topics/{topic}/erasures": ApiOperation(
        "Erase the records of a key", models.StartedErasure, 202, body=ErasureWanted, other_statuses=WRITE_STATUSES
    ),
    "GET /topics/{topic}/sources": ApiOperation("List the edges that deliver to a topic", sync_models.SourcesResponse),
    "POST /topics/{topic}/sources/{source}": ApiOperation(
        "Commit a delivery from an edge",
        media=(DELIVERY_MEDIA_TYPE,),
        other_statuses=(408, 413, 507),
        files=(DELIVERY_MEDIA_TYPE,),
    ),
    "PUT /topics/{topic}/sources/{source}": ApiOperation(
        "Register or reactivate a source, or change its owner", status=204, body=SourceRequest
    ),
    "DELETE /topics/{topic}/sources/{source}": ApiOperation("Retire a source", status=204),
    "GET /sources": ApiOperation(
        "List the sources of all topics that the user may describe", sync_models.TopicSourcesResponse
    ),
    "GET /topics/{topic}/sync": ApiOperation(
        "Get the destination and status of a synced topic", sync_models.SyncResponse
    ),
    "PUT /topics/{topic}/sync": ApiOperation(
        "Start syncing a topic, or change its destination",
        sync_models.SyncResponse,
        body=SyncRequest,
        other_statuses=(507,),
    ),
    "DELETE /topics/{topic}/sync": ApiOperation("Stop syncing a topic", status=204, parameters=REMOVE_NAMES),
    "POST /topics/{topic}/sync/wait": ApiOperation(
        "Deliver now, and wait until the cloud has all records", sync_models.SyncWaitResponse, body=SyncWaitRequest
    ),
    "POST /topics/{topic}/sync/pause": ApiOperation("Pause the delivery of a topic", sync_models.SyncResponse),
    "POST /topics/{topic}/sync/resume": ApiOperation(
        "Resume the delivery of a paused, blocked or diverged topic", sync_models.SyncResponse
    ),
    "POST /topics/{topic}/sync/skip": ApiOperation(
        "Skip unsent records, which become a gap", sync_models.SyncResponse, body=SyncSkipRequest
    ),
    "GET /sync": ApiOperation(
        "List the synced topics that the user may describe", sync_models.SyncedTopicsResponse, other_statuses=(504,)
    ),
    "POST /preview": ApiOperation(
        "Preview how a file would be loaded, without storing it",
        models.PreviewAnswer,
        parameters=PREVIEW_NAMES,
        other_statuses=(408, 413, 415),
        files=("application/octet-stream",),
    ),
    "GET /apps": ApiOperation("List cep apps with their latest status reports", models.AppsAnswer),
    "GET /sql": ApiOperation(
        "Run the SQL query in the q parameter",
        models.RowsAnswer,
        parameters=SQL_NAMES,
        media=ROW_MEDIA_TYPES,
        other_statuses=(413, 501, 504),
        required=frozenset(("q",)),
    ),
    "POST /sql": ApiOperation(
        "Run the SQL query in the request body",
        models.RowsAnswer,
        parameters=SQL_NAMES,
        body=Asked,
        media=ROW_MEDIA_TYPES,
        other_statuses=(501, 504),
        files=("text/plain",),
    ),
    "POST /queries": ApiOperation(
        "Run a pattern or window query over stored events",
        models.RowsAnswer,
        parameters=QUERIES_NAMES,
        body=QueryWanted,
        media=ROW_MEDIA_TYPES,
        other_statuses=(307, 404, 410, 501, 504),
    ),
    "GET /groups": ApiOperation("List consumer groups", models.GroupsAnswer),
    "GET /groups/{group}": ApiOperation(
        "Describe a consumer group's members, assignments, committed offsets and lag", models.GroupAnswer
    ),
    "DELETE /groups/{group}": ApiOperation("Delete a consumer group", status=204, other_statuses=WRITE_STATUSES),
    "POST /groups/{group}/offsets": ApiOperation(
        "Reset the offsets of an inactive consumer group, or preview a reset",
        models.MovedGroup,
        body=Move,
        other_statuses=(501, *WRITE_STATUSES),
    ),
    "GET /schema-registry": ApiOperation("Get the state of the built-in schema registry", RegistryStatus),
    "POST /schema-registry/adopt": ApiOperation(
        "Manage a _schemas topic that another registry wrote", RegistryStatus, other_statuses=(400, *WRITE_STATUSES)
    ),
    "GET /users": ApiOperation("List the users that have a password", models.UsersAnswer),
    "PUT /users/{user}": ApiOperation(
        "Create a user (201) or change a user's password",
        models.UserAnswer,
        body=PasswordWanted,
        other_statuses=(201, *WRITE_STATUSES),
    ),
    "DELETE /users/{user}": ApiOperation("Remove a user", status=204, other_statuses=WRITE_STATUSES),
    "GET /acls": ApiOperation("List the ACLs that match the parameters", models.AclsAnswer, parameters=FILTER_NAMES),
    "POST /acls": ApiOperation("Add ACLs", models.AclsAnswer, 201, body=AclsWanted, other_statuses=WRITE_STATUSES),
    "DELETE /acls": ApiOperation(
        "Remove the ACLs that match the parameters",
        models.RemovedAcls,
        parameters=FILTER_NAMES,
        other_statuses=WRITE_STATUSES,
    ),
    "GET /quotas": ApiOperation("List quotas", models.QuotasAnswer),
    "PUT /quotas": ApiOperation(
        "Set or remove quotas", models.QuotaAnswer, body=QuotaWanted, other_statuses=WRITE_STATUSES
    ),
    "DELETE /quotas": ApiOperation(
        "Remove all quotas of a user, client id or IP address",
        status=204,
        parameters=ENTITY_NAMES,
        other_statuses=(404, *WRITE_STATUSES),
    ),
    "GET /cluster": ApiOperation("Describe the cluster's nodes and shards", models.ClusterAnswer),
    "GET /cluster/disk": ApiOperation("Get each node's disk usage by topic", models.DisksAnswer),
    "GET /cluster/disk/times": ApiOperation(
        "Get this node's disk usage by event time",
        models.DiskTimesAnswer,
        parameters=WINDOWS_NAMES,
        required=frozenset(("from", "every")),
    ),
    "GET /cluster/chronicle": ApiOperation("Get the cluster event history", models.ChronicleAnswer),
    "POST /cluster/grow": ApiOperation(
        "Increase the replication factor of shards",
        models.MovedShards,
        202,
        body=GrowthWanted,
        other_statuses=WRITE_STATUSES,
    ),
    "PUT /cluster/shards/{shard}": ApiOperation(
        "Move a shard to other nodes", models.MovedShards, 202, body=ReplicasWanted, other_statuses=WRITE_STATUSES
    ),
    "GET /cluster/balance": ApiOperation(
        "Get each node's load, and the running and planned moves",
        models.BalanceResponse,
        parameters=BALANCE_NAMES,
        other_statuses=(404,),
    ),
    "PUT /cluster/balance": ApiOperation(
        "Turn automatic balancing on or off", BalanceSetting, body=BalanceSetting, other_statuses=WRITE_STATUSES
    ),
    "PUT /cluster/nodes/{node}/drain": ApiOperation(
        "Start draining a node", models.DrainResponse, 202, other_statuses=WRITE_STATUSES
    ),
    "DELETE /cluster/nodes/{node}/drain": ApiOperation(
        "Cancel the drain of a node", models.DrainResponse, other_statuses=WRITE_STATUSES
    ),
    "DELETE /cluster/nodes/{node}": ApiOperation(
        "Unregister a drained and stopped node", status=204, other_statuses=WRITE_STATUSES
    ),
    "POST /cluster/unpin": ApiOperation(
        "Let balancing move shards that were placed by hand",
        models.ChangedShards,
        body=UnpinRequest,
        other_statuses=WRITE_STATUSES,
    ),
    "POST /cluster/prune": ApiOperation(
        "Remove empty shards", models.ChangedShards, other_statuses=(400, *WRITE_STATUSES)
    ),
    "GET /cluster/remote": ApiOperation("Get the upload lag, contents and problems of the object store", RemoteStatus),
    "POST /cluster/remote/check": ApiOperation("Test every node's access to the object store", RemoteCheck),
    "GET /cluster/remote/adoption": ApiOperation(
        "Compare the object store with the catalog", AdoptionResponse, other_statuses=(400,)
    ),
    "POST /cluster/remote/adoption": ApiOperation(
        "Take over the objects from another copy of this cluster", status=204, other_statuses=(400, *WRITE_STATUSES)
    ),
}
