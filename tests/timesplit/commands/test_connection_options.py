"""A suggested command reaches the node that the command which printed it has reached."""

import click
import pytest
from click.testing import CliRunner

from timesplit.clients.node_client import NodeClient
from timesplit.commands import watermark
from timesplit.commands.connection_options import node_options
from timesplit.commands.data_warnings import show_warnings
from timesplit.errors import TimesplitError

MESSAGE = "Run `timesplit topics alter{0} --drop a -- -t`, `timesplit splits{0} t --seal` or `timesplit topics copy`."
FOR_THE_CLOUD = "Run `timesplit topics create t` in the cloud."


@click.command()
@node_options
def suggest(**_):
    show_warnings([MESSAGE.format(""), FOR_THE_CLOUD])
    raise TimesplitError(MESSAGE.format(""))


@pytest.mark.parametrize(
    ("arguments", "repeated"),
    [
        (["--json"], ""),
        (["--http", "edge:8081", "--ca-file", "our ca.pem"], " --http edge:8081 --ca-file 'our ca.pem'"),
        (["--user", "ada", "--password-file", "-"], " --user ada"),
        (["--http", "http://ada:secret@edge:8081"], " --http edge:8081"),
    ],
)
def test_warnings_and_errors_repeat_the_connection_options_but_no_password(arguments, repeated):
    result = CliRunner().invoke(suggest, arguments, input="secret", env={"TIMESPLIT_PASSWORD": "secret"})
    assert result.stderr.splitlines() == [f"Warning: {MESSAGE.format(repeated)}", f"Warning: {FOR_THE_CLOUD}"]
    assert str(result.exception) == MESSAGE.format(repeated)


def test_the_advice_on_late_events_repeats_the_address(monkeypatch):
    found = dict.fromkeys(("watermark", "ahead", "held_by", "transaction", "aborted", "recovery", "source"))
    found |= {"is_leased": False, "reason": "No events.", "advice": MESSAGE.format("")}
    monkeypatch.setattr(NodeClient, "request_object", lambda *_: found)
    result = CliRunner().invoke(watermark.command, ["t", "--http", "127.0.0.1:1"], catch_exceptions=False)
    assert MESSAGE.format(" --http 127.0.0.1:1") in result.stderr
