"""Free ports for servers whose address must be known before they start, or that restart on the same address.

A port in the kernel's ephemeral range can be given to another socket between the check and the bind. These ports are
below that range, and each test process claims a block of them, which it hands out in rotation.
"""

import atexit
import os
import socket
from collections.abc import Iterator
from itertools import cycle
from pathlib import Path

FIRST_PORT = 10_000
BLOCK_SIZE = 700
_RANGE = Path("/proc/sys/net/ipv4/ip_local_port_range")


def free_ports(count: int) -> list[int]:
    """Return loopback ports that are currently free for both TCP and UDP."""
    return [next(_PORTS) for _ in range(count)]


def consecutive_ports(count: int) -> list[int]:
    """Return consecutive free ports."""
    while (found := free_ports(count))[-1] - found[0] != count - 1:
        pass
    return found


def _free() -> Iterator[int]:
    end = int(_RANGE.read_text().split()[0])
    assert end > FIRST_PORT, f"the ephemeral port range starts too low, at {end}"
    blocks = range(FIRST_PORT, end - BLOCK_SIZE, BLOCK_SIZE)
    at = os.getpid() % len(blocks)
    # The name of an abstract socket is a lock that all users share, and that ends with its process.
    claim = socket.socket(socket.AF_UNIX)
    atexit.register(claim.close)
    for first in (*blocks[at:], *blocks[:at]):
        try:
            claim.bind(f"\0timesplit test ports {first}")
        except OSError:
            continue
        yield from filter(_is_free, cycle(range(first, first + BLOCK_SIZE)))
    raise RuntimeError(f"Other test processes have claimed all {len(blocks)} blocks of ports. Lower TESTERS.")


def _is_free(port: int) -> bool:
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        with socket.socket(socket.AF_INET, kind) as one:
            try:
                one.bind(("127.0.0.1", port))
            except OSError:
                return False
    return True


_PORTS = _free()
