"""Makes a node seal runs whose manifests are as earlier releases stored them."""

from msgspec.structs import replace

from sharding.streams.runs.seal_runner import SealRunner
from store.decoding.faults import split_key


def seal_as_format_8(monkeypatch):
    """Such runs count only their mistyped values, and have no profiles of their times."""

    def strip(run):
        counts = run.mistyped and {key: count for key, count in run.mistyped.items() if split_key(key)[1] == key}
        return replace(run, mistyped=counts, counts_all_faults=False, times={})

    _strip_sealed_runs(monkeypatch, strip)


def seal_as_format_7(monkeypatch):
    """Such runs have neither counts nor a list of their writer schemas."""
    _strip_sealed_runs(monkeypatch, lambda run: replace(run, mistyped=None, writers=None, counts_all_faults=False))


def _strip_sealed_runs(monkeypatch, strip):
    merge = SealRunner._merge

    async def merge_and_strip(runner, job):
        manifest = await merge(runner, job)
        parts = [replace(part, read_from=None) for part in manifest.parts]
        return replace(manifest, runs=[strip(run) for run in manifest.runs], parts=parts)

    monkeypatch.setattr(SealRunner, "_merge", merge_and_strip)
