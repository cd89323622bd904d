"""The `information_schema` tables, which list the topics that the requester may read."""

# pyarrow carries partial types:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from sharding.access.interfaces import Operation, Requester, ResourceType
from sharding.api.node import NodeApi
from sharding.api.topics import Topic
from sharding.topics.change_topics import is_change_topic
from store.runs.format import run_schema

from .tables import COLUMNS, deduplicate_names

if TYPE_CHECKING:
    import pyarrow as pa

CATALOG: Final = "timesplit"
SCHEMA: Final = "main"
LATEST_SUFFIX: Final = ".__latest"
BASE_TABLE: Final = "BASE TABLE"
VIEW: Final = "VIEW"
SQL_TYPES: Final = {
    "int32": "INTEGER",
    "int64": "BIGINT",
    "double": "DOUBLE",
    "string": "VARCHAR",
    "bool": "BOOLEAN",
    "binary": "BLOB",
    "timestamp[ms, tz=UTC]": "TIMESTAMP WITH TIME ZONE",
    "timestamp[us, tz=UTC]": "TIMESTAMP WITH TIME ZONE",
    "timestamp[ns]": "TIMESTAMP_NS",
}


def list_readable_topics(node: NodeApi, requester: Requester | None) -> dict[str, Topic]:
    """Return the topics that the requester may read, by name. If the requester is None, return all topics."""
    topics = sorted(node.topics.all(), key=lambda topic: topic.name)
    may = node.access.is_allowed
    return {
        topic.name: topic
        for topic in topics
        if requester is None or may(requester, Operation.READ, ResourceType.TOPIC, topic.name)
    }


def list_change_tables(node: NodeApi, readable: Mapping[str, Topic]) -> dict[str, Topic]:
    """Return the `__latest` table of each topic of changes, unless a topic has that name."""
    return {
        name + LATEST_SUFFIX: topic
        for name, topic in readable.items()
        if is_change_topic(topic) and not topic.is_internal and node.topics.find(name + LATEST_SUFFIX) is None
    }


def get_table_type(name: str, topic: Topic) -> str:
    return VIEW if name == topic.name + LATEST_SUFFIX else BASE_TABLE


def build_listing(name: str, topics: Mapping[str, Topic]) -> "pa.Table":
    """Build the table `name`, which is `information_schema.tables` or `information_schema.columns`.

    `topics` is keyed by table names.
    """
    import pyarrow as pa

    if name.endswith(".tables"):
        tables = [(CATALOG, SCHEMA, table, get_table_type(table, topic)) for table, topic in sorted(topics.items())]
        return _make_table(["table_catalog", "table_schema", "table_name", "table_type"], tables, [pa.string()] * 4)
    columns = [
        (CATALOG, SCHEMA, table, column, position, kind)
        for table, topic in sorted(topics.items())
        for position, (column, kind) in enumerate(list_columns(topic), 1)
    ]
    names = ["table_catalog", "table_schema", "table_name", "column_name", "ordinal_position", "data_type"]
    return _make_table(names, columns, [*[pa.string()] * 4, pa.int32(), pa.string()])


def list_columns(topic: Topic) -> list[tuple[str, str]]:
    """Return the name and SQL type of each column of a topic's table, in order."""
    schema = run_schema(topic.schema, is_late=False)
    attributes = () if topic.schema is None else topic.schema.attributes
    sql_types = {
        field.name: SQL_TYPES.get(str(field.type), 'STRUCT("key" VARCHAR, "value" BLOB)[]') for field in schema
    }
    names = [*COLUMNS, *attributes]
    return [(column, sql_types[name]) for column, name in zip(deduplicate_names(names), names, strict=True)]


def _make_table(names: list[str], rows: Sequence[Sequence[object]], types: "list[pa.DataType]") -> "pa.Table":
    import pyarrow as pa

    return pa.table(
        [pa.array([row[position] for row in rows], kind) for position, kind in enumerate(types)],
        names=names,
    )
