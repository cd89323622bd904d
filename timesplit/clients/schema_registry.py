"""The HTTP client with which commands call a node's schema registry."""

from collections.abc import Mapping, Sequence
from typing import ClassVar, cast

from .http_api import ProblemError
from .node_client import ClientError, NodeClient, Row


class SchemaRegistryClient(NodeClient):
    """A client for Confluent's REST API, which a node serves at the root of its HTTP listener."""

    prefix: ClassVar[str] = ""

    def request_rows(self, path: str, query: Mapping[str, str]) -> Sequence[Row]:
        """Get a list of JSON objects. Raises ClientError."""
        return cast("Sequence[Row]", self.request("GET", path, query=query))


def get_error_code(error: ClientError) -> object:
    """Return the `error_code` with which the registry rejected a request, or None for any other failure."""
    return error.__cause__.problem.get("error_code") if isinstance(error.__cause__, ProblemError) else None
