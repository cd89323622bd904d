"""Runs Superset, makes the requests that its pages make, and prints the results as JSON.

The arguments are a folder for Superset's own database, and the URI of the database to add.
"""

import json
import os
import sys
from pathlib import Path

folder, uri = Path(sys.argv[1]), sys.argv[2]
config = folder / "superset_config.py"
config.write_text("SECRET_KEY = 'only for this test, and long enough'\nWTF_CSRF_ENABLED = TALISMAN_ENABLED = False\n")
os.environ.update(SUPERSET_HOME=str(folder), SUPERSET_CONFIG_PATH=str(config))

from flask_migrate import upgrade  # noqa: E402 - Superset reads the environment when it is imported
from superset.app import create_app  # noqa: E402

app = create_app()
with app.app_context():
    upgrade()
    app.appbuilder.add_permissions(update_perms=True)
    security = app.appbuilder.sm
    security.sync_role_definitions()
    security.add_user("admin", "A", "B", "admin@example.com", security.find_role("Admin"), "admin")
client = app.test_client()
client.post("/login/", data={"username": "admin", "password": "admin"})


def call(path, body=None):
    response = client.open(f"/api/v1/{path}", method="GET" if body is None else "POST", json=body)
    assert response.status_code < 300, (path, response.text)
    return response.json


source = {"database_name": "Timesplit", "sqlalchemy_uri": uri}
results = {"connection": call("database/test_connection/", source)["message"]}
database = call("database/", source)["id"]
results["schemas"] = call(f"database/{database}/schemas/")["result"]
results["tables"] = [one["value"] for one in call(f"database/{database}/tables/?q=(schema_name:public)")["result"]]
table = call(f"database/{database}/table_metadata/?name=trades&schema=public")
results["columns"] = {one["name"]: one["type"] for one in table["columns"]}
lab = {"database_id": database, "schema": "public"}
results["preview"] = len(call("sqllab/execute/", lab | {"sql": table["selectStar"]})["data"])
results["sql lab"] = call("sqllab/execute/", lab | {"sql": 'SELECT "order" FROM "web_clicks.v1"'})["data"]
dataset = call("dataset/", {"database": database, "schema": "public", "table_name": "trades"})["id"]
results["filter values"] = sorted(call(f"datasource/table/{dataset}/column/symbol/values/")["result"])
day = {"columnType": "BASE_AXIS", "expressionType": "SQL", "sqlExpression": "_ts", "label": "_ts", "timeGrain": "P1D"}
total = {"expressionType": "SIMPLE", "aggregate": "SUM", "column": {"column_name": "price"}, "label": "SUM(price)"}
query = {
    "columns": [day, "symbol"],
    "metrics": [total],
    "orderby": [[total, False]],
    "filters": [
        {"col": "_ts", "op": "TEMPORAL_RANGE", "val": "2023-11-14T23:00:00 : 2023-11-16"},
        {"col": "symbol", "op": "IN", "val": ["ACME", "O'Neil"]},
    ],
    "row_limit": 1000,
}
fine = query | {"columns": [day | {"timeGrain": "PT5M"}], "row_limit": 1}
charts = call("chart/data", {"datasource": {"id": dataset, "type": "table"}, "queries": [query, fine]})["result"]
results["chart"], results["five minutes"] = ([[*row.values()] for row in one["data"]] for one in charts)
plan = call("sqllab/execute/", lab | {"sql": f"EXPLAIN {charts[0]['query']}"})["data"]
results["is pushed down"] = "windows of 86400000 ms" in str(plan)
latest = {"database": database, "schema": "public", "table_name": "shop.public.orders.__latest"}
amount = total | {"column": {"column_name": "payload.after.amount"}, "label": "amount"}
body = {
    "datasource": {"id": call("dataset/", latest)["id"], "type": "table"},
    "queries": [{"metrics": ["count", amount]}],
}
results["current rows"] = call("chart/data", body)["result"][0]["data"]
table = call(f"database/{database}/table_metadata/?name={latest['table_name']}&schema=public")
results["current columns"] = {one["name"]: one["type"] for one in table["columns"] if one["name"][0] != "_"}
print(json.dumps(results))
