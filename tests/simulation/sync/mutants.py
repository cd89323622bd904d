"""Planted bugs, each of which removes one rule of edge sync. The checker that a bug names must find it."""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from unittest.mock import AsyncMock, patch

from msgspec.structs import replace

from sharding.backups.sources import save_sources
from sharding.erasure.service import ErasureService
from sharding.maintenance.service import Maintenance
from sharding.shards.commands.sources import Delivered
from sharding.shards.inbound_channels import InboundChannels
from sharding.shards.shard import Shard
from sharding.sync import channel_rules
from sharding.sync.channel_sender import ChannelSender
from sharding.sync.messages import ID_BYTES, Receipt
from sharding.sync.origin import build_batch
from sharding.sync.receiver import Receiver

from ..mutants import BugPatch, Mutant, make_directed
from . import schedules
from .plan import SHORT_HOLD_MS, WEEK_MS, EdgePlan, Plan
from .story import simulate_sync

SECOND_ENTRY_S = 0.005


def positions_have_no_token() -> BugPatch:
    """A token that follows from the offset says no more than the offset."""
    make_offer = channel_rules.make_offer

    def make_offer_without_token(channel, end_offset, _token, gap_cause=""):
        return make_offer(channel, end_offset, end_offset.to_bytes(ID_BYTES), gap_cause)

    return patch.object(channel_rules, "make_offer", make_offer_without_token)


def position_in_a_second_log_entry() -> BugPatch:
    submit = Shard.submit

    def submit_position_later(shard, command, *arguments, **options):
        if not isinstance(command, Delivered) or not command.advance.record_count:
            return submit(shard, command, *arguments, **options)
        # The leader still counts the delivery as in flight, so only its failure exposes the bug.
        shard.state.chains[command.topic_id, command.partition].inbound.admit(command.advance)

        async def submit_later():
            await asyncio.sleep(SECOND_ENTRY_S)
            return await submit(shard, command, *arguments, **options)

        return asyncio.ensure_future(submit_later())

    return patch.object(Shard, "submit", submit_position_later)


@contextmanager
def response_before_the_commit() -> Iterator[None]:
    def make_receipt(partition, source, delivery, rejection=""):
        return Receipt(partition.chain.inbound.find_admitted(source, delivery.partition), False, rejection)

    with patch.object(Receiver, "_commit", AsyncMock()), patch("sharding.sync.receiver._make_receipt", make_receipt):
        yield


def retention_ignores_unsent_records() -> BugPatch:
    return patch.object(Maintenance, "_find_retention_end", Maintenance.find_sealed_end)


def compaction_ignores_unsent_records() -> BugPatch:
    return patch.object(Maintenance, "_find_unsent_offset", lambda *_: None)


def offer_replaced_without_a_fence() -> BugPatch:
    step = ChannelSender._step

    async def step_without_offer(sender):
        sender.channel.state = replace(sender.channel.state, offer=None)
        await step(sender)

    return patch.object(ChannelSender, "_step", step_without_offer)


def offer_sent_before_it_is_committed() -> BugPatch:
    commit_and_measure = ChannelSender._commit_and_measure

    async def measure_without_offer(sender, end_offset):
        offer = sender.channel.state.offer
        sender.channel.state = replace(sender.channel.state, offer=None)
        try:
            await commit_and_measure(sender, end_offset)
        finally:
            sender.channel.state = replace(sender.channel.state, offer=offer)

    return patch.object(ChannelSender, "_commit_and_measure", measure_without_offer)


def channel_watermark_falls() -> BugPatch:
    commit = InboundChannels.commit

    def commit_any_watermark(channels, advance):
        commit(channels, advance)
        channels.put(replace(channels.find(advance.source, advance.partition), watermark_ms=advance.watermark_ms))

    return patch.object(InboundChannels, "commit", commit_any_watermark)


@contextmanager
def deliveries_end_idleness() -> Iterator[None]:
    observe_commands = Shard.observe_commands

    def observe_others(shard, kind, observer):
        return observe_commands(shard, kind, (lambda *_: None) if kind is Delivered else observer)

    with patch.object(Shard, "observe_commands", observe_others):
        yield


def stalled_channel_holds_forever() -> BugPatch:
    return patch("sharding.streams.source_marks.compute_excused_ms", lambda *_: float("inf"))


def cloud_outage_uses_up_the_hold() -> BugPatch:
    return patch("sharding.streams.source_marks.compute_excused_ms", lambda *_: 0)


def progress_does_not_renew_the_hold() -> BugPatch:
    return patch("sharding.sync.receiver.compute_active_ms", lambda *_, **__: 0)


def combined_heartbeats_confirm_any_position() -> BugPatch:
    return patch("sharding.sync.heartbeat_receiver.encode_statuses", lambda _: b"")


def sources_hold_nothing() -> BugPatch:
    return patch("sharding.streams.source_marks.iter_marks", lambda *_, **__: ())


@contextmanager
def backup_derives_positions_from_headers() -> Iterator[None]:
    """The saved offset follows the last record that a reader of the topic can still see."""
    keys: dict[tuple[str, int], dict[int, bytes]] = defaultdict(dict)
    erased: set[bytes] = set()
    erase = ErasureService.erase

    def note_batch(table, source, partition, **options):
        keys[source, partition].update(zip(table.offsets, table.keys, strict=True))
        return build_batch(table, source, partition, **options)

    def note_erasure(service, name, key):
        erased.add(key)
        return erase(service, name, key)

    def derive_position(channel):
        visible = [offset for offset, key in keys[channel.source, channel.partition].items() if key not in erased]
        return replace(channel, position=replace(channel.position, offset=max(visible, default=-1) + 1))

    def save_derived(partition, records, channels):
        return save_sources(partition, records, map(derive_position, channels))

    with (
        patch("sharding.sync.batch_preparer.build_batch", note_batch),
        patch.object(ErasureService, "erase", note_erasure),
        patch("sharding.sync.batch_preparer.find_erased", return_value=[]),  # The ledger would hide this bug.
        patch("sharding.backups.service.save_sources", save_derived),
    ):
        yield


def _mutant(plant: Callable[[], BugPatch], rule: str, plan: Plan) -> Mutant:
    return Mutant(plant.__name__.replace("_", " "), plant, plan.to_fields(), simulate_sync, rule)


TWO_EDGES = (EdgePlan(), EdgePlan())
SYNC_MUTANTS = (
    make_directed(positions_have_no_token, "lost record", schedules.TwinDeliveries),
    make_directed(position_in_a_second_log_entry, "duplicate record", schedules.FailoverDuringDelivery),
    make_directed(response_before_the_commit, "needless divergence", schedules.UnreplicatedDelivery),
    make_directed(
        retention_ignores_unsent_records,
        "gap without a cause",
        schedules.LongOutage,
        edges=(EdgePlan(cleanup="retention"),),
    ),
    make_directed(
        compaction_ignores_unsent_records, "lost record", schedules.LongOutage, edges=(EdgePlan(cleanup="compaction"),)
    ),
    make_directed(offer_replaced_without_a_fence, "needless divergence", schedules.EdgeFailsDuringDelivery),
    make_directed(offer_sent_before_it_is_committed, "needless divergence", schedules.EdgeFailsDuringDelivery),
    make_directed(combined_heartbeats_confirm_any_position, "lost record", schedules.RestoreBehindIdleEdge),
    make_directed(sources_hold_nothing, "late within the hold", schedules.LongOutage, edges=TWO_EDGES),
    make_directed(cloud_outage_uses_up_the_hold, "late within the hold", schedules.CloudOutage),
    make_directed(progress_does_not_renew_the_hold, "late within the hold", schedules.UnsortedImport),
    make_directed(channel_watermark_falls, "late within the hold", schedules.OutageBeforeBackdatedRecord),
    _mutant(
        deliveries_end_idleness,
        "holds the watermark too long",
        Plan(
            edges=(EdgePlan(), EdgePlan(clock_offset_ms=-WEEK_MS)),
            partitions=2,
            hold_ms=SHORT_HOLD_MS,
            has_dead_source=True,
        ),
    ),
    _mutant(
        stalled_channel_holds_forever,
        "holds the watermark too long",
        Plan(edges=TWO_EDGES, hold_ms=SHORT_HOLD_MS, has_dead_source=True),
    ),
    _mutant(
        backup_derives_positions_from_headers, "erased record is back", Plan(erases_in_cloud=True, restores_cloud=True)
    ),
)
