"""Entry point of a worker: a node process that the supervisor starts."""

import gc
import os
import signal
import sys
from threading import Thread

import msgspec

from oscompat.directory_guard import DirectoryReplacedError

from ..config.container import guard_workers
from ..errors import TimesplitError
from ..server.worker_handoff import REPLACED_LINE, WorkerHandoff, open_shared_sockets


def main() -> int:
    gc.disable()  # as `timesplit serve` does, until the node is ready
    handoff = msgspec.json.decode(sys.stdin.buffer.readline(), type=WorkerHandoff)
    guard_workers(handoff.settings)
    Thread(target=_stop_when_supervisor_exits, daemon=True).start()
    from ..server.lifecycle import serve

    try:
        return serve(handoff.settings, is_peer_given=True, shared=open_shared_sockets(handoff))
    except TimesplitError as error:
        print(f"timesplit: node {handoff.settings.node_id}: {error}", file=sys.stderr)  # noqa: T201 - its log may be closed
        if isinstance(error.__cause__, DirectoryReplacedError):
            os.write(sys.stdout.fileno(), REPLACED_LINE)
        return error.exit_code


def _stop_when_supervisor_exits() -> None:
    """Send SIGTERM to this process when standard input closes, which happens even if the supervisor is killed."""
    # The descriptor is read directly, because the lock of the buffered reader would outlive this thread.
    while os.read(sys.stdin.fileno(), 1):
        pass
    os.kill(os.getpid(), signal.SIGTERM)


if __name__ == "__main__":
    sys.exit(main())
