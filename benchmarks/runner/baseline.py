"""Another version of Timesplit, with a compiled kernel, to compare this checkout with."""

import io
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from tests.support.last_release import LAST_RELEASE, ROOT, list_packages

from .options import option

BASE_OPTION = option("--base", default=LAST_RELEASE, help="a commit or the folder of a checkout to compare with")
BASELINES = ROOT / ".make" / "baselines"


def prepare_baseline(base: str) -> Path:
    """Return the source folder for a checkout or a commit. A commit is exported and compiled only once."""
    folder = Path(base).absolute() if Path(base).is_dir() else _build_commit(base)
    for checkout in (folder, ROOT):
        check_kernel(checkout)
    return folder


def check_kernel(checkout: Path) -> None:
    """Exit if a checkout has not compiled its kernel, because its node would silently use the Python fallback."""
    if (checkout / "store" / "native").exists() and not any((checkout / "store").rglob("_kernel*.so")):
        raise SystemExit(f"{checkout} has no compiled kernel. Run `python setup.py build_ext --inplace` there.")


def _build_commit(name: str) -> Path:
    command = ["git", "rev-parse", "--verify", f"{name}^{{commit}}"]
    commit = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout.strip()
    if not commit:
        raise SystemExit(f"{name!r} is neither a folder nor a commit. In a shallow clone, run `git fetch --unshallow`.")
    if not (folder := BASELINES / commit).exists():
        BASELINES.mkdir(parents=True, exist_ok=True)
        archive = subprocess.check_output(["git", "archive", commit, "setup.py", *list_packages(commit)], cwd=ROOT)
        with tempfile.TemporaryDirectory(dir=BASELINES) as parent, tarfile.open(fileobj=io.BytesIO(archive)) as files:
            new = Path(parent, commit)
            files.extractall(new)
            (new / "setup.cfg").write_text("[options]\npackages = store\n")
            subprocess.run([sys.executable, "setup.py", "--quiet", "build_ext", "--inplace"], cwd=new, check=True)
            if not folder.exists():  # Another run may have built it meanwhile.
                new.rename(folder)
    return folder
