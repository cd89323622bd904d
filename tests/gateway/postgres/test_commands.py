"""The splitting of queries, the commands of a session, and its settings."""

import pytest

from gateway.postgres.commands import Command, Verb, parse_command
from gateway.postgres.errors import PostgresError
from gateway.postgres.session_state import SessionState
from query.sql.syntax.lexer import split_statements


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT ';', 'it''s;'",
        r"SELECT E'\';', '\'",
        'SELECT 1 AS "a;""b"',
        "SELECT $$;$$, $x$ $$; $x$, $1, a$b$",
        "SELECT $€$;$€$, 1 AS €$a$, 2 AS की$$",
        "SELECT E'a' -- '\n'\\';'",
        "SELECT 1 /* ; /* ; */ ; */ + 1",
        "SELECT 1 -- ; '\n + 1",
    ],
)
def test_a_query_is_split_only_outside_quotes_and_comments(statement):
    assert [*split_statements(f"-- first\n{statement};; /* */ ;{statement}; -- ping")] == [statement] * 2


@pytest.mark.parametrize("text", ["SELECT 'a; b", "SELECT $$a; b", "/* a; b", "SELECT 1 /* a; b"])
def test_a_quote_or_comment_without_an_end_is_left_for_the_parser_to_report(text):
    assert [*split_statements(text)] == [text]


@pytest.mark.parametrize(
    ("text", "command"),
    [
        ("START TRANSACTION ISOLATION LEVEL READ COMMITTED, READ ONLY", Command(Verb.BEGIN)),
        ("\ufeffBEGIN", Command(Verb.BEGIN)),
        ("abort work", Command(Verb.ROLLBACK)),
        ('ROLLBACK TO SAVEPOINT "A b"', Command(Verb.ROLLBACK_TO, "A b")),
        ("SET LOCAL TIME ZONE 'UTC'", Command(Verb.SET, "timezone", "UTC", is_local=True)),
        ("SET SESSION DateStyle TO ISO, MDY", Command(Verb.SET, "datestyle", "iso, mdy")),
        ("SET application_name=''", Command(Verb.SET, "application_name", "")),
        ("SET statement_timeout = DEFAULT", Command(Verb.SET, "statement_timeout")),
        ("SHOW transaction isolation level", Command(Verb.SHOW, "transaction_isolation")),
        ("DECLARE C NO SCROLL CURSOR WITH HOLD FOR FROM t", Command(Verb.DECLARE, "c", "FROM t", is_held=True)),
        ("FETCH c", Command(Verb.FETCH, "c", row_count=1)),
        ("MOVE FORWARD ALL IN c", Command(Verb.MOVE, "c")),
        ("SHOW ALL TABLES", None),
        ("(SELECT 1)", None),
    ],
)
def test_commands_are_parsed(text, command):
    assert parse_command(text) == command


@pytest.mark.parametrize(
    ("text", "state"),
    [
        ("BEGIN ISOLATION LEVEL SERIALIZABLE", "0A000"),
        ("SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL REPEATABLE READ", "0A000"),
        ("FETCH BACKWARD 1 FROM c", "0A000"),
        ("FETCH 0 FROM c", "0A000"),
        ("COPY (SELECT * FROM t) TO 'rows.csv'", "0A000"),
        ("COPY t FROM STDIN", "25006"),
        ("COMMIT now", "42601"),
        ("SET application_name = 'a", "42601"),
        ("SAVEPOINT", "42601"),
    ],
)
def test_unsupported_and_malformed_commands_are_rejected(text, state):
    with pytest.raises(PostgresError) as raised:
        parse_command(text)
    assert raised.value.state == state


@pytest.mark.parametrize(("dialect", "zone"), [("postgresql", "Asia/Tokyo"), ("duckdb", "UTC")])
def test_startup_settings_are_what_reset_returns_to(dialect, zone):
    state = SessionState("al", dialect=dialect)
    startup = {"user": "al", "client_encoding": "'utf-8'", "TimeZone": "Asia/Tokyo"}
    notices = state.apply_startup({**startup, "options": r"-c statement_timeout=2s --application-name=a\ b"})
    assert ["Asia/Tokyo" in notice for notice in notices] == ([True] if zone == "UTC" else [])
    state.set_value("statement_timeout", "0")
    assert state.timeout_s is None
    state.reset_values()
    assert (state.timeout_s, state.settings["application_name"], state.settings["TimeZone"]) == (2, "a b", zone)


def test_an_unknown_startup_option_is_rejected():
    with pytest.raises(PostgresError, match="-e"):
        SessionState("al").apply_startup({"options": "-c jit=off -e"})


def test_settings_follow_transactions_and_savepoints():
    state = SessionState("al")
    for is_committed, expected in ((False, ""), (True, "kept")):
        state.add_savepoint(None)
        state.set_value("application_name", "kept")
        state.set_value("application_name", "local", is_local=True)
        state.add_savepoint("s")
        state.set_value("application_name", "undone")
        state.roll_back_to("s")
        assert state.settings["application_name"] == "local"
        state.end_transaction(is_committed=is_committed)
        assert state.settings["application_name"] == expected
