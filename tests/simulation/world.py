"""The state shared by all parts of a history: its seed, engine, trace and detected problems."""

import asyncio
import random
import re
from collections import Counter
from collections.abc import Callable
from hashlib import blake2b
from zlib import crc32

from .engines import Engine
from .loops import ProcessLoop

# Nodes send their folder's path to each other, and its random part must not change the digest.
FOLDER_NAME = re.compile(rb"simulation-\w{8}")


class World:
    """Shared state of a history. `trace` hashes every frame, disk round, response and fault into one digest."""

    # A history ends at the first problem that contains this text. A search for a planted bug sets it.
    wanted_problem: str | None = None

    def __init__(self, seed: int, engine: Engine, *, echo: Callable[[str], None] | None = None) -> None:
        self.seed = seed
        self.engine = engine
        self.loops: list[ProcessLoop] = []
        self.problems: list[str] = []
        self.counts: Counter[str] = Counter()
        self._hash = blake2b(digest_size=12)
        self._echo = echo

    @property
    def now(self) -> float:
        return self.engine.now

    def random(self, name: str) -> random.Random:
        """Return a separate random stream per name, so that an extra draw in one stream does not affect the others."""
        return random.Random(f"{self.seed} {name}")

    def after(self, delay_s: float, callback: Callable[[], object]) -> None:
        self.engine.after(delay_s, callback)

    async def wait_until(self, condition: Callable[[], bool], limit_s: float) -> bool:
        """Wait for a condition and return whether it held in time.

        This polls, since other loops cannot wake this one.
        """
        end_s = self.now + limit_s
        while not condition():
            if self.now >= end_s:
                return False
            await asyncio.sleep(0.02)
        return True

    def new_loop(self, name: str, *, callback_s: float = 0.0, thread_s: float = 0.0) -> ProcessLoop:
        loop = ProcessLoop(self.engine, name, callback_s=callback_s, thread_s=thread_s)
        self.loops.append(loop)
        return loop

    def trace(self, event: str, *values: object) -> None:
        line = f"{self.engine.now:.6f} {event} {values}"
        self._hash.update(line.encode())
        if self._echo is not None:
            self._echo(line)

    def trace_bytes(self, event: str, sender: object, to: object, data: bytes) -> None:
        self.trace(event, sender, to, len(data), crc32(FOLDER_NAME.sub(b"", data)))

    def digest(self) -> str:
        return self._hash.hexdigest()

    def report_problem(self, text: str) -> None:
        """Record an invariant violation."""
        self.problems.append(f"{self.engine.now:.3f} s: {text}")
        self.trace("PROBLEM", text)
        if self.wanted_problem is not None and self.wanted_problem in text:
            self.engine.stop()
