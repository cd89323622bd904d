"""All error codes of the Kafka protocol as of Kafka 4.4.0, each with a description and whether it is retriable."""

from enum import IntEnum
from typing import Final, Self

_RETRIABLE: Final = True
_NOT_RETRIABLE: Final = False


class ErrorCode(IntEnum):
    """A Kafka error code. If `is_retriable` is true, a client may send the same request again."""

    is_retriable: bool
    description: str

    def __new__(cls, code: int, is_retriable: bool, description: str) -> Self:
        member = int.__new__(cls, code)
        member._value_ = code
        member.is_retriable = is_retriable
        member.description = description
        return member

    UNKNOWN_SERVER_ERROR = -1, _NOT_RETRIABLE, "the server had an unexpected error"
    NONE = 0, _NOT_RETRIABLE, "no error"
    OFFSET_OUT_OF_RANGE = 1, _NOT_RETRIABLE, "the offset is outside the range of the log"
    CORRUPT_MESSAGE = 2, _RETRIABLE, "a record or batch is corrupt, too large, or lacks a key that its topic requires"
    UNKNOWN_TOPIC_OR_PARTITION = 3, _RETRIABLE, "this node does not know the topic or the partition"
    INVALID_FETCH_SIZE = 4, _NOT_RETRIABLE, "the requested fetch size is not valid"
    LEADER_NOT_AVAILABLE = 5, _RETRIABLE, "the partition has no leader at the moment"
    NOT_LEADER_OR_FOLLOWER = 6, _RETRIABLE, "this node does not lead the partition, or holds no replica of it"
    REQUEST_TIMED_OUT = 7, _RETRIABLE, "the request timed out"
    BROKER_NOT_AVAILABLE = 8, _NOT_RETRIABLE, "the broker is not reachable"
    REPLICA_NOT_AVAILABLE = 9, _RETRIABLE, "the replica is not available at the moment"
    MESSAGE_TOO_LARGE = 10, _NOT_RETRIABLE, "a batch is larger than the server accepts"
    STALE_CONTROLLER_EPOCH = 11, _NOT_RETRIABLE, "the controller has been replaced by a newer one"
    OFFSET_METADATA_TOO_LARGE = 12, _NOT_RETRIABLE, "the metadata of a committed offset is too long"
    NETWORK_EXCEPTION = 13, _RETRIABLE, "the connection was closed before the response arrived"
    COORDINATOR_LOAD_IN_PROGRESS = 14, _RETRIABLE, "the coordinator is still loading its state"
    COORDINATOR_NOT_AVAILABLE = 15, _RETRIABLE, "there is no coordinator at the moment"
    NOT_COORDINATOR = 16, _RETRIABLE, "this node does not coordinate the group or transaction"
    INVALID_TOPIC_EXCEPTION = (
        17,
        _NOT_RETRIABLE,
        "the topic name is not valid, or the topic does not allow this operation",
    )
    RECORD_LIST_TOO_LARGE = 18, _NOT_RETRIABLE, "the batches are larger than a segment of the log"
    NOT_ENOUGH_REPLICAS = 19, _RETRIABLE, "fewer replicas are in sync than the topic requires"
    NOT_ENOUGH_REPLICAS_AFTER_APPEND = (
        20,
        _RETRIABLE,
        "the records were written, but fewer replicas are in sync than the topic requires",
    )
    INVALID_REQUIRED_ACKS = 21, _NOT_RETRIABLE, "acks must be -1, 0 or 1"
    ILLEGAL_GENERATION = 22, _NOT_RETRIABLE, "the generation id is not the group's current generation"
    INCONSISTENT_GROUP_PROTOCOL = 23, _NOT_RETRIABLE, "the member shares no protocol with the rest of the group"
    INVALID_GROUP_ID = 24, _NOT_RETRIABLE, "the group id is not valid"
    UNKNOWN_MEMBER_ID = 25, _NOT_RETRIABLE, "the group has no such member"
    INVALID_SESSION_TIMEOUT = 26, _NOT_RETRIABLE, "the session timeout is outside the range that the server allows"
    REBALANCE_IN_PROGRESS = 27, _NOT_RETRIABLE, "the group is rebalancing, so the member must rejoin"
    INVALID_COMMIT_OFFSET_SIZE = 28, _NOT_RETRIABLE, "the data of the committed offset is too large"
    TOPIC_AUTHORIZATION_FAILED = 29, _NOT_RETRIABLE, "the principal is not authorized for this operation on the topic"
    GROUP_AUTHORIZATION_FAILED = 30, _NOT_RETRIABLE, "the principal is not authorized for this operation on the group"
    CLUSTER_AUTHORIZATION_FAILED = (
        31,
        _NOT_RETRIABLE,
        "the principal is not authorized for this operation on the cluster",
    )
    INVALID_TIMESTAMP = 32, _NOT_RETRIABLE, "the timestamp of a record is outside the accepted range"
    UNSUPPORTED_SASL_MECHANISM = 33, _NOT_RETRIABLE, "the server does not support this SASL mechanism"
    ILLEGAL_SASL_STATE = 34, _NOT_RETRIABLE, "the request is not valid in the current SASL state"
    UNSUPPORTED_VERSION = 35, _NOT_RETRIABLE, "the server does not support this version of the API"
    TOPIC_ALREADY_EXISTS = 36, _NOT_RETRIABLE, "a topic with this name already exists"
    INVALID_PARTITIONS = 37, _NOT_RETRIABLE, "the number of partitions is not valid"
    INVALID_REPLICATION_FACTOR = 38, _NOT_RETRIABLE, "the replication factor is below 1, or above the number of brokers"
    INVALID_REPLICA_ASSIGNMENT = 39, _NOT_RETRIABLE, "the assignment of replicas is not valid"
    INVALID_CONFIG = 40, _NOT_RETRIABLE, "a configuration is not valid"
    NOT_CONTROLLER = 41, _RETRIABLE, "this node is not the controller"
    INVALID_REQUEST = 42, _NOT_RETRIABLE, "the request is malformed or inconsistent"
    UNSUPPORTED_FOR_MESSAGE_FORMAT = 43, _NOT_RETRIABLE, "the message format does not support this request"
    POLICY_VIOLATION = 44, _NOT_RETRIABLE, "a policy of the server forbids the request"
    OUT_OF_ORDER_SEQUENCE_NUMBER = 45, _NOT_RETRIABLE, "the sequence number of the batch does not follow the last one"
    DUPLICATE_SEQUENCE_NUMBER = 46, _NOT_RETRIABLE, "a batch with this sequence number was written before"
    INVALID_PRODUCER_EPOCH = 47, _NOT_RETRIABLE, "the producer epoch is outdated"
    INVALID_TXN_STATE = 48, _NOT_RETRIABLE, "the transaction's state does not allow this"
    INVALID_PRODUCER_ID_MAPPING = 49, _NOT_RETRIABLE, "the producer id does not belong to the transactional id"
    INVALID_TRANSACTION_TIMEOUT = 50, _NOT_RETRIABLE, "the transaction timeout is longer than the server allows"
    CONCURRENT_TRANSACTIONS = 51, _RETRIABLE, "another operation on the same transaction is in progress"
    TRANSACTION_COORDINATOR_FENCED = 52, _NOT_RETRIABLE, "the transaction coordinator has been replaced by a newer one"
    TRANSACTIONAL_ID_AUTHORIZATION_FAILED = (
        53,
        _NOT_RETRIABLE,
        "the principal is not authorized to use the transactional id",
    )
    SECURITY_DISABLED = 54, _NOT_RETRIABLE, "security features are turned off"
    OPERATION_NOT_ATTEMPTED = (
        55,
        _NOT_RETRIABLE,
        "the operation was not attempted, because other parts of the request failed",
    )
    KAFKA_STORAGE_ERROR = 56, _RETRIABLE, "a disk error occurred while accessing the log"
    LOG_DIR_NOT_FOUND = 57, _NOT_RETRIABLE, "there is no such log directory"
    SASL_AUTHENTICATION_FAILED = 58, _NOT_RETRIABLE, "authentication failed"
    UNKNOWN_PRODUCER_ID = 59, _NOT_RETRIABLE, "the producer id is unknown to the server"
    REASSIGNMENT_IN_PROGRESS = 60, _NOT_RETRIABLE, "the partition's replicas are being moved"
    DELEGATION_TOKEN_AUTH_DISABLED = 61, _NOT_RETRIABLE, "delegation tokens are turned off"
    DELEGATION_TOKEN_NOT_FOUND = 62, _NOT_RETRIABLE, "there is no such delegation token"
    DELEGATION_TOKEN_OWNER_MISMATCH = 63, _NOT_RETRIABLE, "the delegation token belongs to someone else"
    DELEGATION_TOKEN_REQUEST_NOT_ALLOWED = (
        64,
        _NOT_RETRIABLE,
        "delegation token requests are not allowed on this connection",
    )
    DELEGATION_TOKEN_AUTHORIZATION_FAILED = (
        65,
        _NOT_RETRIABLE,
        "the principal is not authorized to use the delegation token",
    )
    DELEGATION_TOKEN_EXPIRED = 66, _NOT_RETRIABLE, "the delegation token has expired"
    INVALID_PRINCIPAL_TYPE = 67, _NOT_RETRIABLE, "the type of the principal is not supported"
    NON_EMPTY_GROUP = 68, _NOT_RETRIABLE, "the group still has members"
    GROUP_ID_NOT_FOUND = 69, _NOT_RETRIABLE, "there is no such group"
    FETCH_SESSION_ID_NOT_FOUND = 70, _RETRIABLE, "there is no such fetch session"
    INVALID_FETCH_SESSION_EPOCH = 71, _RETRIABLE, "the epoch of the fetch session is not the expected one"
    LISTENER_NOT_FOUND = 72, _RETRIABLE, "the leader has no listener with the name that the client uses"
    TOPIC_DELETION_DISABLED = 73, _NOT_RETRIABLE, "topics cannot be deleted on this server"
    FENCED_LEADER_EPOCH = 74, _RETRIABLE, "the leader epoch of the request is older than the server's"
    UNKNOWN_LEADER_EPOCH = 75, _RETRIABLE, "the leader epoch of the request is newer than the server's"
    UNSUPPORTED_COMPRESSION_TYPE = 76, _NOT_RETRIABLE, "the client's version cannot read the compression of the data"
    STALE_BROKER_EPOCH = 77, _NOT_RETRIABLE, "the broker epoch has changed"
    OFFSET_NOT_AVAILABLE = 78, _RETRIABLE, "a new leader does not know its high watermark yet"
    MEMBER_ID_REQUIRED = 79, _NOT_RETRIABLE, "the member must join again with the member id it was given"
    PREFERRED_LEADER_NOT_AVAILABLE = 80, _RETRIABLE, "the preferred leader is not available"
    GROUP_MAX_SIZE_REACHED = 81, _NOT_RETRIABLE, "the group has reached its maximum size"
    FENCED_INSTANCE_ID = 82, _NOT_RETRIABLE, "another member has taken over this group instance id"
    ELIGIBLE_LEADERS_NOT_AVAILABLE = 83, _RETRIABLE, "no eligible leader is available"
    ELECTION_NOT_NEEDED = 84, _RETRIABLE, "the partition does not need a leader election"
    NO_REASSIGNMENT_IN_PROGRESS = 85, _NOT_RETRIABLE, "no reassignment is in progress for this partition"
    GROUP_SUBSCRIBED_TO_TOPIC = 86, _NOT_RETRIABLE, "a member of the group is subscribed to the topic"
    INVALID_RECORD = 87, _NOT_RETRIABLE, "a record failed validation"
    UNSTABLE_OFFSET_COMMIT = 88, _RETRIABLE, "a transaction has pending offsets for the group"
    THROTTLING_QUOTA_EXCEEDED = 89, _RETRIABLE, "a throttling quota has been exceeded"
    PRODUCER_FENCED = 90, _NOT_RETRIABLE, "a newer producer uses the same transactional id"
    RESOURCE_NOT_FOUND = 91, _NOT_RETRIABLE, "the resource does not exist"
    DUPLICATE_RESOURCE = 92, _NOT_RETRIABLE, "the request names a resource twice"
    UNACCEPTABLE_CREDENTIAL = 93, _NOT_RETRIABLE, "the credential does not meet the requirements"
    INCONSISTENT_VOTER_SET = 94, _NOT_RETRIABLE, "the sender or receiver is not one of the expected voters"
    INVALID_UPDATE_VERSION = 95, _NOT_RETRIABLE, "the version of the update is not valid"
    FEATURE_UPDATE_FAILED = 96, _NOT_RETRIABLE, "the features could not be changed"
    PRINCIPAL_DESERIALIZATION_FAILURE = 97, _NOT_RETRIABLE, "the principal of a forwarded request cannot be read"
    SNAPSHOT_NOT_FOUND = 98, _NOT_RETRIABLE, "there is no such snapshot"
    POSITION_OUT_OF_RANGE = 99, _NOT_RETRIABLE, "the position is outside the snapshot"
    UNKNOWN_TOPIC_ID = 100, _RETRIABLE, "this node knows no topic with this id"
    DUPLICATE_BROKER_REGISTRATION = 101, _NOT_RETRIABLE, "the broker id is in use"
    BROKER_ID_NOT_REGISTERED = 102, _NOT_RETRIABLE, "no broker with this id is registered"
    INCONSISTENT_TOPIC_ID = 103, _RETRIABLE, "the topic id does not match the log's topic id"
    INCONSISTENT_CLUSTER_ID = 104, _NOT_RETRIABLE, "the cluster id does not match this cluster"
    TRANSACTIONAL_ID_NOT_FOUND = 105, _NOT_RETRIABLE, "there is no such transactional id"
    FETCH_SESSION_TOPIC_ID_ERROR = 106, _RETRIABLE, "the fetch session mixes topic names and ids, or ids that changed"
    INELIGIBLE_REPLICA = 107, _NOT_RETRIABLE, "a replica is not eligible for the in-sync replica set"
    NEW_LEADER_ELECTED = 108, _NOT_RETRIABLE, "the change was applied, but the leader has changed"
    OFFSET_MOVED_TO_TIERED_STORAGE = 109, _NOT_RETRIABLE, "the offset has been moved to tiered storage"
    FENCED_MEMBER_EPOCH = (
        110,
        _NOT_RETRIABLE,
        ("the member epoch is fenced, so the member must give up its partitions and rejoin"),
    )
    UNRELEASED_INSTANCE_ID = 111, _NOT_RETRIABLE, "another member still holds the instance id"
    UNSUPPORTED_ASSIGNOR = 112, _NOT_RETRIABLE, "the group does not support the assignor"
    STALE_MEMBER_EPOCH = (
        113,
        _NOT_RETRIABLE,
        "the member epoch is stale, so the member must retry after its next heartbeat",
    )
    MISMATCHED_ENDPOINT_TYPE = (
        114,
        _NOT_RETRIABLE,
        "the request was sent to the wrong endpoint type (broker or controller)",
    )
    UNSUPPORTED_ENDPOINT_TYPE = 115, _NOT_RETRIABLE, "the endpoint type is not supported"
    UNKNOWN_CONTROLLER_ID = 116, _NOT_RETRIABLE, "there is no such controller"
    UNKNOWN_SUBSCRIPTION_ID = 117, _NOT_RETRIABLE, "the telemetry subscription is unknown or outdated"
    TELEMETRY_TOO_LARGE = 118, _NOT_RETRIABLE, "the telemetry data is larger than the server accepts"
    INVALID_REGISTRATION = 119, _NOT_RETRIABLE, "the controller rejected the registration"
    TRANSACTION_ABORTABLE = (
        120,
        _NOT_RETRIABLE,
        "the transaction failed, but the producer can continue after aborting it",
    )
    INVALID_RECORD_STATE = 121, _NOT_RETRIABLE, "the record is not in a state that allows the acknowledgement"
    SHARE_SESSION_NOT_FOUND = 122, _RETRIABLE, "there is no such share session"
    INVALID_SHARE_SESSION_EPOCH = 123, _RETRIABLE, "the epoch of the share session is not the expected one"
    FENCED_STATE_EPOCH = 124, _NOT_RETRIABLE, "the state epoch of the share group is outdated"
    INVALID_VOTER_KEY = 125, _NOT_RETRIABLE, "the voter key does not match the receiving replica"
    DUPLICATE_VOTER = 126, _NOT_RETRIABLE, "the voter is already in the voter set"
    VOTER_NOT_FOUND = 127, _NOT_RETRIABLE, "there is no such voter"
    INVALID_REGULAR_EXPRESSION = 128, _NOT_RETRIABLE, "the regular expression is not valid"
    REBOOTSTRAP_REQUIRED = (
        129,
        _NOT_RETRIABLE,
        "the client's metadata is too old: it must start from its bootstrap servers",
    )
    STREAMS_INVALID_TOPOLOGY = 130, _NOT_RETRIABLE, "the topology is not valid"
    STREAMS_INVALID_TOPOLOGY_EPOCH = 131, _NOT_RETRIABLE, "the epoch of the topology is not valid"
    STREAMS_TOPOLOGY_FENCED = 132, _NOT_RETRIABLE, "the topology epoch is outdated"
    SHARE_SESSION_LIMIT_REACHED = 133, _RETRIABLE, "the limit on share sessions has been reached"
    GROUP_DELETION_FAILED = 134, _NOT_RETRIABLE, "the group could not be deleted"
    STREAMS_TOPOLOGY_DESCRIPTION_UPDATE_FAILED = 135, _NOT_RETRIABLE, "the topology description could not be updated"
    CONTROLLER_ID_NOT_REGISTERED = 136, _NOT_RETRIABLE, "the controller is not registered"
