"""Makes Superset's calls through its Flight SQL driver, and prints the results as JSON. The argument is the URI."""

import json
import sys

import flightsql.sqlalchemy  # noqa: F401 - registers the dialect
import sqlalchemy as sa

engine = sa.create_engine(sys.argv[1])
inspector = sa.inspect(engine)
trades = sa.Table("trades", sa.MetaData(), schema="main", autoload_with=engine)


def run(statement):
    """Run a statement as Superset does: compile it with its values, and send the text through a raw cursor."""
    connection = engine.raw_connection()
    try:
        cursor = connection.cursor()
        cursor.execute(str(statement.compile(engine, compile_kwargs={"literal_binds": True})))
        return cursor.fetchall()
    finally:
        connection.close()


day = sa.literal_column("DATE_TRUNC('day', _ts)")
chart = (
    sa.select(day.label("day"), trades.c.symbol, sa.func.sum(trades.c.qty).label("SUM(qty)"))
    .where(sa.text("_ts >= '2023-11-14 00:00:00.000000'"), trades.c.symbol.in_(["ACME", "O'Neil"]))
    .group_by(day, trades.c.symbol)
    .order_by(sa.desc("SUM(qty)"))
    .limit(10_000)
)
results = {
    "ping": engine.dialect.do_ping(engine.raw_connection()),
    "schemas": inspector.get_schema_names(),
    "tables": inspector.get_table_names("main"),
    "views": inspector.get_view_names("main"),
    "columns": {one["name"]: str(one["type"]) for one in inspector.get_columns("trades", "main")},
    "preview": len(run(trades.select().limit(100))),
    "quoted": run(sa.select(sa.column("order")).select_from(sa.table("web-clicks.v1", schema="main"))),
    "chart": run(chart),
}
print(json.dumps(results, default=str))
