"""The Kafka APIs and versions for which message code is generated.

Add a version here together with the handler that serves it, and then run `python -m gateway.wire.generate`.
"""

from typing import Final, NamedTuple


class SupportedApi(NamedTuple):
    """A Kafka API, with its name in Kafka's schemas and the inclusive range of versions to generate."""

    name: str
    key: int
    first: int
    last: int


SUPPORTED_APIS: Final = (
    SupportedApi("Produce", 0, 3, 13),
    SupportedApi("Fetch", 1, 4, 18),
    SupportedApi("ListOffsets", 2, 1, 11),
    SupportedApi("Metadata", 3, 0, 13),
    SupportedApi("OffsetCommit", 8, 2, 10),
    SupportedApi("OffsetFetch", 9, 1, 10),
    SupportedApi("FindCoordinator", 10, 0, 6),
    SupportedApi("JoinGroup", 11, 0, 9),
    SupportedApi("Heartbeat", 12, 0, 4),
    SupportedApi("LeaveGroup", 13, 0, 5),
    SupportedApi("SyncGroup", 14, 0, 5),
    SupportedApi("DescribeGroups", 15, 0, 6),
    SupportedApi("ListGroups", 16, 0, 5),
    SupportedApi("SaslHandshake", 17, 0, 1),
    SupportedApi("ApiVersions", 18, 0, 5),
    SupportedApi("CreateTopics", 19, 2, 7),
    SupportedApi("DeleteTopics", 20, 1, 6),
    SupportedApi("DeleteRecords", 21, 0, 2),
    SupportedApi("InitProducerId", 22, 0, 5),
    SupportedApi("OffsetForLeaderEpoch", 23, 2, 4),
    SupportedApi("AddPartitionsToTxn", 24, 0, 3),
    SupportedApi("AddOffsetsToTxn", 25, 0, 4),
    SupportedApi("EndTxn", 26, 0, 5),
    SupportedApi("WriteTxnMarkers", 27, 1, 2),
    SupportedApi("TxnOffsetCommit", 28, 0, 6),
    SupportedApi("DescribeAcls", 29, 1, 3),
    SupportedApi("CreateAcls", 30, 1, 3),
    SupportedApi("DeleteAcls", 31, 1, 3),
    SupportedApi("DescribeConfigs", 32, 1, 4),
    SupportedApi("AlterConfigs", 33, 0, 2),
    SupportedApi("DescribeLogDirs", 35, 1, 5),
    SupportedApi("SaslAuthenticate", 36, 0, 2),
    SupportedApi("CreatePartitions", 37, 0, 3),
    SupportedApi("DeleteGroups", 42, 0, 3),
    SupportedApi("ElectLeaders", 43, 0, 2),
    SupportedApi("IncrementalAlterConfigs", 44, 0, 1),
    SupportedApi("AlterPartitionReassignments", 45, 0, 1),
    SupportedApi("ListPartitionReassignments", 46, 0, 0),
    SupportedApi("OffsetDelete", 47, 0, 0),
    SupportedApi("DescribeClientQuotas", 48, 0, 1),
    SupportedApi("AlterClientQuotas", 49, 0, 1),
    SupportedApi("DescribeUserScramCredentials", 50, 0, 0),
    SupportedApi("AlterUserScramCredentials", 51, 0, 0),
    SupportedApi("DescribeQuorum", 55, 0, 2),
    SupportedApi("UpdateFeatures", 57, 0, 2),
    SupportedApi("DescribeCluster", 60, 0, 2),
    SupportedApi("DescribeProducers", 61, 0, 0),
    SupportedApi("UnregisterBroker", 64, 0, 0),
    SupportedApi("DescribeTransactions", 65, 0, 0),
    SupportedApi("ListTransactions", 66, 0, 2),
    SupportedApi("ConsumerGroupHeartbeat", 68, 0, 1),
    SupportedApi("ConsumerGroupDescribe", 69, 0, 1),
    SupportedApi("ListConfigResources", 74, 0, 1),
    SupportedApi("DescribeTopicPartitions", 75, 0, 0),
    SupportedApi("ShareGroupHeartbeat", 76, 1, 1),
)
