"""The Arrow Flight RPC handlers, with authentication, authorization, quotas and result streaming.

Results are streamed with backpressure: at most one message waits in the connection, and the query waits with it.
"""

# pyarrow has incomplete type stubs:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

import asyncio
import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Generator
from contextlib import ExitStack, aclosing, asynccontextmanager, contextmanager
from typing import Final, TypeVar

import anyio.to_thread
import grpc
import grpc.aio
from google.protobuf.message import Message

from query.batched_result import UnsentWarnings
from raft.tasks import TaskSet, start_task
from sharding.access.interfaces import WILDCARD, Operation, QuotaKey, Requester, ResourceType
from sharding.api.admission import QueryTicket, get_ticket
from sharding.errors import ForbiddenError, TimedOutError

from ..audit import AuditOutcome
from ..authentication.errors import TurnedAwayError
from ..throttle import Throttle
from .authentication import Caller, FlightAuthenticator
from .bindings import to_ipc_message
from .client_profile import ClientProfile, read_client_profile
from .columns import announce_schema, encode_batch_messages, encode_schema_message, encode_warnings_message
from .commands import FlightResult, FlightSql, QueryCommand
from .error_map import to_grpc_status
from .errors import FlightWireError, NotOfferedError, TooManyError
from .messages import NONCE_TAG, decode_command, decode_message, encode_command, encode_flight_info, extract_command
from .metrics import FlightMetrics
from .protocol import flight_pb2 as pb
from .protocol.flight_sql_pb2 import DoPutPreparedStatementResult
from .session_options import get_session_options, set_session_options
from .settings import HELD_RESULTS_MAX, HOLD_S, REQUEST_BYTES_MAX, FlightSettings

SERVICE: Final = "arrow.flight.protocol.FlightService"
ACTIONS: Final = {
    "CreatePreparedStatement": "Create a handle for an SQL statement.",
    "ClosePreparedStatement": "Close a prepared statement. Always succeeds: the server stores no state for it.",
    "SetSessionOptions": "Select the catalog and the schema. There is only one of each.",
    "GetSessionOptions": "Return the current catalog and schema.",
    "CloseSession": "Close the session. Always succeeds: the server stores no state for it.",
}

Context = grpc.aio.ServicerContext[bytes, bytes]
HeldKey = tuple[bytes, Requester, ClientProfile, int]
"""The last item counts the changes of ACLs, so that a query is authorized and run again after one."""
T = TypeVar("T")


class FlightService:
    """Implements the Flight RPCs. `make_handler` returns the handler to register with gRPC."""

    def __init__(
        self,
        sql: FlightSql,
        login: FlightAuthenticator,
        throttle: Throttle,
        settings: FlightSettings,
        metrics: FlightMetrics,
    ) -> None:
        self._sql = sql
        self._access = sql.node.access
        self._login = login
        self._throttle = throttle
        self._settings = settings
        self._metrics = metrics
        self._held: dict[HeldKey, tuple[FlightResult, QueryTicket, asyncio.Task[None]]] = {}
        self._expiries = TaskSet()

    async def close(self) -> None:
        await self._expiries.close()

    def make_handler(self) -> grpc.GenericRpcHandler:
        unary, stream = grpc.unary_unary_rpc_method_handler, grpc.unary_stream_rpc_method_handler
        both = grpc.stream_stream_rpc_method_handler
        return grpc.method_handlers_generic_handler(
            SERVICE,
            {
                "Handshake": both(self._handshake),
                "GetFlightInfo": unary(self._wrap_handler("GetFlightInfo", self._get_flight_info)),
                "GetSchema": unary(self._wrap_handler("GetSchema", self._get_schema)),
                "DoGet": stream(self._wrap_handler("DoGet", self._do_get)),
                "DoPut": both(self._wrap_handler("DoPut", self._do_put)),
                "DoAction": stream(self._wrap_handler("DoAction", self._do_action)),
                "ListActions": stream(self._wrap_handler("ListActions", self._list_actions)),
                "ListFlights": stream(self._wrap_handler("ListFlights", _list_flights)),
                "PollFlightInfo": unary(self._wrap_handler("PollFlightInfo", _reject_poll)),
                "DoExchange": both(self._wrap_handler("DoExchange", _reject_exchange)),
            },
        )

    def _wrap_handler(
        self, name: str, work: Callable[[T, Context, Requester], Awaitable[bytes | None]]
    ) -> Callable[[T, Context], Awaitable[bytes | None]]:
        async def call(request: T, context: Context) -> bytes | None:
            requester = None
            try:
                caller = _read_caller(context)
                identity = await self._login.authenticate(caller)
                requester = Requester(identity.principal, caller.host)
                identity.require_login()
                if not self._access.is_allowed_on_any(requester, Operation.READ, ResourceType.TOPIC):
                    self._access.require_allowed(requester, Operation.READ, ResourceType.TOPIC, WILDCARD)
                with self._admit(requester):
                    return await work(request, context, requester)
            except Exception as error:  # noqa: BLE001 - every error becomes a gRPC status
                if requester is not None and isinstance(error, ForbiddenError):
                    principal = str(requester.principal)
                    self._login.audit.record(
                        principal, requester.host, f"Flight {name}", AuditOutcome.DENIED, str(error)
                    )
                status, text = to_grpc_status(error, requester)
                self._metrics.calls_rejected += 1
            finally:
                self._metrics.calls += 1
            return await context.abort(status, text)

        return call

    async def _handshake(self, _: AsyncIterator[bytes], context: Context) -> None:
        """Authenticate a client and return its token in the response headers.

        Clients wait for this response before they send anything else.
        """
        try:
            token = await self._login.issue_token(_read_caller(context))
        except Exception as error:  # noqa: BLE001 - as above
            status, text = to_grpc_status(error, None)
        else:
            await context.send_initial_metadata((("authorization", token),))
            await context.write(b"")
            return
        await context.abort(status, text)

    async def _get_flight_info(self, request: bytes, context: Context, requester: Requester) -> bytes:
        descriptor = decode_message(pb.FlightDescriptor, request)
        command, client = extract_command(descriptor), self._read_client(context)
        if not (client.starts_early and isinstance(command, QueryCommand)):
            schema = await self._announce_schema(descriptor, context, requester)
            return encode_flight_info(schema, descriptor, descriptor.cmd)
        acl_change_count = self._sql.node.access.acl_change_count
        key = descriptor.cmd + NONCE_TAG + secrets.token_bytes(16), requester, client, acl_change_count
        with ExitStack() as on_error:
            # The result outlives this call's ticket, and erasures and the memory budget must still reach it.
            ticket = on_error.enter_context(self._sql.node.streams.admission.open(str(requester.principal)))
            result = await self._execute(command, requester, client)
            on_error.pop_all()
        self._held[key] = result, ticket, self._expiries.add(start_task("Flight result expiry", self._expire(key)))
        return encode_flight_info(announce_schema(result.schema, client), descriptor, key[0])

    async def _expire(self, key: HeldKey) -> None:
        try:
            await asyncio.sleep(HOLD_S if len(self._held) <= HELD_RESULTS_MAX else 0)
        finally:
            if key in self._held:
                result, ticket, _ = self._held.pop(key)
                with ticket:
                    await result.batches.aclose()

    async def _get_schema(self, request: bytes, context: Context, requester: Requester) -> bytes:
        descriptor = decode_message(pb.FlightDescriptor, request)
        return pb.SchemaResult(schema=await self._announce_schema(descriptor, context, requester)).SerializeToString()

    async def _announce_schema(self, descriptor: pb.FlightDescriptor, context: Context, requester: Requester) -> bytes:
        return announce_schema(
            await self._sql.get_schema(extract_command(descriptor), requester), self._read_client(context)
        )

    async def _execute(self, command: Message, requester: Requester, client: ClientProfile) -> FlightResult:
        if isinstance(command, QueryCommand) and self._throttle.wait_ms(requester, QuotaKey.CONSUMER_BYTE_RATE):
            raise TooManyError(
                f"{requester.principal} has exceeded the {QuotaKey.CONSUMER_BYTE_RATE} quota. Try again later."
            )
        return await self._sql.execute(command, requester, client)

    async def _do_get(self, request: bytes, context: Context, requester: Requester) -> None:
        client = self._read_client(context)
        key = decode_message(pb.Ticket, request).ticket, requester, client, self._sql.node.access.acl_change_count
        command, identity = decode_command(key[0]), await self._login.authenticate(_read_caller(context))
        if key in self._held:
            self._held[key][1].check_erasures()  # No row has been sent, so the query can still run again.
        if key in self._held and self._held[key][1].error is None:
            result, ticket, expiry = self._held.pop(key)
            expiry.cancel()
        else:
            result, ticket = await self._execute(command, requester, client), get_ticket()
        with ticket:
            async with aclosing(_encode_result(result)) as pieces:
                async for piece in pieces:
                    if identity.is_revoked():
                        raise TurnedAwayError(identity.explain_revocation())
                    async with ticket.interruptible(), self._stall_timeout("read the next result message"):
                        await context.write(piece)
                    if isinstance(command, QueryCommand):
                        self._throttle.charge(requester, QuotaKey.CONSUMER_BYTE_RATE, len(piece))

    async def _do_put(self, request: AsyncIterator[bytes], context: Context, requester: Requester) -> None:
        """Bind parameter values to a prepared statement, and respond with the updated handle."""
        command, parts, total_bytes = None, list[bytes](), 0
        async with self._stall_timeout("finish sending its parameter values"):
            async for data in request:
                message = decode_message(pb.FlightData, data)
                if command is None:
                    command = extract_command(message.flight_descriptor)
                parts.append(to_ipc_message(message.data_header, message.data_body))
                if (total_bytes := total_bytes + len(data)) > REQUEST_BYTES_MAX:
                    raise TooManyError(f"The parameter values exceed the limit of {REQUEST_BYTES_MAX} bytes.")
        if command is None:
            raise FlightWireError("The DoPut call ended without a message. Send a Flight SQL command.")
        handle = await self._sql.bind(command, b"".join(parts), requester)
        result = DoPutPreparedStatementResult(prepared_statement_handle=handle)
        await context.write(pb.PutResult(app_metadata=result.SerializeToString()).SerializeToString())

    async def _do_action(self, request: bytes, context: Context, requester: Requester) -> None:
        action = decode_message(pb.Action, request)
        match action.type:
            case "CreatePreparedStatement":
                prepared = await self._sql.prepare(decode_command(action.body), requester, self._read_client(context))
                body = encode_command(prepared)
            case "ClosePreparedStatement":
                return
            case "SetSessionOptions":
                body = set_session_options(decode_message(pb.SetSessionOptionsRequest, action.body)).SerializeToString()
            case "GetSessionOptions":
                body = get_session_options().SerializeToString()
            case "CloseSession":
                body = pb.CloseSessionResult(status=pb.CloseSessionResult.CLOSED).SerializeToString()
            case _:
                raise NotOfferedError(
                    f"The action {action.type[:200]} is not supported. The supported actions are {', '.join(ACTIONS)}."
                )
        await context.write(pb.Result(body=body).SerializeToString())

    async def _list_actions(self, _: bytes, context: Context, __: Requester) -> None:
        for kind, text in ACTIONS.items():
            await context.write(pb.ActionType(type=kind, description=text).SerializeToString())

    def _read_client(self, context: Context) -> ClientProfile:
        settings = self._settings
        return read_client_profile(_read_headers(context), settings.parameter_typing, strict=settings.strict)

    @asynccontextmanager
    async def _stall_timeout(self, action: str) -> AsyncGenerator[None]:
        """Raise TimedOutError if the enclosed wait for the client takes longer than `stall_s`."""
        try:
            async with asyncio.timeout(self._settings.stall_s):
                yield
        except TimeoutError as error:
            raise TimedOutError(f"The client did not {action} within {self._settings.stall_s:g} s.") from error

    @contextmanager
    def _admit(self, requester: Requester) -> Generator[None]:
        with self._sql.node.streams.admission.open(str(requester.principal), "Flight calls", self._settings.calls_max):
            self._metrics.calls_running += 1
            try:
                yield
            finally:
                self._metrics.calls_running -= 1


async def _encode_result(result: FlightResult) -> AsyncGenerator[bytes]:
    """Yield a result as Flight messages.

    The schema is held back until the first batch is ready, so that an early error is the entire response.
    """
    schema_data = encode_schema_message(result.schema)
    unsent = UnsentWarnings(result.list_late_warnings)
    async with aclosing(result.batches) as batches:
        async for batch in batches:
            if schema_data:
                yield schema_data
                schema_data = b""
            if warnings := unsent.take():
                yield encode_warnings_message(warnings, result.schema)
            messages = encode_batch_messages(batch, result.schema)
            while (data := await anyio.to_thread.run_sync(next, messages, None)) is not None:
                yield data
        if schema_data:
            yield schema_data
    if warnings := unsent.take():
        yield encode_warnings_message(warnings, result.schema)


async def _list_flights(_: bytes, __: Context, ___: Requester) -> None:
    """Return no flights, because a flight exists only as the result of a query."""


async def _reject_poll(_: bytes, __: Context, ___: Requester) -> bytes:
    raise NotOfferedError(
        "PollFlightInfo is not supported. Call GetFlightInfo and then DoGet, which streams the result."
    )


async def _reject_exchange(_: AsyncIterator[bytes], __: Context, ___: Requester) -> None:
    raise NotOfferedError("DoExchange is not supported. Use a Flight SQL query.")


def _read_headers(context: Context) -> dict[str, str]:
    return {name: value for name, value in context.invocation_metadata() or () if isinstance(value, str)}


def _read_caller(context: Context) -> Caller:
    certificate = b"".join(context.auth_context().get("x509_pem_cert", ()))
    return Caller(_read_headers(context).get("authorization", ""), context.peer(), certificate)
