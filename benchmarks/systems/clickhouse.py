"""ClickHouse's engine (chdb) in a process of its own, as the baseline for realistic events.

`tests/programs/install_clickhouse.sh` installs it in a separate environment, whose interpreter runs this file. That
process reads one statement per line as a JSON string, and responds with the rows or the error.
"""

import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

# A repeated filter would otherwise come from a cache.
SETTINGS = "SET session_timezone = 'UTC', use_query_condition_cache = 0, output_format_json_quote_64bit_integers = 0"


@contextmanager
def start_clickhouse(folder: Path) -> Iterator[tuple[int, Callable[[str], list]]]:
    """Open the database below `folder`, and yield the process id and a function that runs a statement."""
    python = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "timesplit/clickhouse/bin/python"
    if not python.exists():
        raise SystemExit(f"{python} does not exist. Run tests/programs/install_clickhouse.sh.")
    # ClickHouse's S3 client must not look for a cloud's metadata service.
    environment, pipe = os.environ | {"AWS_EC2_METADATA_DISABLED": "true"}, subprocess.PIPE
    with subprocess.Popen([python, __file__], stdin=pipe, stdout=pipe, text=True, cwd=folder, env=environment) as child:

        def execute(statement: str) -> list:
            print(json.dumps(statement), file=child.stdin, flush=True)
            response = json.loads(child.stdout.readline())
            if isinstance(response, str):
                raise RuntimeError(f"ClickHouse rejected {statement[:2000]}: {response[:2000]}")  # noqa: TRY004
            return response

        for statement in (SETTINGS, "CREATE DATABASE IF NOT EXISTS shapes", "USE shapes"):
            execute(statement)
        yield child.pid, execute


def serve() -> None:
    from chdb.session import Session

    with Session("database") as session:
        for line in sys.stdin:
            try:
                rows = session.query(json.loads(line), "JSONCompactEachRow").bytes().splitlines()
            except Exception as error:  # noqa: BLE001 - raised in the benchmark
                print(json.dumps(str(error)), flush=True)
            else:
                print(f"[{b','.join(rows).decode()}]", flush=True)


if __name__ == "__main__":
    serve()
