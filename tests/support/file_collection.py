"""Runs a node's file collector on demand."""


async def collect_files(services) -> None:
    """Examine all of a node's runs, try the due hand-overs once, and delete what is unused."""
    collector = services.collector
    for step in (collector.scan, collector.collect, collector.hand_over, collector.collect):
        await step()
