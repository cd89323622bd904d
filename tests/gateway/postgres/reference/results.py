"""Results as a client receives them in text, their comparison, and their recordings.

A file in statements/ has a statement on each line. One that ends with `-- rejected` must fail on the node.
"""

import json
import math
from decimal import Decimal
from pathlib import Path

from psycopg.pq import DiagnosticField

from .generator import generate

FOLDER = Path(__file__).with_name("statements")
GENERATED = "generated"
NAMES = [GENERATED, *sorted(one.stem for one in FOLDER.glob("*.sql"))]
FLOAT4, FLOAT8, NUMERIC, JSON = 700, 701, 1700, 114
# Drivers decode these alike: `name`, `char` and `varchar` as `text`, and `jsonb` as `json`.
ALIKE_TYPES = {19: 25, 1042: 25, 1043: 25, 1015: 1009, 3802: JSON}


def run_statements(connection, statements):
    connection.execute("SET TIME ZONE 'UTC'")
    for text in statements:
        result = connection.pgconn.exec_(text.encode())
        if code := result.error_field(DiagnosticField.SQLSTATE):
            message = result.error_field(DiagnosticField.MESSAGE_PRIMARY).decode().partition("\n")[0]
            yield {"sql": text, "error": f"{code.decode()} {message}"}
            continue
        columns = range(result.nfields)
        cells = ([result.get_value(row, at) for at in columns] for row in range(result.ntuples))
        yield {
            "sql": text,
            "names": [result.fname(at).decode() for at in columns],
            "types": [ALIKE_TYPES.get(result.ftype(at), result.ftype(at)) for at in columns],
            "rows": [[None if one is None else one.decode() for one in row] for row in cells],
        }


def is_equal(expected, found, kind):
    if expected == found or None in (expected, found):
        return expected == found
    try:
        if kind == JSON:
            return json.loads(expected, parse_float=Decimal) == json.loads(found, parse_float=Decimal)
        tolerance = 1e-6 if kind == FLOAT4 else 1e-12
        is_fraction = kind in {FLOAT4, FLOAT8, NUMERIC}
        return is_fraction and math.isclose(float(expected), float(found), rel_tol=tolerance, abs_tol=1e-9)
    except ValueError:
        return False


def compare(expected, found):
    """Return the kind of a difference and its description. The kind is `same` if there is none."""
    if "error" in found:
        kind = "internal" if found["error"].startswith("XX") else "same" if "error" in expected else "rejected"
        return kind, found["error"]
    if "error" in expected:
        return "accepted", f"{found['rows'][:3]} instead of {expected['error']}"
    if len(found["rows"]) != len(expected["rows"]):
        return "values", f"{len(found['rows'])} rows instead of {len(expected['rows'])}"
    for right, row in zip(expected["rows"], found["rows"], strict=True):
        if len(right) != len(row) or not all(map(is_equal, right, row, expected["types"])):
            return "values", f"{row} instead of {right}"
    for part in ("types", "names"):
        if found[part] != expected[part]:
            return part, f"{found[part]} instead of {expected[part]}"
    return "same", ""


def iter_surprises(node, results):
    """Run the statements of PostgreSQL's results on a node, and yield each outcome that is not the expected one."""
    for expected, found in zip(results, run_statements(node, [one["sql"] for one in results]), strict=True):
        kind, description = compare(expected, found)
        if kind != ("rejected" if expected["sql"].endswith("-- rejected") else "same"):
            yield kind, expected["sql"], description


def list_statements(name):
    if name == GENERATED:
        return generate(seed=0, count=80)
    return [one for one in (FOLDER / f"{name}.sql").read_text().splitlines() if one and not one.startswith("--")]


def read_recording(name):
    return [*map(json.loads, (FOLDER / f"{name}.jsonl").read_text().splitlines())]


def write_recording(name, results):
    (FOLDER / f"{name}.jsonl").write_text("".join(f"{json.dumps(one, separators=(',', ':'))}\n" for one in results))
