"""Runs a node of any release, and appends each RPC that got a response to the file `RPC_TRACE`.

A line has the kind, the request and the response, as in `tests/sharding/runtime/recorded_calls.json`. This module
imports nothing from `tests`, because it is copied next to the source of the release.
"""

import json
import os
import runpy
from pathlib import Path

from raft.transport.rpc import Peers


def main():
    call = Peers.call

    async def call_and_trace(self, node, kind, body, timeout_ms):
        response = await call(self, node, kind, body, timeout_ms)
        print(json.dumps([kind, b"".join(body).hex(), response.hex()]), file=trace, flush=True)
        return response

    Peers.call = call_and_trace
    with Path(os.environ["RPC_TRACE"]).open("a") as trace:
        runpy.run_module("timesplit", run_name="__main__")


if __name__ == "__main__":
    main()
