"""Encoding of shard and catalog commands: round trips, compatibility, and commands from a newer release."""

import struct

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raft.configuration import Peer
from raft.interfaces import NodeId
from sharding.access.interfaces import (
    Acl,
    Mechanism,
    Operation,
    PatternType,
    Permission,
    QuotaEntity,
    QuotaKey,
    ResourceType,
    ScramCredential,
)
from sharding.access.state import AccessState
from sharding.api.balancing import MoveCause
from sharding.api.iceberg import CopySource
from sharding.api.materialized import QueryKind, StepQuery, ViewDefinition
from sharding.api.mirrors import MirrorProblem, MirrorRecord
from sharding.api.partitions import Takeover
from sharding.api.standby_roles import CopyProgress, Writer
from sharding.api.sync import Destination
from sharding.api.transactions import ProducerIdentity, SavedTransactionalId
from sharding.cluster import erasure_commands, iceberg_commands, remote_commands, standby_commands
from sharding.cluster.access_commands import (
    AddAcls,
    ChangeQuotas,
    ChangeSettings,
    ChooseSessionSecret,
    RemoveAcls,
    RemoveCredential,
    SetCredential,
)
from sharding.cluster.balancing.commands import PinShards, RemoveShard, SetBalancing, SetDraining, StartMove
from sharding.cluster.balancing.state import MoveRecord
from sharding.cluster.catalog import HolderRecord, NodeRecord, ShardRecord, TopicRecord
from sharding.cluster.catalog_commands import (
    CATALOG_COMMANDS,
    AddPartitions,
    AllocateProducerIds,
    AssignSlots,
    ChangeMirror,
    ConfirmReplicas,
    CreateShard,
    CreateTopic,
    Cut,
    DeleteTopic,
    DropRuns,
    ForceFormat,
    MarkShardLost,
    PublishRun,
    RecordCatchUps,
    RecordMirrorProblem,
    RegisterNode,
    RemoveNode,
    ReplaceRuns,
    ReplaceViewDefinition,
    ReportLoss,
    SetConfig,
    SetHolders,
    SetReplicas,
    UpgradeFormat,
)
from sharding.cluster.data_shards import DATA_COMMANDS
from sharding.cluster.destination_commands import SetDestination
from sharding.cluster.remote_catalog import Marker, PartitionDeletions, RemoteObject, RemotePack, RunCopy, TableRecord
from sharding.cluster.source_commands import RegisterSource, RestoreSources, RetireSource
from sharding.cluster.sync_catalog import DestinationRecord, SourceRecord
from sharding.shards.commands.append import Append
from sharding.shards.commands.command import Buffer, Command, CommandPosition, StructCommand, UnknownCommandError
from sharding.shards.commands.erase import ERASURES_MAX, TOO_MANY, Erase
from sharding.shards.commands.outage import ReportOutage, ReportRejections
from sharding.shards.commands.splits import Close, Drop, ForgetSplits, Open, RaiseLogStart
from sharding.shards.commands.table import decode_body, encode
from sharding.shards.commands.takeovers import EndTakeover, TakeOver
from sharding.shards.idempotent_producers import ProducerState, RecentBatch
from sharding.shards.shard_state import ShardState
from sharding.shards.tick_log import TickState
from sharding.shards.write_split import SplitState, SplitTarget
from sharding.transactions.commands import CopyTransactionalIds
from store.model.events import TIMESTAMP_MS_MIN, Record
from store.records.batches import encode_batch, read_header
from store.records.erasure_ledger import LedgerEntry
from store.records.erasures import Erasure

TOPIC_ID = bytes(range(16))

INT64 = st.integers(-(1 << 63), (1 << 63) - 1)
STATE = SplitState(
    next_offset=9,
    epoch_base=4096,
    epochs=((0, 0), (3, 5)),
    log_start=2,
    producers=(ProducerState(7, 1, 3, (RecentBatch(0, 2, 4),)),),
    greatest_ms=77,
    ticks=(TickState(3, 70, (9, 8)),),
)
SAMPLES: list[StructCommand] = [
    Open(TOPIC_ID, 1, 2, 1000, STATE),
    Close(TOPIC_ID, 1, 2, 1000, SplitTarget(3, 1)),
    ForgetSplits(TOPIC_ID, [0, 2], 5, 70, [1, 2]),
    Drop(TOPIC_ID, 0),
    ReportOutage("stall", 1500, is_over=True),
    ReportRejections([TOPIC_ID]),
    RaiseLogStart(TOPIC_ID, 0, 12, is_deletion=True),
    Erase(TOPIC_ID, 0, Erasure.of(b"key", b"s" * 16, 7), is_over=True),
    TakeOver(TOPIC_ID, 0, 7, may_have_lost=True, tick=3, now_ms=1000),
    EndTakeover(TOPIC_ID, 0, Takeover(5, 3, 1000)),
    CopyTransactionalIds((SavedTransactionalId("id", ProducerIdentity(7, 1), None, True),), replaces=True, now_ms=5),
]
DESTINATION = Destination(url="https://cloud", topic="t", source="plant")
ACL = Acl(
    ResourceType.TOPIC, "t", PatternType.PREFIXED, "User:alice", "*", Operation.DESCRIBE_CONFIGS, Permission.ALLOW
)
OBJECT = RemoteObject("key", 9, "0" * 64)
WRITER = Writer("a", 1)
CATALOG_SAMPLES: list[StructCommand] = [
    ChangeMirror(bytes(16), MirrorRecord("kafka", "id", {"retention.ms": "1"}, 2, 3, (4,))),
    RecordCatchUps({bytes(16): 5}, {}),
    RecordMirrorProblem(bytes(16), MirrorProblem("Why.", 5, is_copy_in_doubt=True)),
    RegisterNode(NodeRecord(1, b"d", "host", "127.0.0.1", 9092, 8080, None, 2)),
    CreateShard(ShardRecord(1, 1, (1,))),
    CreateTopic(TopicRecord(TOPIC_ID, "t", 1, {"split.ms": "1000"}, 5, (1, 2))),
    DeleteTopic(TOPIC_ID),
    SetConfig(TOPIC_ID, (("split.ms", None), ("retention.ms", "5")), (("schema", None),)),
    Cut(TOPIC_ID, 1, (1, 2)),
    AllocateProducerIds(1000),
    PublishRun(TOPIC_ID, 0, 1, b"manifest"),
    AssignSlots("group", [1, 2]),
    SetReplicas(ShardRecord(1, 3, (1, 2, 3), (Peer(NodeId(1), "disk"),), 1)),
    ReplaceRuns(TOPIC_ID, 1, 3, (1, 2), b"manifest"),
    SetHolders(TOPIC_ID, 3, 1, (1, 2), HolderRecord((2, 3), 4096, (1,))),
    ReportLoss(TOPIC_ID, (3, 1), "cause"),
    DropRuns(TOPIC_ID, 4),
    AddPartitions(TOPIC_ID, 2, (2, 1)),
    RemoveNode(2, b"disk"),
    ConfirmReplicas(3, 1, (Peer(NodeId(1), "a"), Peer(NodeId(2), "b"))),
    MarkShardLost(3, 1),
    UpgradeFormat(4),
    ForceFormat(12, if_below=11),
    StartMove((ShardRecord(1, 1, (1, 2), target=(2,), origin=(1,)),), MoveRecord(MoveCause.DRAIN, 1, 2, 9, "Why.", 5)),
    RemoveShard(3),
    SetDraining((), (4, 5)),
    SetBalancing(is_enabled=False),
    PinShards((1, 2), is_pinned=True),
    AddAcls((ACL,)),
    RemoveAcls((ACL,)),
    SetCredential("alice", Mechanism.SCRAM_SHA_512, ScramCredential(b"salt", b"stored", b"server", 4096)),
    ChooseSessionSecret(b"s" * 32),
    RemoveCredential("alice", Mechanism.SCRAM_SHA_256),
    ChangeQuotas(QuotaEntity("alice", ""), {QuotaKey.PRODUCER_BYTE_RATE: 1024.0, QuotaKey.REQUEST_PERCENTAGE: None}),
    ChangeSettings(None, {"num.partitions": "3", "log.retention.ms": None}),
    RegisterSource(TOPIC_ID, "plant", "User:edge", 5),
    RetireSource(TOPIC_ID, "plant"),
    RestoreSources(TOPIC_ID, {"plant": SourceRecord(partition=0, owner=None, registered_ms=5)}),
    SetDestination(TOPIC_ID, None, DestinationRecord(sync_id=b"s", destination=DESTINATION, start_offsets=(3,))),
    remote_commands.BindBucket("s3://b/p", "cluster"),
    remote_commands.BeginUpload("s3://b/p", TOPIC_ID, ("key",), 5, (1, 2), is_rewrite=True),
    remote_commands.AbortUpload(("key",), has_ended=True),
    remote_commands.ListSplit(TOPIC_ID, (1, 2), (OBJECT,)),
    remote_commands.EvictSplit(TOPIC_ID, (1, 2), ("key",)),
    remote_commands.ReplacePacks(TOPIC_ID, (RemotePack(OBJECT, ()),), ("old",)),
    remote_commands.AbandonPacks(TOPIC_ID),
    remote_commands.RecordDeletions(TOPIC_ID, {1: PartitionDeletions(5)}),
    remote_commands.ExpediteDeletions(TOPIC_ID),
    remote_commands.FinishPurge(TOPIC_ID, 1, 5),
    erasure_commands.ChooseErasureSalt(TOPIC_ID, b"s" * 16),
    erasure_commands.RecordErasures(TOPIC_ID, (LedgerEntry.of(Erasure.of(b"key", b"s" * 16), 5, [7]),), ("0.1",)),
    erasure_commands.ForgetUnsearched(TOPIC_ID, ("0.1",)),
    erasure_commands.ClampErasures(TOPIC_ID, 0, 5, 1),
    remote_commands.ReportDamage("key", "It is missing."),
    remote_commands.ForgetObjects(("key",), is_versioned=True),
    remote_commands.AdoptObjects("a", keeps_unknown=True),
    remote_commands.SetMarker(Marker(1, "a"), 5),
    remote_commands.ReportConflict(Marker(1, "a"), "2-b"),
    standby_commands.BecomeStandby("a", 1, 2, 5, is_switching=True, topic_ids=(TOPIC_ID,)),
    standby_commands.FollowTopic(WRITER, TopicRecord(TOPIC_ID, "t", 1, {"split.ms": "1000"}, 5, (1, 2))),
    standby_commands.FollowSources(WRITER, TOPIC_ID, {"plant": SourceRecord(partition=0, owner=None, registered_ms=5)}),
    standby_commands.DeleteCopy(WRITER, TOPIC_ID),
    standby_commands.FollowAccess(WRITER, AccessState().export_rules()),
    standby_commands.RecordProgress(WRITER, CopyProgress(5, 4, b"print", 6, 7, {"t": "Why."}), 1000),
    standby_commands.Promote(WRITER, 5, {TOPIC_ID: standby_commands.PromotedEnds((1, 2), 3)}),
    iceberg_commands.BeginTable(TOPIC_ID, "folder"),
    iceberg_commands.ListCopy(TOPIC_ID, RunCopy(CopySource("run"), OBJECT)),
    iceberg_commands.CommitTable(TOPIC_ID, "", TableRecord(folder="folder"), ("copy",), ("metadata",)),
    iceberg_commands.RequestFieldIds(TOPIC_ID),
    ReplaceViewDefinition(
        TOPIC_ID,
        ViewDefinition(
            text="FROM t",
            query=StepQuery(kind=QueryKind.ROW, template="", columns=("_ts", "n"), time_column="_ts", keeps_key=False),
            source="t",
            source_id=TOPIC_ID,
            pins={"n": "n=long"},
            delay_ms=0,
            owner="User:ann",
            owner_host="::1",
        ),
    ),
]


def encode_all(commands: list[Command]) -> memoryview:
    parts: list[Buffer] = [part for command in commands for part in encode(command)]
    return memoryview(b"".join(parts))


@pytest.mark.parametrize("command", SAMPLES, ids=lambda command: type(command).__name__)
def test_a_shard_command_survives_a_round_trip(command: StructCommand) -> None:
    ((found, _),) = decode_body(DATA_COMMANDS, encode_all([command]))
    assert found == command


@pytest.mark.parametrize("command", CATALOG_SAMPLES, ids=lambda command: type(command).__name__)
def test_a_catalog_command_survives_a_round_trip(command: StructCommand) -> None:
    ((found, _),) = decode_body(CATALOG_COMMANDS, encode_all([command]))
    assert found == command


def test_records_of_a_standalone_node_are_read_by_a_cluster() -> None:
    shard = msgspec.msgpack.encode([[7, 1, [1]]])
    assert CreateShard.decode(1, memoryview(shard)).shard == ShardRecord(7, 1, (1,), (), 0)
    node = msgspec.msgpack.encode([[1, b"d", "host", "127.0.0.1", 9092, 8080, None, 2]])
    assert RegisterNode.decode(1, memoryview(node)).node.peer_port == 0


def test_command_type_numbers_are_unique() -> None:
    assert not set(DATA_COMMANDS) & set(CATALOG_COMMANDS)
    assert {type(command).TYPE for command in CATALOG_SAMPLES} == set(CATALOG_COMMANDS), "a command without a sample"


@given(
    partition=st.integers(0, (1 << 31) - 1), split=INT64, base_offset=st.integers(0, 1 << 62), least_ms=INT64,
    values=st.lists(st.binary(max_size=30), min_size=1, max_size=5),
)  # fmt: skip
def test_an_append_survives_a_round_trip(
    partition: int, split: int, base_offset: int, least_ms: int, values: list[bytes]
) -> None:
    batch = encode_batch([Record(i, 5, None, value) for i, value in enumerate(values)], base_offset=0)
    append = Append(TOPIC_ID, partition, split, base_offset, 3, least_ms, 5, batch, read_header(batch))
    body = encode_all([append, Drop(TOPIC_ID, 0)])
    (found, position), (drop, _) = decode_body(DATA_COMMANDS, body)
    assert isinstance(found, Append)
    assert [found.topic_id, found.partition, found.split, found.base_offset] == [
        TOPIC_ID,
        partition,
        split,
        base_offset,
    ]
    assert [found.leader_epoch, found.least_ms, found.greatest_ms, found.header] == [3, least_ms, 5, append.header]
    assert bytes(found.batch) == batch
    assert body[position : position + len(append.encode()[0])] == append.encode()[0]
    assert found.end_offset == base_offset + len(values)
    assert drop == Drop(TOPIC_ID, 0)


def test_the_bytes_of_an_append_are_as_documented() -> None:
    batch = encode_batch([Record(0, 5, None, b"v")], base_offset=0)
    append = Append(TOPIC_ID, 1, 2, 3, 4, TIMESTAMP_MS_MIN, 5, batch, read_header(batch))
    expected = struct.pack(">BBI", 1, 1, 56 + len(batch)) + TOPIC_ID
    expected += struct.pack(">iqqiqq", 1, 2, 3, 4, -(1 << 63), 5) + batch
    assert bytes(encode_all([append])) == expected


def test_a_field_added_at_the_end_with_a_default_keeps_the_version() -> None:
    class DropLater(StructCommand, frozen=True):
        TYPE = 4
        topic_id: bytes
        partition: int
        why: str = "unknown"

        def execute(self, state: object, at: object) -> None: ...

    assert DropLater.decode(1, memoryview(b"".join(Drop(TOPIC_ID, 1).encode()))) == DropLater(TOPIC_ID, 1)
    assert Drop.decode(1, memoryview(b"".join(DropLater(TOPIC_ID, 1, "old").encode()))) == Drop(TOPIC_ID, 1)


def test_an_unknown_type_or_version_stops_the_reader() -> None:
    with pytest.raises(UnknownCommandError, match="type 250"):
        list(decode_body(DATA_COMMANDS, memoryview(b"\xfa\x01\x00\x00\x00\x00")))
    with pytest.raises(UnknownCommandError, match="version 9"):
        list(decode_body(DATA_COMMANDS, memoryview(b"\x04\x09\x00\x00\x00\x00")))
    with pytest.raises(UnknownCommandError, match="Append version 2"):
        list(decode_body(DATA_COMMANDS, memoryview(b"\x01\x02\x00\x00\x00\x00")))


def test_a_command_that_extends_past_its_entry_is_an_internal_error() -> None:
    with pytest.raises(AssertionError):
        list(decode_body(DATA_COMMANDS, memoryview(b"\x04\x01\x00\x00\x00\x05ab")))


def test_commands_are_encoded_as_arrays_without_field_names() -> None:
    assert msgspec.msgpack.decode(Drop(b"x", 7).encode()[0]) == [b"x", 7]


def test_erasures_are_bounded_and_store_only_a_digest_of_the_key() -> None:
    state = ShardState()
    Open(TOPIC_ID, 0, 0, 1000, SplitState(next_offset=9)).execute(state, CommandPosition(1, 1, 1, 0))
    chain = state.chains[TOPIC_ID, 0]

    def erase(key: bytes, *, end_offset: int = 0, is_over: bool = False) -> object:
        return Erase(TOPIC_ID, 0, Erasure.of(key, b"s" * 16, end_offset), is_over).execute(
            state, CommandPosition(1, 2, 1, 0)
        )

    assert [erase(b"%d" % number) for number in range(ERASURES_MAX + 1)] == [9] * ERASURES_MAX + [TOO_MANY]
    assert b"secret" not in state.snapshot()
    # A repeated erasure extends to the current offset, and completing the earlier one does not remove it.
    chain.newest.committed_offset = 12
    assert erase(b"0") == 12
    assert (erase(b"0", end_offset=9, is_over=True), len(chain.erasures)) == (None, ERASURES_MAX)
    assert (erase(b"0", end_offset=12, is_over=True), len(chain.erasures)) == (12, ERASURES_MAX - 1)
    assert erase(b"secret") == 12
    restored = ShardState()
    restored.restore(state.snapshot())
    assert restored.chains[TOPIC_ID, 0].erasures == chain.erasures
    assert b"secret" not in state.snapshot()
    assert Erase(bytes(16), 0, Erasure.of(b"0", b"s" * 16)).execute(state, CommandPosition(1, 2, 1, 0)) is None
