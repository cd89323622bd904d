"""Writes the topics of a round on the standby: first the catalog, and then the data."""

from collections.abc import Mapping
from itertools import groupby

from ..api.standbys import WriteRequest
from ..cluster.standby_commands import check_writer
from .catalog_writer import CatalogWrite
from .data_writer import DataWrite
from .local_state import LocalState
from .memos import Memo
from .messages import Round
from .round_reader import measure_depths
from .settlements import Settlement, select_valid
from .topic_outcomes import Copiers, TopicOutcomes


class TopicsWrite:
    def __init__(self, copiers: Copiers, request: WriteRequest, memo: Memo, local: LocalState) -> None:
        self._copiers = copiers
        self._catalog = copiers.node.shard_access.catalog
        self._request = request
        self._memo = memo
        self._local = local

    async def run(self, received: Round, omitted: Mapping[bytes, Settlement]) -> TopicOutcomes:
        sources, local = received.topics or [], self._local
        depths = measure_depths([source.record for source in sources])
        ordered = sorted(sources, key=lambda source: depths[source.record.name])
        levels = [[*level] for _, level in groupby(ordered, lambda source: depths[source.record.name])]
        outcomes, shapes = TopicOutcomes(dict(self._memo.copies), dict(self._memo.local_settings)), self._list_shapes()
        outcomes.omitted = {copy.name for source_id, copy in local.copies.items() if source_id in omitted}
        outcomes.whole = {local.copies[source_id].name for source_id in select_valid(omitted, local.topic_checksums)}
        # The others have changed here since the cursor was issued, and the next round has them.
        outcomes.is_behind = len(outcomes.whole) < len(omitted)
        await CatalogWrite(self._copiers, self._request, local, outcomes).run(levels, received.deleted_ids)
        if self._list_shapes() != shapes:
            local = await self._copiers.local.read()
        await DataWrite(self._copiers, self._request, local, outcomes).run(levels)
        check_writer(self._catalog, self._request.writer)
        return outcomes

    def _list_shapes(self) -> set[tuple[bytes, int]]:
        return {(record.topic_id, record.partition_count) for record in self._catalog.topics.values()}
