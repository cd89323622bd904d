"""Every command has a help text, also with the newest Click, which the flows of the installed wheel use."""

import pytest

from timesplit.cli import COMMANDS, main


@pytest.mark.flow
def test_every_command_prints_its_help(capsys, monkeypatch):
    for name in COMMANDS:
        monkeypatch.setattr("sys.argv", ["timesplit", name, "--help"])
        with pytest.raises(SystemExit) as raised:
            main()
        assert not raised.value.code
        assert "--help" in capsys.readouterr().out, name
