"""The catalog's log commands for erasure ledgers. They may be repeated."""

from typing import TYPE_CHECKING, ClassVar, Final

import msgspec

from store.records.erasure_ledger import LedgerEntry, Propagation

from ..shards.commands.command import CommandPosition, StructCommand
from .catalog import Catalog

if TYPE_CHECKING:
    from ..shards.shard_state import ShardState


class ChooseErasureSalt(StructCommand, frozen=True):
    """Set the salt of a topic's erasures, unless it has one. The result is the salt, or None without the topic."""

    TYPE: ClassVar[int] = 220

    topic_id: bytes
    salt: bytes

    def execute(self, state: "ShardState", at: CommandPosition) -> bytes | None:
        if self.topic_id not in (catalog := state.section(Catalog)).topics:
            return None
        ledger = catalog.change_ledger(self.topic_id)
        ledger.salts = ledger.salts or (self.salt,)
        return ledger.salts[0]


class RecordErasures(StructCommand, frozen=True):
    """Add entries to a topic's ledger. `unsearched` names the lost splits and packs that miss these erasures."""

    TYPE: ClassVar[int] = 221

    topic_id: bytes
    entries: tuple[LedgerEntry, ...]
    unsearched: tuple[str, ...] = ()
    restored_from: tuple[str, ...] = ()
    started: tuple[Propagation, ...] = ()
    finished: tuple[Propagation, ...] = ()

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        if self.topic_id not in (catalog := state.section(Catalog)).topics:
            return
        ledger = catalog.change_ledger(self.topic_id)
        ledger.add(self.entries)
        ledger.restored_from = self.restored_from or ledger.restored_from
        if self.started or self.finished:
            known = (one for one in (*ledger.propagations.values(), *self.started) if one.digest in ledger.entries)
            ledger.propagations = {one.digest: one for one in known if one not in self.finished}
        if not self.unsearched:
            return
        numbers = [ledger.entries[one.digest].number - 1 for one in self.entries if one.digest in ledger.entries]
        for name in self.unsearched:
            ledger.unsearched[name] = min([ledger.unsearched.get(name, ledger.number), *numbers])
        # An Iceberg table's copy of a lost run has the erased records too.
        if (topic := catalog.remote.get_topic(self.topic_id)).copies:
            lost = (one for at, one in topic.splits.items() if catalog.is_unsearched(self.topic_id, (at, one.version)))
            keys = {stored.key for one in lost for stored in one.objects}
            copies = tuple(one for one in topic.copies if one.source.key not in keys)
            catalog.remote.put_topic(self.topic_id, msgspec.structs.replace(topic, copies=copies))


class ForgetUnsearched(StructCommand, frozen=True):
    """Remove unsearched splits and packs from a ledger, because the catalog no longer lists them."""

    TYPE: ClassVar[int] = 222

    topic_id: bytes
    names: tuple[str, ...]

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        catalog = state.section(Catalog)
        for name in catalog.get_ledger(self.topic_id).unsearched.keys() & self.names:
            del catalog.change_ledger(self.topic_id).unsearched[name]


class ClampErasures(StructCommand, frozen=True):
    """Cut a ledger's entries up to number `last` at an offset from which a partition has lost its records."""

    TYPE: ClassVar[int] = 223

    topic_id: bytes
    partition: int
    end_offset: int
    last: int

    def execute(self, state: "ShardState", at: CommandPosition) -> None:
        if self.topic_id in (catalog := state.section(Catalog)).topics:
            catalog.change_ledger(self.topic_id).clamp_partition(self.partition, self.end_offset, self.last)


ERASURE_COMMANDS: Final = (ChooseErasureSalt, RecordErasures, ForgetUnsearched, ClampErasures)
