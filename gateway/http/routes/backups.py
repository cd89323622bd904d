"""The endpoints under /topics/{topic}/backup and /topics/{topic}/restore, for `timesplit backup` and `restore`."""

import re
from dataclasses import dataclass
from typing import Annotated, Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from sharding.access.interfaces import Operation, ResourceType
from sharding.api.backups import Count, SavedSource, TickRecord
from sharding.api.node import NodeApi

from ..admission import Admission
from ..authorization import get_requester
from ..parameters import parse_after_tick, read_parameters
from ..problems import HttpError

PARTITION_NAMES: Final = frozenset(("partition",))
HIDDEN_NAMES: Final = PARTITION_NAMES | {"offset"}
BATCHES_NAMES: Final = HIDDEN_NAMES | {"end"}
BATCHES_OPTIONAL_NAMES: Final = frozenset(("restore_id",))
TICKS_PER_REQUEST_MAX: Final = 2_000


class TickPage(msgspec.Struct):
    ticks: list[TickRecord]


class LoadTicksRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Body of POST /topics/{topic}/restore/ticks."""

    ticks: Annotated[list[TickRecord], msgspec.Meta(min_length=1, max_length=TICKS_PER_REQUEST_MAX)]
    ends_split: bool = False
    restore_id: str = ""


class LogStartRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Body of POST /topics/{topic}/restore/start."""

    partition: Count
    log_start: Count
    deleted_end: Count
    restore_id: str = ""


class LoadSourcesRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Body of POST /topics/{topic}/restore/sources."""

    partition: Count
    sources: list[SavedSource]
    restore_id: str = ""


class LogStartResponse(msgspec.Struct):
    log_start: int


@dataclass(frozen=True, slots=True)
class BackupEndpoints:
    node: NodeApi
    admission: Admission

    async def read_partition_state(self, request: Request) -> Response:
        index = _parse_numbers(request, PARTITION_NAMES)["partition"]
        return _respond(await self.node.backups.read_partition_state(request.path_params["topic"], index))

    async def read_sources(self, request: Request) -> Response:
        index = _parse_numbers(request, PARTITION_NAMES)["partition"]
        return _respond(await self.node.backups.read_sources(request.path_params["topic"], index))

    async def read_history(self, request: Request) -> Response:
        return _respond(await self.node.backups.read_history(request.path_params["topic"]))

    async def read_ticks(self, request: Request) -> Response:
        after = parse_after_tick(request.query_params)
        return _respond(TickPage(await self.node.backups.read_ticks(request.path_params["topic"], after)))

    async def read_hidden_events(self, request: Request) -> Response:
        name, numbers = request.path_params["topic"], _parse_numbers(request, HIDDEN_NAMES)
        return _respond(await self.node.backups.read_hidden_events(name, numbers["partition"], numbers["offset"]))

    async def load_batches(self, request: Request) -> Response:
        name = request.path_params["topic"]
        for operation in (Operation.ALTER, Operation.WRITE):
            self.node.access.require_allowed(get_requester(request), operation, ResourceType.TOPIC, name)
        numbers = _parse_numbers(request, BATCHES_NAMES, BATCHES_OPTIONAL_NAMES)
        restore_id = request.query_params.get("restore_id", "")
        offsets = range(numbers["offset"], numbers["end"])
        # One batch that came through Kafka's protocol may be larger than any other HTTP body.
        async with self.admission.read_body(request, may_fill_budget=True) as body:
            await self.node.backups.load_batches(name, numbers["partition"], offsets, body, restore_id)
        return Response(status_code=204)

    async def load_ticks(self, request: Request) -> Response:
        body = await self.admission.read_json(request, LoadTicksRequest)
        await self.node.backups.load_ticks(
            request.path_params["topic"], body.ticks, ends_split=body.ends_split, restore_id=body.restore_id
        )
        return Response(status_code=204)

    async def load_log_start(self, request: Request) -> Response:
        name, body = request.path_params["topic"], await self.admission.read_json(request, LogStartRequest)
        log_start = await self.node.backups.load_log_start(
            name, body.partition, body.log_start, body.deleted_end, body.restore_id
        )
        return _respond(LogStartResponse(log_start))

    async def load_sources(self, request: Request) -> Response:
        name, body = request.path_params["topic"], await self.admission.read_json(request, LoadSourcesRequest)
        await self.node.backups.load_sources(name, body.partition, body.sources, body.restore_id)
        return Response(status_code=204)


def _parse_numbers(request: Request, names: frozenset[str], others: frozenset[str] = frozenset()) -> dict[str, int]:
    """Return the required query parameters `names`, and allow `others` beside them. Raises: HttpError."""
    given = read_parameters(request.query_params, names | others)
    for name in sorted(names):
        if re.fullmatch(r"[0-9]{1,19}", text := given.get(name, "")) is None or int(text) >= 1 << 62:
            raise HttpError(400, f"{name}: {text!r} must be an integer from 0 to 2^62 - 1.")
    return {name: int(given[name]) for name in names}


def _respond(value: msgspec.Struct) -> Response:
    return Response(msgspec.json.encode(value), media_type="application/json")
