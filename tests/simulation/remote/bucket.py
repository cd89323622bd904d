"""The simulated object store. A request takes effect in the store's own time, even if its sender has died."""

import asyncio
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum
from functools import cached_property
from hashlib import sha256
from pathlib import Path

from sharding.api.bucket import ListedObject
from sharding.errors import MissingObjectError, RemoteStorageError
from tests.support.worker_threads import sleep_in_thread

from ..lifecycle.disk_scan import decompress
from ..world import World

URL = "s3://history/simulated"
KINDS = ("put", "read", "head", "delete", "list")
TIMEOUT_S = 1.0
# A request that its sender has given up usually arrives within this time, and the product may rely on that.
LINGER_S = 0.5
OVERDUE_S = 4.0
LIST_LAG_S = 0.8
PAGE_OBJECTS = 8


class Fate(Enum):
    SUCCEEDS = "succeeds"
    FAILS = "fails"
    STALLS = "stalls"
    IS_SLOW = "is slow"
    LOSES_RESPONSE = "loses its response"
    LINGERS = "takes effect after its failure"
    IS_OVERDUE = "takes effect after its deadline"
    IS_CORRUPTED = "stores other bytes"
    IS_STALE = "lists late"


# The kinds of request that each fate applies to.
FAULTS = {
    Fate.FAILS: KINDS,
    Fate.STALLS: KINDS,
    Fate.IS_SLOW: KINDS,
    Fate.LOSES_RESPONSE: ("put", "delete"),
    Fate.LINGERS: ("put", "delete"),
    Fate.IS_OVERDUE: ("put", "delete"),
    Fate.IS_CORRUPTED: ("put",),
    Fate.IS_STALE: ("list",),
}
SUCCESSES = (Fate.SUCCEEDS, Fate.IS_SLOW, Fate.IS_CORRUPTED, Fate.IS_STALE)


@dataclass
class StoredObject:
    content: bytes
    is_overdue: bool

    @cached_property
    def sha256(self) -> str:
        return sha256(self.content).hexdigest()

    @cached_property
    def text(self) -> bytes:
        """The content, followed by its records if it is a run or a pack."""
        with tempfile.NamedTemporaryFile() as file:
            Path(file.name).write_bytes(self.content)
            return decompress(Path(file.name))


class SimBucket:
    """Implements `Bucket` for all nodes. `choose_fate(kind, key)` decides what happens to a request."""

    url = URL
    has_false_versions = False

    def __init__(self, world: World) -> None:
        self.objects: dict[str, StoredObject] = {}
        self.choose_fate: Callable[[str, str], Fate] = lambda _kind, _key: Fate.SUCCEEDS
        # The time by which all writes and deletions so far will have taken effect.
        self.quiet_s = 0.0
        # The time, key and previous object of each change.
        self.changes: list[tuple[float, str, StoredObject | None]] = []
        # The objects that an operator has taken away, even if they are back.
        self.misplaced: dict[str, StoredObject] = {}
        self._deleted: set[str] = set()
        self._world = world
        self._random = world.random("bucket")

    async def put(self, key: str, data: memoryview) -> None:
        content, fate = bytes(data), self._begin("put", key)
        # Only objects with records have a hash. The rest relies on the store's own checksums.
        if fate is Fate.IS_CORRUPTED and "/topics/" in key:
            content = bytes([content[0] ^ 1]) + content[1:]
        await self._write(key, StoredObject(content, fate is Fate.IS_OVERDUE), fate)

    async def delete(self, key: str) -> None:
        await self._write(key, None, self._begin("delete", key))

    async def read(self, key: str, position: int, length: int) -> memoryview:
        await self._respond(key, self._begin("read", key))
        return self._slice(key, position, length)

    def read_blocking(self, key: str, position: int, length: int) -> memoryview:
        fate = self._begin("read", key)
        self._world.counts["reads of evicted data"] += 1
        sleep_in_thread(self._draw_latency_s(fate))
        _raise_if_failed(key, fate)
        return self._slice(key, position, length)

    async def head(self, key: str) -> int:
        await self._respond(key, self._begin("head", key))
        return len(self._get(key))

    async def list_pages(self, prefix: str):
        after = ""
        while True:
            await self._respond(prefix, fate := self._begin("list", prefix))
            objects = self._recall(self._world.now - LIST_LAG_S) if fate is Fate.IS_STALE else self.objects
            keys = sorted(key for key in objects if key.startswith(prefix) and key > after)
            yield [ListedObject(key, len(objects[key].content)) for key in keys[:PAGE_OBJECTS]]
            if len(keys) <= PAGE_OBJECTS:
                return
            after = keys[PAGE_OBJECTS - 1]

    async def list_folders(self) -> list[str]:
        return sorted({key.partition("/")[0] for key in self.objects})

    async def inject_faults(self, fates: Sequence[Fate], seconds: float) -> None:
        """Alternate between faults and health. A fault hits some kinds of request, either always or sometimes."""
        random, end_s = self._world.random("bucket faults"), self._world.now + seconds
        while fates and self._world.now < end_s:
            await asyncio.sleep(random.uniform(0, 0.8))
            fate, share = random.choice(fates), random.choice([0.3, 1.0])
            kinds = random.choice([FAULTS[fate], [random.choice(FAULTS[fate])]])
            self.choose_fate = lambda kind, _key, fate=fate, share=share, kinds=kinds: (
                fate if kind in kinds and random.random() < share else Fate.SUCCEEDS
            )
            await asyncio.sleep(random.choice([0.2, 0.7, 1.5]))
            self.heal()

    def misplace(self, keys: Sequence[str]) -> None:
        for key in keys:
            self.misplaced[key] = self.objects[key]
            self._store(key, None)

    def put_back(self) -> None:
        """Return the misplaced objects. An erasure that is about to end cannot know of them, as of an overdue PUT."""
        for key, stored in self.misplaced.items():
            self._deleted.discard(key)
            self._store(key, StoredObject(stored.content, is_overdue=True))

    def heal(self) -> None:
        self.choose_fate = lambda _kind, _key: Fate.SUCCEEDS

    def _begin(self, kind: str, key: str) -> Fate:
        if (fate := self.choose_fate(kind, key)) is not Fate.SUCCEEDS:
            self._world.counts[f"request {fate.value}"] += 1
        self._world.trace("bucket", kind, key, fate.value)
        return fate

    async def _write(self, key: str, stored: StoredObject | None, fate: Fate) -> None:
        latency_s = self._draw_latency_s(fate)
        if fate not in {Fate.FAILS, Fate.STALLS}:
            late_s = {Fate.LINGERS: self._random.uniform(0.1, LINGER_S), Fate.IS_OVERDUE: OVERDUE_S}
            delay_s = late_s.get(fate, latency_s / 2)
            self.quiet_s = max(self.quiet_s, self._world.now + delay_s)
            self._world.after(delay_s, lambda: self._store(key, stored))
        await asyncio.sleep(latency_s)
        _raise_if_failed(key, fate)

    def _store(self, key: str, stored: StoredObject | None) -> None:
        self._world.trace("bucket stores" if stored else "bucket deletes", key)
        self.changes.append((self._world.now, key, self.objects.pop(key, None)))
        if stored is None:
            self._deleted.add(key)
        else:
            self.objects[key] = stored
            self._world.counts["PUTs that completed after their DELETE"] += key in self._deleted and "/topics/" in key

    async def _respond(self, key: str, fate: Fate) -> None:
        await asyncio.sleep(self._draw_latency_s(fate))
        _raise_if_failed(key, fate)

    def _draw_latency_s(self, fate: Fate) -> float:
        if fate is Fate.STALLS:
            return TIMEOUT_S
        return self._random.uniform(0.1, 2 * LINGER_S) if fate is Fate.IS_SLOW else self._random.uniform(0.001, 0.01)

    def _recall(self, at_s: float) -> dict[str, StoredObject]:
        objects: dict[str, StoredObject | None] = dict(self.objects)
        for changed_s, key, before in reversed(self.changes):
            if changed_s <= at_s:
                break
            objects[key] = before
        return {key: one for key, one in objects.items() if one is not None}

    def _get(self, key: str) -> bytes:
        if key not in self.objects:
            raise MissingObjectError(f"The object {URL}/{key} does not exist.")
        return self.objects[key].content

    def _slice(self, key: str, position: int, length: int) -> memoryview:
        data = memoryview(self._get(key))[position : position + length]
        assert len(data) == length > 0, f"the read of {length} bytes at {position} is outside {key}"
        return data


def _raise_if_failed(key: str, fate: Fate) -> None:
    if fate not in SUCCESSES:
        raise RemoteStorageError(f"Cannot reach {URL}/{key}: the request {fate.value}.")
