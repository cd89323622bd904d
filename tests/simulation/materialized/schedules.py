"""Directed histories for races that a random search would take too long to reach."""

import asyncio
import time
from functools import partial
from unittest.mock import patch

from sharding.services.materialized_views import ShardStepWriter
from timesplit.clients.source_topic import SourceTopic

from ..lifecycle.model import NEVER
from .story import MaterializedScenario


class ErasureDuringStep(MaterializedScenario):
    """A step has computed rows of a key, and tries to commit them only after that key's erasure has hidden it."""

    async def _work(self) -> None:
        commit, held = ShardStepWriter.commit, []

        async def commit_late(writer: ShardStepWriter, batches, position, replaced=None) -> None:
            if not held:
                content = b"".join(batches)
                held.extend((tp, key) for tp, keys in self._keys.in_use.items() for key in keys if key in content)
                if held:
                    await self.world.wait_until(lambda: any(one.hidden_s < NEVER for one in self._model.erasures), 20)
            await commit(writer, batches, position, replaced)

        await asyncio.sleep(1)
        with patch.object(ShardStepWriter, "commit", commit_late):
            await self._wait_for("no step has rows", lambda: bool(held))
            await self._run("the erasure does not end", partial(self._operations.erase_key, *held[0]))


class LongRevocation(MaterializedScenario):
    """The owner lacks an ACL for so long that retention, if the source has it, overtakes the materialized views."""

    async def _work(self) -> None:
        await asyncio.sleep(1.5)
        await self._run("the revocation does not end", partial(self._operations.revoke, 5.0))
        await asyncio.sleep(1.5)


class BackupDuringSteps(MaterializedScenario):
    """Steps commit before and after the backup reads a position."""

    async def _work(self) -> None:
        read_view = SourceTopic.read_view

        def read_slowly(source: SourceTopic):
            time.sleep(1.2)  # The command's time is simulated.
            view = read_view(source)
            time.sleep(0.8)
            return view

        with patch.object(SourceTopic, "read_view", read_slowly):
            await self._run("the backup does not end", self._operations.backup)
