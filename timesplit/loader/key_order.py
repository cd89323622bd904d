"""Finds the keys whose last record in a load is not their newest. `__latest` and compaction keep the last one."""

from collections.abc import Iterable, Iterator
from typing import Final, cast

from store.inspection.documents import show_value, to_printable

from .routing import RoutedPiece

KEYS_MAX: Final = 250_000
"""Only about the first this many keys are checked."""


class KeyOrderCheck:
    def __init__(self) -> None:
        self._newest_ms: dict[bytes | None, int] = {}
        self._greatest_ms = 0
        self._outdated = set[bytes]()

    def watch(self, pieces: Iterable[RoutedPiece]) -> Iterator[RoutedPiece]:
        for piece in pieces:
            if any(piece.records.keys) and None not in piece.records.times_ms:
                self._add(piece.records.keys, cast("list[int]", [*piece.records.times_ms]))
            yield piece

    def _add(self, keys: Iterable[bytes | None], times_ms: list[int]) -> None:
        newest_ms, pairs, ordered = self._newest_ms, zip(keys, times_ms, strict=True), sorted(times_ms)
        if len(newest_ms) >= KEYS_MAX:
            pairs = (one for one in pairs if one[0] in newest_ms)
        if not self._outdated and ordered[0] >= self._greatest_ms and ordered == times_ms:
            newest_ms.update(pairs)
        else:
            for key, time_ms in pairs:
                if time_ms >= newest_ms.get(key, time_ms):
                    newest_ms[key] = time_ms
                    self._outdated.discard(key)
                elif key is not None:
                    self._outdated.add(key)
        self._greatest_ms = max(self._greatest_ms, ordered[-1])

    def list_warnings(self, topic: str) -> list[str]:
        if not self._outdated:
            return []
        example = to_printable(show_value(min(self._outdated).decode(errors="replace")))
        message = (
            f"Times run backwards for {len(self._outdated):,} of the checked keys, such as {example}, so"
            f" {topic}.__latest and compaction do not keep their newest records. If you use either, sort the rows by"
            " time, and load them into a new topic. Queries by time are not affected."
        )
        return [message]
