"""The exports of `timesplit` and `cep` exist, are documented, and are imported lazily."""

import inspect
import re
import subprocess
import sys
from types import ModuleType

import pytest

import cep
import timesplit


@pytest.mark.parametrize("package", [timesplit, cep])
def test_every_exported_name_is_listed_and_described(package: ModuleType) -> None:
    assert set(package.__all__) <= set(dir(package))
    assert not [name for name in dir(package) if name.startswith("_") and name != "__version__"]
    for name in package.__all__:
        exported = getattr(package, name)
        assert inspect.getdoc(exported), name
        if inspect.isclass(exported):
            methods = inspect.getmembers(exported, inspect.isfunction)
            assert not [f"{name}.{method}" for method, found in methods if method[0] != "_" and not found.__doc__]
    with pytest.raises(AttributeError, match="no attribute 'opne'"):
        _ = package.opne


def test_help_of_open_shows_its_name_and_how_it_is_called(capsys: pytest.CaptureFixture[str]) -> None:
    help(timesplit.open)
    shown = capsys.readouterr().out
    assert "\nopen(path: str | Path, *, settings:" in shown
    assert 'with timesplit.open("./data") as database:' in shown


def test_every_error_that_the_database_names_can_be_caught_by_a_public_name() -> None:
    texts = [timesplit.open.__doc__, *(method.__doc__ for method in vars(timesplit.Database).values())]
    named = {name for text in texts for name in re.findall(r"\w+Error\b", str(text))}
    assert len(named) > 5
    assert named <= set(timesplit.errors.__all__)


def test_the_package_exports_its_version() -> None:
    assert re.match(r"\d+\.\d+\.\d+", timesplit.__version__)


def test_event_processing_without_its_extra_says_how_to_install_it() -> None:
    program = "import sys; sys.modules['faust'] = None; from timesplit import cep; print(cep.count()); cep.merge"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=30, check=False)
    assert done.stdout == "Aggregate(kind=<Kind.COUNT: 'count'>, attribute=None)\n"
    assert all(fact in done.stderr.splitlines()[-1] for fact in ("needs faust", "pip install '.[cep]'"))


def test_importing_a_package_loads_no_submodules() -> None:
    program = "import sys, timesplit, cep; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=30, check=True)
    loaded = done.stdout.split()
    assert "cep" in loaded
    assert not [name for name in loaded if name.startswith("timesplit.") or name in {"faust", "numpy", "asyncio"}]
