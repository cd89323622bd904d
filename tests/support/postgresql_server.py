"""A real PostgreSQL server from Debian's packages."""

import os
import shutil
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

from .polling import wait_until
from .ports import free_ports


@contextmanager
def run_postgresql():
    """Yield the port of a new server and a function that runs SQL on it. PostgreSQL does not run as root."""
    programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
    user, (port,) = "nobody" if os.geteuid() == 0 else None, free_ports(1)
    client = ["-h", "127.0.0.1", "-p", str(port), "-U", "postgres"]

    def run(statement):
        command = [programs / "psql", *client, "-AtX", "-c", statement]
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout

    with tempfile.TemporaryDirectory() as folder:
        if user:
            shutil.chown(folder, user)
        initialize = [programs / "initdb", "-U", "postgres", "-A", "trust", "--locale=C.UTF-8", "--no-sync", folder]
        subprocess.run(initialize, check=True, user=user, cwd=folder)
        serve = [programs / "postgres", "-D", folder, "-k", folder, *client[:4], "-c", "wal_level=logical"]
        with subprocess.Popen(serve, user=user, cwd=folder) as server:
            try:
                wait_until(
                    lambda: subprocess.call([programs / "pg_isready", "-q", *client]) == 0,
                    deadline_s=120,
                    what="PostgreSQL",
                )
                yield port, run
            finally:
                server.terminate()
