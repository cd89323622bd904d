"""A real client for each SQL interface, as a function from a statement to its rows."""

import json
from contextlib import contextmanager

import adbc_driver_flightsql.dbapi as adbc
import psycopg
from click.testing import CliRunner

import timesplit
from timesplit.cli import program
from timesplit.errors import InvalidQueryError

LISTENERS = "--flight", "127.0.0.1:0", "--postgres", "127.0.0.1:0"
REJECTIONS = RuntimeError, InvalidQueryError, psycopg.DataError, psycopg.ProgrammingError, adbc.ProgrammingError


def get_address(node, listener):
    return json.loads((node.data / "addresses.json").read_text())[listener]


def run_command(node, *words):
    result = CliRunner().invoke(program, words, env={"TIMESPLIT_HTTP": node.http})
    if result.exit_code:
        raise RuntimeError(f"{result.stderr} {result.exception}")
    return result.stdout


def to_tuples(rows):
    return [tuple(one.values()) for one in rows]


@contextmanager
def connect_clients(node, *, strict):
    """Yield the clients by name. With `strict=None`, they leave the choice to the node."""
    query, options, headers, flags = "", "", {}, []
    if strict is not None:
        text = str(strict).lower()
        query, options = f"?strict={text}", f"?options=-ctimesplit.strict%3D{text}"
        headers, flags = {"adbc.flight.sql.rpc.call_header.strict": text}, ["--strict" if strict else "--no-strict"]
    with (
        psycopg.connect(f"postgresql://al@{get_address(node, 'postgres')}/db{options}", autocommit=True) as postgres,
        adbc.connect(f"grpc://{get_address(node, 'flight')}", headers, autocommit=True) as flight,
        timesplit.connect(f"http://{node.http}", strict=strict) as database,
    ):

        def query_flight(text):
            with flight.cursor() as cursor:
                cursor.execute(text)
                return cursor.fetchall()

        def query_command(text):
            return to_tuples(map(json.loads, run_command(node, "query", text, "--json", *flags).splitlines()))

        yield {
            "http": lambda text: to_tuples(node.post_json(f"/api/v1/sql{query}", {"q": text})["rows"]),
            "postgres": lambda text: postgres.execute(text).fetchall(),
            "flight": query_flight,
            "python": lambda text: to_tuples(database.sql(text).to_pylist()),
            "command": query_command,
        }
