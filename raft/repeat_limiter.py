"""Rate limiter for log messages about a problem that keeps recurring."""

from typing import Final

LOG_REPEAT_MS: Final = 60_000
LOGGED_REASONS_MAX: Final = 256


class RepeatLimiter:
    """Admits each distinct reason at most once a minute."""

    def __init__(self) -> None:
        self._logged_ms: dict[str, int] = {}

    def admit(self, reason: str, now_ms: int) -> bool:
        logged_ms = self._logged_ms.get(reason)
        if logged_ms is not None and now_ms - logged_ms < LOG_REPEAT_MS:
            return False
        if len(self._logged_ms) >= LOGGED_REASONS_MAX:
            self._logged_ms = {one: at_ms for one, at_ms in self._logged_ms.items() if now_ms - at_ms < LOG_REPEAT_MS}
            if len(self._logged_ms) >= LOGGED_REASONS_MAX:
                return False  # a peer that keeps causing new reasons must not flood the log
        self._logged_ms[reason] = now_ms
        return True
