"""The adaptations that a client needs, derived from the headers of its call. It does no I/O."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from store.errors import InvalidQueryError

from ..strict_mode import ResultPolicy, parse_strict

PARAMETER_TYPES_HEADER: Final = "parameter-types"
OVERRIDE: Final = "send the header strict: false, which in JDBC is the URL parameter strict=false"
ADBC_AGENT: Final = "ADBC Flight SQL Driver"
JAVA_AGENT: Final = "grpc-java"
JDBC_AGENT: Final = "JDBC Flight SQL Driver"
ARROW_JAVA_18_3_AGENT: Final = "grpc-java-netty/1.71.0"
"""The whole user agent of the JDBC driver 18.3.0. Earlier drivers have another gRPC, and later ones add their name."""
_DEFAULT_POLICY: Final = ResultPolicy(None, OVERRIDE)


class ParameterTyping(StrEnum):
    """Which parameters are declared as text, the only type for which the JDBC driver accepts `setString`."""

    INFERRED = "inferred"
    """Those that the statement casts, because `CAST(? AS type)` is how programs pass other types as text."""
    TYPED = "typed"
    """Only those whose context needs text or gives no type."""
    TEXT = "text"
    """All of them."""


@dataclass(frozen=True, slots=True)
class ClientProfile:
    """How types are declared to a client, and which results it accepts.

    `hides_time_zones`: timestamps are announced without a time zone, although the data has one. The JDBC driver 18.3.0
    cannot call `getObject` on a column that is announced with one (apache/arrow-java#839), and DBeaver reads every
    timestamp that way. The driver takes the zone from the data, so the values do not change.

    `starts_early`: GetFlightInfo starts a query, so that the announced schema has its warnings. ADBC returns only that
    schema, and not the one of the data.

    `binds_described_types`: the client converts each parameter to its declared type, as the JDBC driver does. A double
    may then have been an integer or a decimal in the program. ADBC sends the program's own types.
    """

    parameter_typing: ParameterTyping = ParameterTyping.INFERRED
    hides_time_zones: bool = False
    starts_early: bool = False
    policy: ResultPolicy = _DEFAULT_POLICY
    binds_described_types: bool = False


def read_client_profile(
    headers: Mapping[str, str], default: ParameterTyping = ParameterTyping.INFERRED, *, strict: bool | None = None
) -> ClientProfile:
    """Return the profile of the client that sent these headers. Raises InvalidQueryError."""
    value = headers.get(PARAMETER_TYPES_HEADER, default)
    try:
        parameter_typing = ParameterTyping(value)
    except ValueError as error:
        raise InvalidQueryError(
            f"The {PARAMETER_TYPES_HEADER} header is {value[:200]!r}. Set it to 'typed', 'inferred' or 'text'."
        ) from error
    agent = headers.get("user-agent", "")
    return ClientProfile(
        parameter_typing=parameter_typing,
        hides_time_zones=agent == ARROW_JAVA_18_3_AGENT,
        starts_early=agent.startswith(ADBC_AGENT),
        policy=ResultPolicy(parse_strict(headers.get("strict"), default=strict), OVERRIDE),
        binds_described_types=agent.startswith((JAVA_AGENT, JDBC_AGENT)),
    )
