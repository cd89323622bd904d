"""Derives the node id, data directory and ports of each worker from the machine's settings. Does no I/O."""

from dataclasses import replace
from itertools import combinations, count
from pathlib import Path

from sharding.maintenance.disk_usage import WORKERS_NAME

from ..config.advertised_addresses import format_address, is_wildcard
from ..config.settings import WORKERS_MAX, Settings, parse_address, parse_advertise
from ..errors import SettingsError


def make_worker_settings(settings: Settings) -> list[Settings]:
    """Return the settings of each worker. Raises: SettingsError.

    The first worker uses the data directory of a standalone node. The workers' own ports follow the shared ports.
    """
    host, peer_port = parse_address(settings.peer, "peer")
    if not peer_port:
        raise SettingsError(
            "With several workers, peer needs a port other than 0, because the workers find each other there."
        )
    step = _find_port_step(settings)
    if settings.node_id + settings.workers > 2**31:
        raise SettingsError(
            f"node_id {settings.node_id} is too large, because the other workers take the ids that follow it."
        )
    first_peer = format_address("127.0.0.1" if is_wildcard(host) else host, peer_port)
    return [_derive_settings(settings, number, step, first_peer) for number in range(1, settings.workers + 1)]


def _find_port_step(settings: Settings) -> int:
    """Return the smallest port distance between workers at which no listeners collide, for any worker count."""
    distances: set[int] = set()
    for text in (settings.listeners, settings.advertised_listeners):
        ports = {int(port) for one in text.split(",") if (port := one.strip().rpartition(":")[2]).isdecimal()}
        distances |= {high - low for low, high in combinations(sorted(ports - {0}), 2)}
    return next(step for step in count(1) if all(one % step or one > step * WORKERS_MAX for one in distances))


def _derive_settings(settings: Settings, number: int, step: int, first_peer: str) -> Settings:
    """Return the settings of the worker with the given number, counted from 1."""
    host, port = parse_address(settings.peer, "peer")
    is_first = number == 1
    return replace(
        settings,
        data=settings.data if is_first else str(Path(settings.data, WORKERS_NAME, str(number))),
        node_id=settings.node_id + number - 1,
        kafka=_shift_port(settings.kafka, number),
        listeners=_shift_ports(settings.listeners, number * step),
        advertised_listeners=_shift_ports(settings.advertised_listeners, number * step),
        advertise=_shift_advertise(settings, number * step),
        http=_shift_port(settings.http, number),
        flight=_shift_port(settings.flight, number - 1),
        postgres=_shift_port(settings.postgres, number - 1),
        peer=format_address(host, port + number - 1),
        members=settings.members if is_first else "",
        join=settings.join if is_first else first_peer,
        memory_bytes_max=settings.memory_bytes_max // settings.workers,
        disk_bytes_max=settings.disk_bytes_max // settings.workers,
        remote_cache_bytes=settings.remote_cache_bytes // settings.workers,  # -1 stays -1
        sync_bytes_per_s=settings.sync_bytes_per_s // settings.workers,
    )


def _shift_port(text: str, delta: int) -> str:
    """Add `delta` to the port of HOST:PORT. Port 0, which means any free port, is left unchanged."""
    host, colon, port = text.strip().rpartition(":")
    if not port.isdecimal() or not int(port):
        return text
    if int(port) + delta > 65_535:
        raise SettingsError(
            f"The port of {text} is too high: a worker would listen {delta} ports above it, beyond 65535."
        )
    return f"{host}{colon}{int(port) + delta}"


def _shift_ports(text: str, delta: int) -> str:
    return ",".join(_shift_port(one, delta) for one in text.split(","))


def _shift_advertise(settings: Settings, delta: int) -> str:
    _, port = parse_advertise(settings) or ("", None)
    return settings.advertise if port is None else _shift_port(settings.advertise, delta)
