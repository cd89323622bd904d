"""Audit records for the statements of materialized views. The listeners record denials themselves."""

from collections.abc import Generator
from contextlib import contextmanager

from query.materialized.definition.statements import DropView, RefreshView, ViewStatement
from sharding.access.interfaces import Requester
from sharding.errors import ForbiddenError, ShardingError
from store.inspection.topic_warnings import TopicWarning

from .audit import AuditLog, AuditOutcome


@contextmanager
def audit_statement(audit: AuditLog, statement: ViewStatement, requester: Requester) -> Generator[list[TopicWarning]]:
    """Record the outcome of the enclosed statement. One that timed out or was cancelled may still have been applied.

    The caller adds the notices of the statement to the list, because they name the other topics that it has changed.
    """
    subject = str(requester.principal), requester.host, _describe(statement)
    try:
        yield (notices := list[TopicWarning]())
    except ForbiddenError:
        raise
    except BaseException as error:
        # The error of a query may quote the source's values.
        detail = str(error) if isinstance(error, ShardingError) else type(error).__name__
        audit.record(*subject, AuditOutcome.FAILED, detail)
        raise
    audit.record(*subject, AuditOutcome.DONE, "; ".join(f"{one.topic}: {one.cause}" for one in notices))


def _describe(statement: ViewStatement) -> str:
    view = f"materialized view {'.'.join(statement.path)!r}"
    if isinstance(statement, DropView):
        return f"drop {view}"
    if isinstance(statement, RefreshView):
        return f"refresh {view} from {statement.first!r} to {statement.end!r}"
    return f"create or replace {view}" if statement.may_replace else f"create {view}"
