"""Runs statements with literals and again with parameters, through psycopg, asyncpg and HTTP."""

import asyncio
import json
import math
from contextlib import contextmanager
from decimal import Decimal
from urllib.error import HTTPError
from urllib.request import urlopen

import asyncpg
import psycopg
from psycopg.types.string import TextLoader

from tests.support.sql_literals import extract_literals

TIME_TYPES = ("date", "timestamp", "timestamptz", "interval")
"""The clients exchange these as text, because the literals are text, and Python's intervals have no months."""


class RejectedError(Exception):
    """The node or the driver has rejected a statement. An internal error of the node is not one of these."""


class PsycopgClient:
    """Declares the types of numbers, and sends text without a type."""

    decimal_cast = ""

    def __init__(self, connection):
        self._cursor = psycopg.RawCursor(connection)
        for name in TIME_TYPES:
            self._cursor.adapters.register_loader(name, TextLoader)

    def run(self, text, values=()):
        try:
            self._cursor.execute(text, values, prepare=False)
        except psycopg.Error as error:
            if error.sqlstate is None or error.sqlstate.startswith("XX"):
                raise
            raise RejectedError(str(error)) from error
        return self._cursor.fetchall() if self._cursor.description else []


class AsyncpgClient:
    """Binds each value as the type that the node describes."""

    decimal_cast = "::numeric"
    """Without it, the 4.0 of `n / 4.0` would be bound as an integer, also in PostgreSQL."""

    def __init__(self, runner, connection):
        self._runner = runner
        self._connection = connection
        for name in TIME_TYPES:
            runner.run(connection.set_type_codec(name, schema="pg_catalog", encoder=str, decoder=str))

    def run(self, text, values=()):
        try:
            rows = self._runner.run(self._connection.fetch(text, *values))
        except asyncpg.PostgresError as error:
            if error.sqlstate.startswith("XX"):
                raise
            raise RejectedError(str(error)) from error
        return [tuple(row) for row in rows]


class HttpClient:
    """Writes each number as its literal is written."""

    decimal_cast = ""

    def __init__(self, node):
        self._node = node

    def run(self, text, values=()):
        if text.startswith("SET "):
            return []
        spelled = [f"{value:f}" if isinstance(value, Decimal) else json.dumps(value) for value in values]
        body = f'{{"q": {json.dumps(text)}, "params": [{", ".join(spelled)}]}}'
        try:
            with urlopen(f"http://{self._node.http}/api/v1/sql", body.encode(), timeout=120) as response:
                result = json.load(response)
        except HTTPError as error:
            if error.code != 400:
                raise
            raise RejectedError(error.read().decode()) from error
        return [[*row.values()] if isinstance(row, dict) else row for row in result["rows"]]


@contextmanager
def open_client(name, node, connection):
    """Yield a client of a node. `connection` is psycopg's connection to it."""
    if name == "http":
        yield HttpClient(node)
    elif name == "psycopg":
        yield PsycopgClient(connection)
    else:
        with asyncio.Runner() as runner:
            address = {"host": connection.info.host, "port": connection.info.port}
            described = runner.run(asyncpg.connect(**address, user="postgres", statement_cache_size=0))
            try:
                yield AsyncpgClient(runner, described)
            finally:
                runner.run(described.close())


def is_same(expected, found):
    """Compare values. Integers must be equal, whereas a fraction may have the error of a double."""
    if isinstance(expected, list | tuple) and isinstance(found, list | tuple):
        return len(expected) == len(found) and all(map(is_same, expected, found))
    if expected == found or repr(expected) == repr(found):
        return True
    is_fraction = isinstance(expected, float | Decimal) and isinstance(found, int | float | Decimal)
    return is_fraction and math.isclose(expected, found, rel_tol=1e-12, abs_tol=1e-9)


def iter_outcomes(client, statements, reference=None):
    """Yield `same`, `rejected` or `values` for each valid statement with literals, with a description.

    `reference` runs the statements with their literals. By default, the client itself does.
    """
    reference = reference or client
    for text in statements:
        if text.startswith("SET "):
            reference.run(text)
            client.run(text)
            continue
        template, values = extract_literals(text, client.decimal_cast)
        if not values:
            continue
        try:
            expected = reference.run(text)
        except RejectedError:
            continue
        try:
            found = client.run(template, values)
        except RejectedError as error:
            yield "rejected", f"{template} with {values}: {error}"
            continue
        kind = "same" if is_same(expected, found) else "values"
        yield kind, f"{template} with {values}: {found} instead of {expected}"
