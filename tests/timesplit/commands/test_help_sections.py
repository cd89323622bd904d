"""The help lists every command and option, with the common ones first."""

import re
import subprocess
import sys

import click
import pytest
from click.testing import CliRunner

from tests.support.markdown import DOCS
from timesplit.cli import COMMANDS, program


def read_help(name: str) -> str:
    return CliRunner().invoke(program, [name, "--help"], catch_exceptions=False).stdout


@pytest.mark.parametrize("name", COMMANDS)
def test_the_help_lists_each_option_and_subcommand_and_cuts_no_summary(name: str) -> None:
    command, shown = program.get_command(click.Context(program), name), read_help(name)
    assert command is not None
    terms = " ".join(re.findall(r"^  (\S.*?)(?:  |$)", shown.partition(":\n")[2], re.MULTILINE))
    options = [one.opts[0] for one in command.params if isinstance(one, click.Option) and not one.hidden]
    assert set(options) <= set(terms.replace(",", " ").split())
    if isinstance(command, click.Group):
        assert sorted(re.findall(r"^  (\w+)  ", shown, re.MULTILINE)) == sorted(command.commands)
        assert not re.search(r"\w\.\.\.$", shown, re.MULTILINE)


def test_serve_lists_the_common_settings_of_the_manual_first() -> None:
    section = (DOCS / "reference" / "node-settings.md").read_text().split("\n## ")[1]
    common, shown = re.findall(r"^\| `(\w+)`", section, re.MULTILINE), read_help("serve")
    options = [one.replace("-", "_") for one in re.findall(r"^  --([\w-]+)", shown, re.MULTILINE)]
    assert options[: options.index("config")] == [name for name in common if name in options]
    assert all(name in options or name in shown for name in common)


def test_the_main_help_imports_no_command() -> None:
    code = "import sys; from timesplit.cli import program; program(['-h'], standalone_mode=False); print(*sys.modules)"
    words = subprocess.check_output([sys.executable, "-c", code], text=True, timeout=60).split()
    assert set(COMMANDS) <= set(words)
    assert not {f"timesplit.commands.{name}" for name in COMMANDS} & set(words)
