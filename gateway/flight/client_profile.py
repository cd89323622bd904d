"""The adaptations that a client needs, derived from the headers of its call. It does no I/O."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from store.errors import InvalidQueryError

PARAMETER_TYPES_HEADER: Final = "parameter-types"
ARROW_JAVA_18_3_AGENT: Final = "grpc-java-netty/1.71.0"
"""The whole user agent of the JDBC driver 18.3.0. Earlier drivers have another gRPC, and later ones add their name."""


@dataclass(frozen=True, slots=True)
class ClientProfile:
    """How types are declared to a client.

    `has_text_parameters`: every parameter is declared as text, for programs that bind all values with `setString`.

    `hides_time_zones`: timestamps are announced without a time zone, although the data has one. The JDBC driver 18.3.0
    cannot call `getObject` on a column that is announced with one (apache/arrow-java#839), and DBeaver reads every
    timestamp that way. The driver takes the zone from the data, so the values do not change.
    """

    has_text_parameters: bool = False
    hides_time_zones: bool = False


def read_client_profile(headers: Mapping[str, str]) -> ClientProfile:
    """Return the profile of the client that sent these headers. Raises InvalidQueryError."""
    parameter_types = headers.get(PARAMETER_TYPES_HEADER, "inferred")
    if parameter_types not in {"inferred", "text"}:
        raise InvalidQueryError(
            f"The {PARAMETER_TYPES_HEADER} header is {parameter_types[:200]!r}. Set it to 'inferred' or 'text'."
        )
    return ClientProfile(parameter_types == "text", headers.get("user-agent") == ARROW_JAVA_18_3_AGENT)
