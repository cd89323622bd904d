#!/usr/bin/env bash
# Runs tests with the minimum versions that pyproject.toml allows for a plain install: `lowest.sh PYTHON [PYTEST ARGS]`.
# PYTHON belongs to the development environment, which supplies the test tools, the extras and the built kernel.
set -euo pipefail
cd "$(dirname "$0")/../.."
unset PYTHONPATH
python=$1
shift
lowest=.make/lowest
rm -rf $lowest
"$python" -m venv $lowest

"$python" - >$lowest/requirements.txt <<'PYTHON'
import tomllib
from pathlib import Path

from packaging.requirements import Requirement

for line in tomllib.loads(Path("pyproject.toml").read_text())["project"]["dependencies"]:
    requirement = Requirement(line)
    (minimum,) = [bound.version for bound in requirement.specifier if bound.operator in {">=", "=="}]
    print(f"{requirement.name}=={minimum}")
# The oldest series of pandas that the installation page names.
print("pandas==2.3.3")
PYTHON
# The indirect dependencies keep their tested versions.
grep -iv -f <(sed 's/^/^/; s/==.*/==/; s/-/[-_]/g' $lowest/requirements.txt) constraints.txt >$lowest/constraints.txt
cat $lowest/requirements.txt
$lowest/bin/python -m pip install --quiet -r $lowest/requirements.txt -c $lowest/constraints.txt

# The development environment comes last on the path, also in the processes that the tests start.
find_packages='import sysconfig; print(sysconfig.get_path("purelib"))'
printf '%s\n' "$PWD" "$("$python" -c "$find_packages")" >"$($lowest/bin/python -c "$find_packages")/development.pth"
sed "1s|.*|#!$PWD/$lowest/bin/python|" "$(dirname "$python")/timesplit" >$lowest/bin/timesplit
chmod +x $lowest/bin/timesplit

if (($# == 0)); then
    set -- --numprocesses auto --dist worksteal tests/store tests/query tests/gateway/{files,http,postgres} \
        tests/timesplit/{commands,databases,observability,server}
fi
# Old releases of Starlette call this function, which Python 3.14 has deprecated.
deprecated="ignore:'asyncio.iscoroutinefunction' is deprecated:DeprecationWarning"
$lowest/bin/python -m pytest -q -p no:cacheprovider -p tests.evidence.old_click --tier core -W "$deprecated" "$@"
