"""The current warnings of a merged stream, for its log and its status report."""

from collections.abc import Callable, Hashable, Mapping
from typing import Final, NamedTuple

WARNINGS_MAX: Final = 256
NEW_VERSION: Final = (
    "give the app a new version, as in faust.App(…, version=2), with new output topics or with"
    ' merge(…, on_change="continue")'
)
OUTDATED: Final = (
    "The app keeps the behaviour of the release that first started it, so that a replay gives the same rows. To get the"
    f" results of SQL, {NEW_VERSION}."
)


class QuotingWarning(NamedTuple):
    """A warning that quotes a record. Reports get `redacted`, because their readers need no ACL for the input."""

    text: str
    redacted: str


class AppWarnings:
    """Warnings by the check that found them and their subject. `on_new` gets a warning when it first appears."""

    def __init__(self, on_new: Callable[[str], None]) -> None:
        self._on_new = on_new
        self._texts: dict[tuple[Hashable, Hashable], str] = {}

    @property
    def texts(self) -> list[str]:
        """The current warnings, without quoted records."""
        return list(self._texts.values())

    def add(self, warning: str | QuotingWarning, check: Hashable = None, subject: Hashable = None) -> None:
        """Add a warning, or update the text of the one with this check and subject. The default subject is the text."""
        text, redacted = (warning, warning) if isinstance(warning, str) else warning
        key = check, text if subject is None else subject
        if key not in self._texts:
            if len(self._texts) >= WARNINGS_MAX:
                return
            self._on_new(text)
        self._texts[key] = redacted

    def replace(self, check: Hashable, texts: Mapping[str, str | QuotingWarning]) -> None:
        """Replace all warnings of a check with `texts`, which are keyed by subject."""
        self._texts = {key: text for key, text in self._texts.items() if key[0] != check or key[1] in texts}
        for subject, text in texts.items():
            self.add(text, check, subject)
