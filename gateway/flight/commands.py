"""Executes Flight SQL commands. The server needs no state between calls.

A ticket is the command itself, and a prepared statement's handle contains its text and its bound values. Authorization
is checked when the data is read.
"""

# pyarrow has incomplete type stubs:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from collections.abc import AsyncGenerator, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

import anyio.to_thread
import pyarrow as pa
from google.protobuf.message import Message

from query.batched_result import BatchedResult
from query.sql.binding.current_tables import list_current_tables
from query.sql.binding.information_schema import list_change_tables, list_readable_topics
from query.sql.binding.result_schema import Parameters
from query.sql.service import SqlService
from query.sql.stages.request import name_parameters
from query.sql.syntax.errors import DELETE_HINT
from sharding.access.interfaces import Requester
from sharding.api.node import NodeApi
from store.inspection.topic_warnings import TopicWarning, warnings_metadata

from ..exact_numbers import keep_doubles, query_exactly, restore_fractions
from .bindings import decode_parameters, make_parameter_schema, validate_values
from .catalog import run_metadata_command
from .client_profile import ClientProfile, ParameterTyping
from .columns import announce_schema, to_flight_schema
from .errors import FlightWireError, NotOfferedError
from .messages import decode_message
from .protocol.flight_sql_pb2 import (
    ActionCreatePreparedStatementRequest,
    ActionCreatePreparedStatementResult,
    CommandPreparedStatementQuery,
    CommandPreparedStatementUpdate,
    CommandStatementQuery,
)
from .protocol.handle_pb2 import StatementHandle

QueryCommand = CommandStatementQuery | CommandPreparedStatementQuery
"""The commands that query events. All others are metadata commands."""


class FlightResult(NamedTuple):
    """The schema sent to the client and the batches of a result. The caller must exhaust or close `batches`."""

    schema: pa.Schema
    batches: AsyncGenerator[pa.RecordBatch]
    list_late_warnings: Callable[[], Sequence[TopicWarning]] = tuple


@dataclass(frozen=True, slots=True)
class FlightSql:
    """Executes Flight SQL commands on a node. `version` is the server version reported to clients."""

    node: NodeApi
    sql: SqlService
    version: str

    async def get_schema(self, request: Message, requester: Requester) -> pa.Schema:
        """Return the schema of a command's result. Raises FlightError and the errors of `SqlService.plan`."""
        if not isinstance(request, QueryCommand):
            # The schema depends on neither the topics nor the client.
            return run_metadata_command(request, {}, self.version, ClientProfile()).schema
        text, values = _parse_statement(request)
        plan = await self.sql.plan(text, values, requester)
        assert plan.schema is not None, "A statement with all parameters bound has no schema."
        return to_flight_schema(plan.schema)

    async def execute(self, request: Message, requester: Requester, client: ClientProfile) -> FlightResult:
        """Execute a command and return its result. Raises FlightError and the errors of `SqlService.query`."""
        if not isinstance(request, QueryCommand):
            topics = list_readable_topics(self.node, requester)
            topics |= list_current_tables(self.node, topics) | list_change_tables(self.node, topics)
            table = await anyio.to_thread.run_sync(run_metadata_command, request, topics, self.version, client)
            return FlightResult(table.schema, _iter_batches(table))
        text, values = _parse_statement(request)
        result = await self._query(text, values, requester, client)
        result = await client.policy.guard(result)
        schema = to_flight_schema(result.schema)
        metadata = warnings_metadata(result.meta.warnings)
        if missing := result.meta.freshness.missing_schemas:
            metadata["missing_schemas"] = ",".join(map(str, missing))
        return FlightResult(
            schema.with_metadata(metadata) if metadata else schema, result.batches, result.list_late_warnings
        )

    async def _query(self, text: str, values: Parameters, requester: Requester, client: ClientProfile) -> BatchedResult:
        """Start a query. Its columns have the types that `get_schema` announces, whatever the doubles' values are."""
        query = partial(self.sql.query, text, requester=requester, is_announced=not client.starts_early)
        doubles = frozenset(name for name, value in name_parameters(values).items() if isinstance(value, float))
        if not (client.binds_described_types and doubles):
            return await query(values)
        result = await query_exactly(partial(query, untyped=doubles), restore_fractions(values, doubles), values)
        return await keep_doubles(result, partial(self.sql.plan, text, values, requester))

    async def prepare(
        self, request: Message, requester: Requester, client: ClientProfile
    ) -> ActionCreatePreparedStatementResult:
        """Handle the CreatePreparedStatement action. Raises FlightError and the errors of `SqlService.plan`."""
        if not isinstance(request, ActionCreatePreparedStatementRequest):
            raise FlightWireError(
                f"CreatePreparedStatement needs an ActionCreatePreparedStatementRequest, not {type(request).__name__}."
            )
        _reject_transaction(request.transaction_id)
        is_typed = client.parameter_typing is not ParameterTyping.TEXT
        plan = await self.sql.plan(request.query, None, requester, infer_types=is_typed)
        parameters = make_parameter_schema(plan, client.parameter_typing)
        return ActionCreatePreparedStatementResult(
            prepared_statement_handle=StatementHandle(text=request.query, names=plan.parameters).SerializeToString(),
            dataset_schema=None if plan.schema is None else announce_schema(to_flight_schema(plan.schema), client),
            parameter_schema=parameters.serialize().to_pybytes() if plan.parameters else None,
        )

    async def bind(self, request: Message, values: bytes, requester: Requester) -> bytes:
        """Return the handle of a command's prepared statement with new values bound to it.

        Raises FlightError and the errors of `SqlService.plan`.
        """
        if not isinstance(request, CommandPreparedStatementQuery | CommandPreparedStatementUpdate):
            raise NotOfferedError(
                f"{type(request).__name__} is not supported, because Flight SQL is read-only. Write records with the"
                " Kafka or HTTP API, and change materialized views with POST /api/v1/sql or a PostgreSQL client."
                f" {DELETE_HINT}"
            )
        handle = decode_message(StatementHandle, request.prepared_statement_handle)
        if isinstance(request, CommandPreparedStatementQuery):
            handle.values = validate_values(values)
            return handle.SerializeToString()
        if handle.names:
            # JDBC takes a statement without a known result schema for an update. If the query is invalid,
            # planning it with its values raises the error that the user needs to see.
            handle.values = values
            await self.sql.plan(handle.text, decode_parameters(handle), requester)
        raise NotOfferedError(
            "A query cannot be executed as an update, and Flight SQL is read-only. If the columns of the result depend"
            " on a parameter, write its value into the statement."
        )


def _parse_statement(request: QueryCommand) -> tuple[str, Parameters]:
    if isinstance(request, CommandStatementQuery):
        _reject_transaction(request.transaction_id)
        return request.query, ()
    handle = decode_message(StatementHandle, request.prepared_statement_handle)
    return handle.text, decode_parameters(handle)


def _reject_transaction(transaction_id: bytes) -> None:
    if transaction_id:
        raise NotOfferedError("Flight SQL transactions are not supported. Enable autocommit in the client.")


async def _iter_batches(table: pa.Table) -> AsyncGenerator[pa.RecordBatch]:
    for batch in table.to_batches():
        yield batch
