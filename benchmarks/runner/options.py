"""The declaration of a benchmark's command-line options, and their parser."""

import argparse
from collections.abc import Mapping, Sequence
from types import ModuleType
from typing import Any, NamedTuple


class Option(NamedTuple):
    name: str
    settings: Mapping[str, Any]


def option(name: str, **settings: Any) -> Option:
    """Declare an option with the arguments of `ArgumentParser.add_argument`."""
    return Option(name, settings)


def parse_options(name: str, benchmark: ModuleType, arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        f"python -m benchmarks {name}",
        description=benchmark.__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    for one in benchmark.OPTIONS:
        action = parser.add_argument(one.name, **one.settings)
        if action.default:
            action.help = f"{action.help or ''} (default: %(default)s)"
    return parser.parse_args(arguments)
