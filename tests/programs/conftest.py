"""Node fixtures for the tests of third-party programs."""

from tests.clients.conftest import node, own_node

from .postgres_node import postgres_address

__all__ = ["node", "own_node", "postgres_address"]
