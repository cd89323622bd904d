"""A fictional next release for upgrade tests. Run `python -m tests.support.next_release serve …` like `timesplit`.

It supports one more data format. Once that format is active, each producer id request also logs a new command.
"""

import asyncio

import msgspec

from raft import formats


def main() -> None:
    # Patch `CURRENT_RELEASE` before any other module imports it.
    own = formats.CURRENT_RELEASE
    formats.CURRENT_RELEASE = msgspec.structs.replace(own, lowest=own.highest, highest=own.highest + 1)

    from sharding.cluster.catalog_commands import CATALOG_COMMANDS
    from sharding.cluster.producer_ids import ProducerIdAllocator
    from sharding.node import Node
    from timesplit import cli

    from .next_commands import TakeProducerIds

    nodes: list[Node] = []
    commits: list[asyncio.Task[object]] = []
    original_init, original_allocate = Node.__init__, ProducerIdAllocator.allocate_producer_id

    def init(node: Node, *arguments: object, **options: object) -> None:
        original_init(node, *arguments, **options)
        nodes.append(node)

    def allocate_producer_id(allocator: ProducerIdAllocator) -> int:
        node = next(node for node in nodes if node.producer_ids is allocator)
        if node.shard_access.may_use(formats.CURRENT_RELEASE.highest):
            commits.append(asyncio.create_task(node._follower.changes.submit(TakeProducerIds(1), may_repeat=True)))
        return original_allocate(allocator)

    CATALOG_COMMANDS[TakeProducerIds.TYPE] = TakeProducerIds
    Node.__init__ = init
    ProducerIdAllocator.allocate_producer_id = allocate_producer_id
    cli.main()


if __name__ == "__main__":
    main()
