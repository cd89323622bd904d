"""The failed checks of a run that continues after them."""

import time
import traceback
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

PRINTED_PER_KIND = 12


class Problems:
    """Counts problems by kind, and prints the first few of each kind at once."""

    def __init__(self) -> None:
        self.counts = Counter[str]()

    def report(self, kind: str, detail: object) -> None:
        self.counts[kind] += 1
        if self.counts[kind] <= PRINTED_PER_KIND:
            print(f"{time.strftime('%T')} PROBLEM ({kind}): {detail}", flush=True)

    def __str__(self) -> str:
        return ", ".join(f"{kind}: {count}" for kind, count in [*self.counts.items()]) or "none"

    @contextmanager
    def catch(self, kind: str) -> Iterator[None]:
        """Report an exception instead of ending the run."""
        try:
            yield
        except Exception:  # noqa: BLE001 - the report fails the run at its end
            self.report(kind, traceback.format_exc())
