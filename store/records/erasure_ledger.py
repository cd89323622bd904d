"""A topic's erasure ledger: the durable record of its erasures, for data that returns after they have ended. Pure.

The ledger has one entry per key, and one per deletion of a time range. Each change gives the entry the next number, so
a single number says which erasures a file has been searched for. A topic has one salt, so a lookup costs one digest
however many keys were erased.
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import takewhile, zip_longest
from typing import Final

import msgspec
from msgspec.structs import replace

from ..limits.lazy import lazy_property
from ..model.events import TIMESTAMP_MS_MAX, TIMESTAMP_MS_MIN
from .erasures import DIGEST_BYTES, SALT_BYTES, Erasure, ErasureList, Scope, compute_digest, join_erasures

LEDGER_KEYS_MAX: Final = 250_000
"""Beyond this many keys, a ledger forgets its oldest entries."""

_ends_decoder = msgspec.msgpack.Decoder(tuple[int, ...])


class LedgerEntry(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The last erasure of one key. The end offsets are packed, because integers take eight times the memory.

    `wrong_ms` is a time that the entry had from a wrong clock. A merge with an older copy does not bring it back.

    A deletion has a `scope`, and the `record_count` of its latest request.
    """

    salt: bytes
    check: int
    digest: bytes
    time_ms: int
    packed_ends: bytes
    number: int = 0
    wrong_ms: int = 0
    scope: Scope | None = None
    record_count: int = 0

    @staticmethod
    def of(erasure: Erasure, time_ms: int, end_offsets: Iterable[int] = ()) -> "LedgerEntry":
        ends = _pack(end_offsets)
        return LedgerEntry(erasure.salt, erasure.check, erasure.digest, time_ms, ends, scope=erasure.scope)

    @property
    def end_offsets(self) -> tuple[int, ...]:
        """The offset below which the key is erased, by partition. It is 0 for the partitions that are not listed."""
        return _ends_decoder.decode(self.packed_ends)

    def is_valid(self) -> bool:
        """Check an entry from outside the cluster."""
        try:
            are_offsets = all(0 <= one < 1 << 63 for one in self.end_offsets)
        except msgspec.DecodeError:
            return False
        are_numbers = 0 <= self.check < 1 << 32 and abs(self.time_ms) < 1 << 63 and 0 <= self.number < 1 << 63
        are_numbers &= abs(self.wrong_ms) < 1 << 63 and 0 <= self.record_count < 1 << 63
        if self.scope is not None:
            are_numbers &= TIMESTAMP_MS_MIN <= self.scope.first_ms < self.scope.end_ms <= TIMESTAMP_MS_MAX
        return are_offsets and are_numbers and (len(self.salt), len(self.digest)) == (SALT_BYTES, DIGEST_BYTES)

    def to_erasure(self, partition: int) -> Erasure:
        ends = self.end_offsets
        end_offset = ends[partition] if partition < len(ends) else 0
        return Erasure(self.salt, self.check, self.digest, end_offset, self.scope)

    def clamp(self, end_offsets: Sequence[int]) -> "LedgerEntry":
        """Return the entry for a topic that ends at these offsets, from where new records reuse the old ones."""
        return replace(self, packed_ends=_pack(map(min, self.end_offsets, end_offsets)))


class Propagation(msgspec.Struct, array_like=True, frozen=True):
    """One request's duty to erase a key in materialized views. `retry_digest` is the key that its user would repeat."""

    digest: bytes
    retry_digest: bytes
    request_id: int


class ErasureLedger(msgspec.Struct, array_like=True):
    """`entries` are keyed by digest and ordered by number. New erasures use the first of `salts`.

    `unsearched` has the splits and uploaded packs that were lost during an erasure, by `make_split_name` or object
    key. Each may have records of the entries after its number. `deleted_name` is set once the topic is deleted.

    No entry exceeds `end_offsets`. `forks` has the ids of the clusters that this one was recovered from, each with the
    offsets below which both have the same records. `restored_from` has the names that the topic had in backups.
    `rollbacks` has the number up to which each partition's latest rollback has cut the entries.
    `propagations` has the unfinished ones, by the digest of their entry. `deletion_number` is the number of the latest
    entry that has a scope, or 0.
    """

    salts: tuple[bytes, ...] = ()
    entries: dict[bytes, LedgerEntry] = {}
    number: int = 0
    newest_ms: int = TIMESTAMP_MS_MIN
    unsearched: dict[str, int] = {}
    deleted_name: str = ""
    end_offsets: tuple[int, ...] = ()
    forks: dict[str, tuple[int, ...]] = {}
    restored_from: tuple[str, ...] = ()
    rollbacks: dict[int, int] = {}
    propagations: dict[bytes, Propagation] = {}
    deletion_number: int = 0

    @staticmethod
    def of(entries: Iterable[LedgerEntry]) -> "ErasureLedger":
        (ledger := ErasureLedger()).add(entries)
        return ledger

    def __len__(self) -> int:
        return len(self.entries)

    def add(self, entries: Iterable[LedgerEntry]) -> list[LedgerEntry]:
        """Merge entries, keeping each key's later time and greater offsets. Return the entries that have changed."""
        changed: list[LedgerEntry] = []
        for entry in entries:
            known = self.entries.get(entry.digest)
            merged = entry if known is None else _merge(known, entry)
            if merged == known:
                continue
            if entry.salt not in self.salts and (entry.scope is None or entry.scope.has_key):
                self.salts += (entry.salt,)
            self.number, self.newest_ms = self.number + 1, max(self.newest_ms, merged.time_ms)
            self.end_offsets = _join_ends(self.end_offsets, merged.end_offsets)
            changed.append(merged := replace(merged, number=self.number))
            if merged.scope is not None:
                self.deletion_number = self.number
            if known is not None:
                del self.entries[entry.digest]
            self.entries[entry.digest] = merged
            if len(self.entries) > LEDGER_KEYS_MAX:
                del self.entries[next(iter(self.entries))]
        if any(one.wrong_ms for one in changed):
            self.newest_ms = max(one.time_ms for one in self.entries.values())
        return changed

    def would_change(self, entry: LedgerEntry) -> bool:
        """Return whether adding an entry would change the ledger."""
        known = self.entries.get(entry.digest)
        return known is None or _merge(known, entry) != known

    def limit(self, partition: int, erasure: Erasure) -> Erasure:
        """Return an erasure that ends no later than its entry, which may have been cut."""
        if (entry := self.entries.get(erasure.digest)) is None:
            return erasure
        return erasure.with_end_offset(min(erasure.end_offset, entry.to_erasure(partition).end_offset))

    def clamp(self, end_offsets: Sequence[int]) -> None:
        self.entries = {digest: one.clamp(end_offsets) for digest, one in self.entries.items()}
        self.end_offsets = tuple(map(min, self.end_offsets, end_offsets))
        self.forks = {cluster_id: tuple(map(min, ends, end_offsets)) for cluster_id, ends in self.forks.items()}

    def clamp_partition(self, partition: int, end_offset: int, last: int) -> None:
        """Cut the entries up to number `last` in one partition. They get new numbers, so that the journal follows."""
        ends = tuple(min(one, end_offset) if at == partition else one for at, one in enumerate(self.end_offsets))
        beyond = [one for one in self.entries.values() if one.to_erasure(partition).end_offset > end_offset]
        self.end_offsets = ends
        self.rollbacks = self.rollbacks | {partition: max(last, self.rollbacks.get(partition, 0))}
        for one in beyond:
            del self.entries[one.digest]
        self.add(one.clamp(ends) if one.number <= last else one for one in beyond)

    def find_time_ms(self, key: bytes) -> int | None:
        """Return when a key was last erased."""
        found = (self.entries.get(compute_digest(key, salt)) for salt in self.salts)
        return max((one.time_ms for one in found if one is not None), default=None)

    def list_entries(self, after: int = 0) -> list[LedgerEntry]:
        """Return the entries with a number above `after`, oldest first."""
        return [*takewhile(lambda one: one.number > after, reversed(self.entries.values()))][::-1]

    def list_deletions(self, after: int = 0) -> list[LedgerEntry]:
        """Return the entries of time ranges with a number above `after`, oldest first."""
        if self.deletion_number <= after:
            return []
        return [one for one in self.list_entries(after) if one.scope is not None]

    def find_key_number(self) -> int:
        """Return the number of the latest entry that erases a key at all times, or 0."""
        return next((one.number for one in reversed(self.entries.values()) if one.scope is None), 0)

    def list_erasures(self, partition: int, after: int = 0) -> ErasureList:
        return _to_erasures(self.list_entries(after), partition)

    def find_missed(self, name: str) -> "MissedErasures | None":
        """Return the erasures that a split or a pack has missed, if it is `unsearched`."""
        return MissedErasures(self.list_entries(self.unsearched[name])) if name in self.unsearched else None


class MissedErasures:
    """The entries of a ledger that a file has not been searched for. Any thread may use it."""

    def __init__(self, entries: Sequence[LedgerEntry]) -> None:
        self.entries = entries

    @lazy_property
    def by_partition(self) -> dict[int, ErasureList]:
        count = max((len(one.end_offsets) for one in self.entries), default=0)
        return {at: found for at in range(count) if (found := _to_erasures(self.entries, at))}


def add_missed(erased: Mapping[int, Sequence[Erasure]], missed: Iterable[MissedErasures]) -> dict[int, list[Erasure]]:
    """Return all these erasures by partition, for a job. A large ledger makes this slow, so it belongs in a thread."""
    return {at: [*one] for at, one in join_erasures(erased, *(one.by_partition for one in missed)).items()}


def make_split_name(key: tuple[int, int]) -> str:
    """Return the name in `ErasureLedger.unsearched` of the manifest with this number and version."""
    return f"{key[0]}.{key[1]}"


def _to_erasures(entries: Iterable[LedgerEntry], partition: int) -> ErasureList:
    return ErasureList(found for one in entries if (found := one.to_erasure(partition)).end_offset)


def _merge(known: LedgerEntry, entry: LedgerEntry) -> LedgerEntry:
    ends = _join_ends(known.end_offsets, entry.end_offsets)
    time_ms = max({known.time_ms, entry.time_ms} - {known.wrong_ms, entry.wrong_ms}, default=0)
    is_later = entry.time_ms > known.time_ms
    return replace(
        known,
        time_ms=time_ms,
        packed_ends=_pack(ends),
        wrong_ms=entry.wrong_ms or known.wrong_ms,
        record_count=entry.record_count if is_later else known.record_count,
    )


def _join_ends(first: Sequence[int], second: Sequence[int]) -> tuple[int, ...]:
    return tuple(max(pair) for pair in zip_longest(first, second, fillvalue=0))


def _pack(end_offsets: Iterable[int]) -> bytes:
    return msgspec.msgpack.encode([*end_offsets])
