"""The calls that the JDBC driver makes: typed parameters, session options and column metadata.

tests/programs/test_flight_clients.py runs the driver itself.
"""

from datetime import UTC, datetime

import adbc_driver_flightsql.dbapi as adbc
import grpc
import grpc.aio
import pyarrow as pa
import pytest

from gateway.flight.client_profile import ADBC_AGENT, ARROW_JAVA_18_3_AGENT, read_client_profile
from gateway.flight.columns import announce_schema, to_flight_schema
from gateway.flight.commands import FlightSql
from gateway.flight.messages import encode_command
from gateway.flight.protocol import flight_pb2 as pb
from gateway.flight.protocol import flight_sql_pb2 as sql
from gateway.flight.protocol.handle_pb2 import StatementHandle
from gateway.flight.service import SERVICE
from gateway.flight.session_options import set_session_options
from sharding.access.interfaces import Operation
from store.errors import InvalidQueryError
from tests.sharding.access.samples import acl
from tests.support.flight_listener import flight_listener

START_MS = 1_700_000_000_000
ALICE = {"username": "alice", "password": "wonderland"}
TYPED = 'SELECT n * ? AS m FROM "timesplit"."main"."t" WHERE n BETWEEN ? AND ? AND _ts >= ? ORDER BY n LIMIT ?'

CASTS = "SELECT ?::DATE FROM t WHERE n > CAST(? AS BIGINT) LIMIT ?"


def check_parameters(cursor):
    declared = cursor.adbc_prepare(TYPED).types
    assert declared == [pa.float64(), pa.int64(), pa.int64(), pa.timestamp("ms", "UTC"), pa.int64()]
    assert cursor.adbc_execute_schema(TYPED).types == [pa.float64()]
    at = datetime.fromtimestamp((START_MS + 4) / 1000, UTC)
    for values in ((0.5, 2, 8, at, 2), (0.5, "2", "8", at.isoformat(), "2")):
        cursor.execute(TYPED, values)
        assert cursor.fetchall() == [(2.0,), (2.5,)]
    for text in ("EXPLAIN FROM t WHERE n > ?", "FROM information_schema.columns WHERE ordinal_position > ?"):
        assert cursor.adbc_prepare(text).types == [pa.int64()]
    assert cursor.adbc_prepare(CASTS).types == [pa.string(), pa.string(), pa.int64()]
    assert cursor.adbc_execute_schema(CASTS).types == [pa.date32()]
    with pytest.raises(adbc.Error, match=r"missing.* not found"):
        cursor.adbc_prepare("SELECT missing FROM t WHERE n > ?")
    cursor.execute("SELECT COLUMNS(?) FROM t LIMIT 0", ("^word$",))  # Its columns are unknown until it has a value.
    assert cursor.fetch_arrow_table().column_names == ["word"]
    with pytest.raises(adbc.Error, match="secret"):
        cursor.adbc_prepare("FROM secret WHERE n > ?")


def check_session(cursor):
    connection = cursor.connection
    connection.adbc_current_catalog = "Timesplit"
    assert (connection.adbc_current_catalog, connection.adbc_current_db_schema) == ("timesplit", "main")
    with pytest.raises(adbc.Error, match=r"no catalog 'sales'.*'timesplit'"):
        connection.adbc_current_catalog = "sales"


def check_columns(cursor):
    (catalog,) = cursor.connection.adbc_get_objects().read_all().to_pylist()
    (table,) = catalog["catalog_db_schemas"][0]["db_schema_tables"]
    assert table["table_name"] == "t"
    facts = [f"ARROW:FLIGHT:SQL:{name}".encode() for name in ("TYPE_NAME", "PRECISION", "SCALE")]
    columns = {
        field.name: (*map(field.metadata.get, facts), field.nullable)
        for field in cursor.connection.adbc_get_table_schema("t")
    }
    assert columns["_ts"] == (b"TIMESTAMP WITH TIME ZONE", b"32", b"6", False)
    assert columns["n"] == (b"BIGINT", b"19", b"0", True)
    assert columns["word"] == (b"VARCHAR", b"2147483647", None, True)


async def execute_as_update(listener, text):
    """Execute a statement with one text parameter as the JDBC driver does if it gets no result schema."""
    handle = StatementHandle(text=text, names=["1"]).SerializeToString()
    command = encode_command(sql.CommandPreparedStatementUpdate(prepared_statement_handle=handle))
    batch = pa.record_batch({"1": ["1"]})
    schema, row = (pa.ipc.read_message(one.serialize()) for one in (batch.schema, batch))
    messages = [
        pb.FlightData(flight_descriptor={"type": "CMD", "cmd": command}, data_header=schema.metadata.to_pybytes()),
        pb.FlightData(data_header=row.metadata.to_pybytes(), data_body=row.body.to_pybytes()),
    ]
    async with grpc.aio.insecure_channel(f"127.0.0.1:{listener.port}") as channel:
        await channel.stream_stream(f"/{SERVICE}/DoPut")(one.SerializeToString() for one in messages).read()


async def test_parameters_sessions_and_columns_follow_the_acls(tmp_path):
    async with flight_listener(tmp_path) as listener:
        await listener.node.append(await listener.node.create(), 0, [START_MS + i for i in range(10)])
        await listener.node.create("secret")
        with pytest.raises(grpc.aio.AioRpcError, match=r"missing.* not found"):
            await execute_as_update(listener, "SELECT missing FROM t WHERE n > ?")
        declared = await listener.with_cursor(lambda cursor: cursor.adbc_prepare(TYPED), parameter_types="text")
        assert declared.types == [pa.string()] * 5
        declared = await listener.with_cursor(lambda cursor: cursor.adbc_prepare(CASTS), parameter_types="typed")
        assert declared.types == [pa.date32(), pa.int64(), pa.int64()]
        with pytest.raises(adbc.Error, match="'inferred' or 'text'"):
            await listener.rows("SELECT 1", parameter_types="string")
        await listener.secure_with_users(admin="root", alice="wonderland")
        await listener.access.add_acls([acl("User:alice", Operation.READ, "t")])
        for check in (check_parameters, check_session, check_columns):
            await listener.with_cursor(check, **ALICE)


async def test_a_factor_that_jdbc_converts_to_a_double_gives_the_result_of_its_literal(tmp_path):
    async with flight_listener(tmp_path) as listener:
        await listener.node.append(await listener.node.create(), 0, [START_MS + i for i in range(4)])
        flight = FlightSql(listener.node.node, listener.sql, "")

        async def select(item, *doubles, agent=ARROW_JAVA_18_3_AGENT):
            names = [str(number) for number in range(1, len(doubles) + 1)]
            row = pa.record_batch([[double] for double in doubles], names=names)
            values = row.schema.serialize().to_pybytes() + row.serialize().to_pybytes()
            handle = StatementHandle(text=f"SELECT {item} FROM t WHERE n = 3", names=names, values=values)
            command = sql.CommandPreparedStatementQuery(prepared_statement_handle=handle.SerializeToString())
            result = await flight.execute(command, None, read_client_profile({"user-agent": agent}))
            batches = [batch async for batch in result.batches]
            assert result.schema.types == (await flight.get_schema(command, None)).types
            return pa.Table.from_batches(batches)[0][0].as_py()

        assert await select("n * ?", 0.1) == 0.3
        assert await select("n * ? // 4", 2.0) == 1
        assert await select("(n * ? * ?)::VARCHAR", 0.1, 3.0) == "0.9"
        assert await select("(9007199254740993 + n * ?)::BIGINT", 2.0) == 9007199254740999
        assert await select("n * ?", 1e300) == 3 * 1e300
        assert await select("n * $1 * $1 * $1 * $1", 1 / 3) == pytest.approx(1 / 27)  # A decimal would overflow.
        for item, double in (("9007199254740993 + n * ?", 2.0), ("n + ?", 2.0**53)):
            with pytest.raises(InvalidQueryError, match=r"2\^53"):
                await select(item, double)
        # ADBC sends a double only if the program has one.
        assert await select("n * ?", 0.1, agent=ADBC_AGENT) == 3 * 0.1


def test_unknown_session_options_get_an_error_each():
    options = {"schema": {"string_value": "main"}, "catalog": {"bool_value": True}, "timezone": {"string_value": "UTC"}}
    errors = set_session_options(pb.SetSessionOptionsRequest(session_options=options)).errors
    assert {name: error.value for name, error in errors.items()} == {
        "catalog": pb.SetSessionOptionsResult.INVALID_VALUE,
        "timezone": pb.SetSessionOptionsResult.INVALID_NAME,
    }
    assert not set_session_options(pb.SetSessionOptionsRequest(session_options={"catalog": {}})).errors


@pytest.mark.parametrize(
    ("agent", "zone"),
    [
        (ARROW_JAVA_18_3_AGENT, None),
        (f"JDBC Flight SQL Driver 19.0.0 {ARROW_JAVA_18_3_AGENT}", "UTC"),
        ("grpc-go/1.70.0", "UTC"),
    ],
)
def test_time_zones_are_hidden_only_from_the_driver_that_cannot_read_them(agent, zone):
    schema = to_flight_schema(pa.schema({"_ts": pa.timestamp("us", "UTC")}))
    announced = announce_schema(schema, read_client_profile({"user-agent": agent}))
    assert pa.ipc.read_schema(pa.py_buffer(announced)).types == [pa.timestamp("ns", zone)]
