"""The limits and timeouts of the Flight listener."""

from dataclasses import dataclass
from typing import Final

from .client_profile import ParameterTyping

REQUEST_BYTES_MAX: Final = 4 << 20
"""The size limit of a request message, such as a statement with its parameter values. It is gRPC's default."""
HANDSHAKE_MS: Final = 10_000
IDLE_MS: Final = 600_000
CONNECTION_CALLS_MAX: Final = 100
"""The limit on concurrent calls per connection. Further calls wait in the client."""
HELD_RESULTS_MAX: Final = 16
HOLD_S: Final = 2.0
"""How long a result that GetFlightInfo has started waits for its DoGet. A later one runs the query again."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FlightSettings:
    """Limits of the Flight listener. `calls_max` bounds the calls in progress, from planning to the last row.

    A call is cancelled after `stall_s` if its client reads nothing or does not finish sending.
    """

    connections_max: int = 1_024
    calls_max: int = 66
    stall_s: float = 60.0
    close_s: float = 3.0
    parameter_typing: ParameterTyping = ParameterTyping.INFERRED
    strict: bool | None = None
