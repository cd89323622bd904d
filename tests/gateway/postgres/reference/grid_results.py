"""Turns the cells of `grid.py` into statements with PostgreSQL's results, and finds the cells that differ on a node.

The operands are the columns of the table `operands`. A row on which PostgreSQL fails would fail a whole statement, so
such rows are found first, and each gets a statement that must fail. Cells that omit the same rows share a statement.
"""

import re
import zlib
from collections import defaultdict
from itertools import product

from .generator import ZONES
from .grid import Shape, list_cells
from .operands import NAMES, TYPES, VALUE_COUNT, get_text, name_column
from .results import compare, run_statements

GRID = "grid"
"""The name of the recording, which has the first round."""
ROUND_COUNT = 64
_ROW_IDS = range(VALUE_COUNT**2)
_COLUMNS = {name_column(kind, name): (kind, name) for kind, name in product(TYPES, NAMES)}
_OPERAND = re.compile(rf"'[^']*'|\b([{NAMES}])\b")
_FIND_FAILURES = """
    CREATE FUNCTION pg_temp.find_failures(statement text, keys int) RETURNS SETOF int AS $$ BEGIN
        FOR candidate IN 0..keys - 1 LOOP BEGIN
            EXECUTE replace(statement, '<key>', candidate::text);
        EXCEPTION WHEN data_exception OR program_limit_exceeded THEN
            RETURN NEXT candidate;
        END; END LOOP;
    END $$ LANGUAGE plpgsql"""


def list_round(number):
    """Return cells from all sections. A new cell does not move the others to other rounds."""
    return [cell for cell in list_cells() if _hash(cell) % ROUND_COUNT == number]


def create_topic(node):
    schema = {column: TYPES[kind].attribute or "string" for column, (kind, _) in _COLUMNS.items()}
    converters = {"long": int, "boolean": lambda text: text == "true", "string": str}
    records = []
    for row_id in _ROW_IDS:
        texts = {column: get_text(kind, name, row_id) for column, (kind, name) in _COLUMNS.items()}
        values = {column: converters[schema[column]](text) for column, text in texts.items() if text is not None}
        records.append({"value": {"id": row_id, "grp": row_id // VALUE_COUNT, **values}})
    schema |= {"id": "long", "grp": "long"}
    node.post_json("/api/v1/topics", {"name": "operands", "partitions": 1, "schema": schema})
    node.post_json("/api/v1/topics/operands/records", {"records": records})


def create_table(postgresql):
    columns = [
        f"{column} {TYPES[kind].sql if TYPES[kind].attribute else 'text'}" for column, (kind, _) in _COLUMNS.items()
    ]
    postgresql.execute(f"CREATE TEMPORARY TABLE operands (id bigint, grp bigint, {', '.join(columns)})")
    with postgresql.cursor().copy("COPY operands FROM STDIN") as copy:
        for row_id in _ROW_IDS:
            texts = [get_text(kind, name, row_id) for kind, name in _COLUMNS.values()]
            copy.write_row([row_id, row_id // VALUE_COUNT, *texts])
    postgresql.execute(_FIND_FAILURES)


def record_cells(postgresql, cells):
    """Return the statements that compare some cells, with PostgreSQL's results and with the cells of their columns."""
    statements = []
    for zone in ZONES:
        setting = f"SET TIME ZONE '{zone}'"
        postgresql.execute(setting)
        statements.append((setting, []))
        statements += _plan_statements(postgresql, [cell for cell in cells if zone == ZONES[0] or _has_zone(cell)])
    results = run_statements(postgresql, [text for text, _ in statements])
    return [result | {"cells": [*map(str, own)]} for result, (_, own) in zip(results, statements, strict=True)]


def iter_differences(node, results):
    """Yield the kind and the description of each difference from PostgreSQL, with its cells and its statement."""
    for expected, found in zip(results, run_statements(node, [one["sql"] for one in results]), strict=True):
        if "error" in expected or "error" in found or len(expected["rows"]) != len(found["rows"]):
            comparisons = [(expected["cells"], expected, found)]
        else:
            columns = enumerate(expected["cells"], 1)
            comparisons = [([cell], _select(expected, at), _select(found, at)) for at, cell in columns]
        for cells, right, actual in comparisons:
            kind, description = compare(right, actual)
            if kind != "same":
                yield kind, cells, description, expected["sql"]


def _plan_statements(postgresql, cells):
    batches, failing, constants = defaultdict(list), [], []
    for cell in cells:
        excepted = _find_excepted_keys(postgresql, cell)
        failures = [key for key in _find_failing_keys(postgresql, cell) if key not in excepted]
        omitted = tuple(sorted({*excepted, *failures}))
        assert len(omitted) < _count_keys(cell) - 1, f"{cell} has almost no results"
        # Two functions that return rows would multiply each other's.
        batches[cell.shape, omitted, cell if cell.shape is Shape.SET else None].append(cell)
        failing += [(_spell_statement([cell], f"= {key}"), [cell]) for key in failures]
        if cell.shape is Shape.ROW:
            row_ids = [row_id for row_id in _ROW_IDS if row_id not in omitted]
            constants.append((_spell_with_constants(cell, row_ids[_hash(cell) // ROUND_COUNT % len(row_ids)]), cell))
    statements = []
    for (_, omitted, _), batch in batches.items():
        statements.append((_spell_statement(batch, f"NOT IN ({', '.join(map(str, (-1, *omitted)))})"), batch))
    if constants:
        items = [f"{expression} AS c{at}" for at, (expression, _) in enumerate(constants)]
        statements.append((f"SELECT 0 AS key, {', '.join(items)}", [cell for _, cell in constants]))
    return [*statements, *failing]


def _find_failing_keys(postgresql, cell):
    arguments = [_spell_statement([cell], "= <key>"), _count_keys(cell)]
    return [key for (key,) in postgresql.execute("SELECT pg_temp.find_failures(%s, %s::int)", arguments)]


def _find_excepted_keys(postgresql, cell):
    if cell.difference is None:
        return set()
    condition = _spell_with_columns(cell._replace(expression=cell.difference.condition))
    return {
        key for (key,) in postgresql.execute(f"SELECT key FROM ({_spell_source([cell], '>= 0')}) o WHERE {condition}")
    }


def _spell_source(cells, key_test):
    """Select the operands. The groups of aggregates and windows grow from one null to all values of a type."""
    columns = sorted({name_column(kind, name) for cell in cells for kind, name in zip(cell.kinds, NAMES, strict=False)})
    items = [f"{_convert_column(column)} AS {column}" for column in columns]
    if _is_grouped(cells[0]):
        condition = f"id % {VALUE_COUNT} <= grp AND grp {key_test}"
        return f"SELECT grp AS key, id, {', '.join(items)} FROM operands WHERE {condition}"
    return f"SELECT id AS key, {', '.join(items)} FROM operands WHERE id {key_test}"


def _convert_column(column):
    kind = TYPES[_COLUMNS[column][0]]
    if kind.sql.endswith("[]"):  # A node reads PostgreSQL's text of an array only from a constant.
        choices = [f"WHEN '{text}' THEN '{text}'::{kind.sql}" for text in kind.texts]
        return f"CASE {column} {' '.join(choices)} END"
    return column if kind.attribute else f"{column}::{kind.sql}"


def _spell_statement(cells, key_test):
    items = [f"{_spell_with_columns(cell)} AS c{at}" for at, cell in enumerate(cells)]
    ending = {
        Shape.ROW: "ORDER BY key",
        Shape.SET: "ORDER BY key, c0",
        Shape.AGGREGATE: "GROUP BY key ORDER BY key",
        Shape.WINDOW: "WINDOW w AS (PARTITION BY key ORDER BY id) ORDER BY id",
    }[cells[0].shape]
    return f"SELECT key, {', '.join(items)} FROM ({_spell_source(cells, key_test)}) o {ending}"


def _spell_with_columns(cell):
    return _fill(cell, name_column)


def _spell_with_constants(cell, row_id):
    def spell_constant(kind, name):
        text = get_text(kind, name, row_id)
        literal = "NULL" if text is None else "'" + text.replace("'", "''") + "'"
        return f"({literal}::{TYPES[kind].sql})"

    return _fill(cell, spell_constant)


def _fill(cell, spell_operand):
    kinds = dict(zip(NAMES, cell.kinds, strict=False))
    return _OPERAND.sub(
        lambda found: spell_operand(kinds[found[1]], found[1]) if found[1] else found[0], cell.expression
    )


def _select(result, at):
    rows = [[row[0], row[at]] for row in result["rows"]]
    return {"names": [], "types": [result["types"][0], result["types"][at]], "rows": rows}


def _has_zone(cell):
    return "timestamptz" in str(cell) or re.search("to_timestamp|to_char.* of date|date_trunc.* of date", str(cell))


def _is_grouped(cell):
    return cell.shape in {Shape.AGGREGATE, Shape.WINDOW}


def _count_keys(cell):
    return VALUE_COUNT if _is_grouped(cell) else len(_ROW_IDS)


def _hash(cell):
    return zlib.crc32(str(cell).encode())
