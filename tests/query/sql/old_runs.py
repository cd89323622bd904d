"""Makes a node seal runs whose manifests are as earlier releases stored them."""

from sharding.streams.runs.seal_runner import SealRunner


def seal_old_runs(monkeypatch, convert):
    """`convert` is `to_format_7` or `to_format_8`."""
    merge = SealRunner._merge

    async def merge_and_convert(runner, job):
        return convert(await merge(runner, job))

    monkeypatch.setattr(SealRunner, "_merge", merge_and_convert)
