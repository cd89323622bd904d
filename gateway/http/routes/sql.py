"""GET and POST /sql: runs a SQL statement that is given in `q` or as the request body."""

from collections.abc import AsyncGenerator, Callable
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar
from urllib.parse import parse_qs

import anyio
import anyio.to_thread
import msgspec
from starlette.requests import Request
from starlette.responses import Response

from query.materialized.definition.statements import ViewStatement, parse_view_statement
from query.materialized.service import MaterializedViews
from query.sql.binding.result_schema import Parameters
from query.sql.service import SqlService
from query.sql.syntax.errors import SqlMissingError
from sharding.access.interfaces import CLUSTER_NAME, WILDCARD, Operation, QuotaKey, Requester, ResourceType
from sharding.api.admission import get_ticket
from sharding.api.node import NodeApi
from sharding.api.streams import ResultMetadata

from ...audit import AuditLog
from ...exact_numbers import has_decimals, keep_doubles, parse_fraction, query_exactly
from ...view_audit import audit_statement
from ..admission import Admission
from ..api_route import ROW_MEDIA_TYPES, ApiRoute
from ..authorization import get_requester
from ..metrics import HttpMetrics
from ..parameters import read_parameters
from ..problem_responses import problem_response
from ..problems import HttpError
from ..response_models import RowsAnswer
from ..result_formats import ResultFormat, Rows, negotiate_format, read_policy
from ..settings import HttpSettings
from ..streaming_response import ResponseResources, cancel_on_disconnect, start_response

if TYPE_CHECKING:
    import pyarrow as pa

STATEMENT_BYTES_MAX: Final = 1 << 20
SQL_NAMES: Final = frozenset(("q", "format", "formulas", "strict"))
T = TypeVar("T")


class Asked(msgspec.Struct, forbid_unknown_fields=True):
    """A SQL statement as a JSON body. `params` is a list for `?` and `$1` placeholders, or an object for `$name`."""

    q: str
    params: list[object] | dict[str, object] = msgspec.field(default_factory=list[object])


_EXACT_DECODER: Final = msgspec.json.Decoder(Asked, float_hook=parse_fraction)
_TYPED_FORMATS: Final = frozenset((ResultFormat.ARROW, ResultFormat.PARQUET))


class _Statement(NamedTuple):
    """A statement with two forms of its parameters: fractions have the types of their literals, or are doubles."""

    text: str
    exact: Parameters = ()
    doubles: Parameters = ()


class SqlEndpoint:
    """Serves SQL statements. It responds with 501 if the service that a statement needs is None."""

    def __init__(  # noqa: PLR0913 - two services and the parts of the listener
        self,
        sql_service: SqlService | None,
        node: NodeApi,
        admission: Admission,
        settings: HttpSettings,
        metrics: HttpMetrics,
        *,
        views: MaterializedViews | None,
        audit: AuditLog,
    ) -> None:
        self._access = node.access
        self._node_id = node.node_id
        self._views = views
        self._audit = audit
        self._sql_service = sql_service
        self._admission = admission
        self._settings = settings
        self._metrics = metrics
        self._limiter = anyio.CapacityLimiter(settings.query_threads)

    @ApiRoute(
        "GET /sql",
        "`Read` on each queried topic",
        RowsAnswer,
        parameters=SQL_NAMES,
        media=ROW_MEDIA_TYPES,
        other_statuses=(413, 501, 504),
        required=["q"],
        quota=QuotaKey.CONSUMER_BYTE_RATE,
        summary="Run the SQL query in the q parameter",
    )
    @ApiRoute(
        "POST /sql",
        "`Read` on each queried topic, or the ACLs to change a materialized view",
        RowsAnswer,
        parameters=SQL_NAMES,
        body=Asked,
        media=ROW_MEDIA_TYPES,
        other_statuses=(404, 409, 501, 504),
        files=("text/plain",),
        quota=QuotaKey.CONSUMER_BYTE_RATE,
        is_audited=False,
        summary="Run the SQL statement in the request body",
        allows_standby=True,
    )
    async def run_query(self, request: Request) -> Response:
        """Run a SQL statement and stream its result.

        Each topic is authorized by name. A requester who may neither read nor delete any topic is rejected at once.
        """
        requester = get_requester(request)
        access = self._access
        may_read = access.is_allowed_on_any(requester, Operation.READ, ResourceType.TOPIC)
        if not (may_read or self._may_delete(requester)):
            access.require_allowed(requester, Operation.READ, ResourceType.TOPIC, WILDCARD)
        if (sql_service := self._sql_service) is None:
            return problem_response(501, "NOT_IMPLEMENTED", "SQL is not available on this node.")
        form = negotiate_format(request, ResultFormat.JSON)
        policy = read_policy(request, self._settings)
        text, exact, doubles = await self._read_statement(request)
        # A GET changes nothing. The SQL service rejects these statements, and says where they work.
        change = parse_view_statement(text, has_parameters=bool(exact)) if request.method == "POST" else None
        if change is None and not may_read:
            access.require_allowed(requester, Operation.READ, ResourceType.TOPIC, WILDCARD)
        ticket = self._admission.admit_query()
        resources = ResponseResources(ticket, self._metrics, self._settings.stall_deadline_s, reports_errors=True)

        async def respond() -> Response:
            found = await query_exactly(partial(sql_service.query, text, requester=requester), exact, doubles)
            if form in _TYPED_FORMATS and has_decimals(exact, doubles):
                plan_with_doubles = partial(sql_service.plan, text, doubles, requester)
                found = await keep_doubles(found, plan_with_doubles, may_round=True)
            found = await policy.guard(found)
            rows = Rows(
                schema=found.schema,
                batches=found.batches,
                meta=found.meta,
                list_late_warnings=found.list_late_warnings,
                is_usually_small=True,
            )
            return await start_response(request, form, rows, self._in_thread, resources)

        try:
            if change is not None:  # A disconnect must not stop it halfway.
                rows = await self._change_view(change, requester)
                return await start_response(request, form, rows, self._in_thread, resources)
            return await cancel_on_disconnect(request, resources, partial(get_ticket().start, respond))
        except SqlMissingError as error:
            resources.ticket.close()
            return problem_response(501, "NOT_IMPLEMENTED", str(error))
        except BaseException:
            resources.ticket.close()
            raise

    def _may_delete(self, requester: Requester) -> bool:
        on_cluster = self._access.is_allowed(requester, Operation.DELETE, ResourceType.CLUSTER, CLUSTER_NAME)
        return on_cluster or self._access.is_allowed_on_any(requester, Operation.DELETE, ResourceType.TOPIC)

    async def _change_view(self, statement: ViewStatement, requester: Requester) -> Rows:
        """Execute the statement of a materialized view, and return a result without columns."""
        import pyarrow as pa

        if self._views is None:
            raise SqlMissingError
        with audit_statement(self._audit, statement, requester) as notices:
            notices.extend(await self._views.execute(statement, requester))
        meta = ResultMetadata(
            as_of="", watermark_ms=None, live_splits=0, historic_splits=0, served_by=self._node_id, plan={},
            warnings=notices,
        )  # fmt: skip
        return Rows(schema=pa.schema([]), batches=_yield_nothing(), meta=meta)

    async def _read_statement(self, request: Request) -> _Statement:
        """Return the statement and its parameters from `q` or the request body. Raises: HttpError."""
        if (text := read_parameters(request.query_params, SQL_NAMES).get("q")) is not None:
            return _Statement(text)
        if request.method == "GET":
            raise HttpError(400, "The q parameter is required and must contain the SQL statement.")
        kind = request.headers.get("content-type", "").partition(";")[0].strip().lower()
        async with self._admission.read_body(request, STATEMENT_BYTES_MAX) as body:
            try:
                # curl labels JSON as form data by default, so a leading brace, which no statement has, also counts as
                # JSON.
                if kind == "application/json" or body.lstrip().startswith(b"{"):
                    statement = msgspec.json.decode(body, type=Asked)
                    return _Statement(statement.q, _EXACT_DECODER.decode(body).params, statement.params)
                text = body.decode()
            except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
                raise HttpError(400, str(error)) from error
        if kind == "application/x-www-form-urlencoded" and (found := parse_qs(text).get("q")):
            return _Statement(found[0])
        return _Statement(text)

    async def _in_thread(self, work: Callable[[], T], /) -> T:
        return await anyio.to_thread.run_sync(work, limiter=self._limiter)


async def _yield_nothing() -> AsyncGenerator["pa.RecordBatch"]:
    for batch in ():
        yield batch
