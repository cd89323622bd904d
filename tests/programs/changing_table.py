"""A table in PostgreSQL under random changes, with a model of what the last change event of each row lacks."""

from dataclasses import dataclass, field
from itertools import count

ROW_COUNT = 120
CLOCK_ID = 0
"""The row whose `step` is raised after all other changes. It also makes each change of the columns visible."""
_SERIES = "FROM generate_series(1, {}) AS n"
LARGE_VALUES = {
    "body": ("text", f"(SELECT string_agg(md5(n::text), '') {_SERIES})"),
    "image": ("bytea", f"(SELECT string_agg(sha256(n::text::bytea), '') {_SERIES})"),
    "document": ("jsonb", f"(SELECT jsonb_agg(md5(n::text)) {_SERIES})"),
    "tags": ("text[]", f"(SELECT array_agg(md5(n::text)) {_SERIES})"),
    "readings": ("integer[]", f"(SELECT array_agg(n * part) {_SERIES}, generate_series(1, 4) AS part)"),
    "links": ("uuid[]", f"(SELECT array_agg(md5(n::text)::uuid) {_SERIES})"),
}
"""The type of each column that may be TOASTed, and an expression for a value of a given size."""
_DEFAULTS = {"integer": "2", "numeric(8, 2)": "1.25", "text": "'none'"}


@dataclass(eq=False)
class Column:
    """`names` has the current name first."""

    names: list[str]
    kind: str
    has_default: bool = False
    is_required: bool = False

    @property
    def name(self):
        return self.names[0]

    def define(self):
        default = f" DEFAULT {_DEFAULTS[self.kind]}" if self.has_default else ""
        return f"{self.name} {self.kind}{default}{' NOT NULL' if self.is_required else ''}"


@dataclass
class Row:
    """`sent_names` are the columns of the row's last event. A row has at most one large value."""

    large_column: str | None
    sent_names: dict[Column, str] = field(default_factory=dict)
    has_placeholder: bool = False


class ChangingTable:
    def __init__(self, run, rng):
        self.run, self.rng = run, rng
        self.columns = [
            Column(["amount"], "numeric(8, 2)"),
            Column(["quantity"], "integer", has_default=True),
            Column(["status"], "text"),
            Column(["weight"], "integer"),
        ]
        self.dropped = []
        self.rows = {}
        self.step = 0
        self._ids = count(CLOCK_ID)
        self._names = (f"c{number}" for number in count())
        self._has_full_identity = False

        definitions = [f"{name} {kind}" for name, (kind, _) in LARGE_VALUES.items()]
        definitions += [column.define() for column in self.columns]
        run(f"CREATE TABLE orders (id integer PRIMARY KEY, step integer NOT NULL, {', '.join(definitions)})")
        # Without compression, a value of more than about 2 KB is always TOASTed.
        run(";".join(f"ALTER TABLE orders ALTER {name} SET STORAGE EXTERNAL" for name in LARGE_VALUES))
        run(";".join(self._insert(next(self._ids)) for _ in range(ROW_COUNT)))

    # Changes of rows

    def change_rows(self):
        deleted, recreated, moved, *updated = self.rng.sample(sorted(self.rows.keys() - {CLOCK_ID}), 12)
        statements = [self._update(row_id) for row_id in updated]
        statements += [self._delete(deleted), self._delete(recreated), self._insert(recreated), self._move(moved)]
        statements.append(self._insert(next(self._ids)))
        self._commit(statements)

    def delete_rows(self):
        self._commit([self._delete(row_id) for row_id in self.rng.sample(sorted(self.rows.keys() - {CLOCK_ID}), 5)])

    def resend_rows(self):
        for row in self.rows.values():
            self._note_update(row)
        self._commit(["UPDATE orders SET step = step"])

    def set_full_identity(self):
        self.run("ALTER TABLE orders REPLICA IDENTITY FULL")
        self._has_full_identity = True

    def _commit(self, statements):
        self.step += 1
        self._note_update(self.rows[CLOCK_ID])
        self.run(";".join([*statements, f"UPDATE orders SET step = {self.step} WHERE id = {CLOCK_ID}"]))

    def _insert(self, row_id):
        large_column = None if row_id == CLOCK_ID else self.rng.choice([*LARGE_VALUES, None])
        self.rows[row_id] = Row(large_column, self._list_names())
        values = {column.name: self._make_value(column) for column in self.columns}
        for name, (_, expression) in LARGE_VALUES.items():
            size = self.rng.randrange(200, 220) if name == large_column else self.rng.randrange(3)
            values[name] = expression.format(size)
        return f"INSERT INTO orders (id, step, {', '.join(values)}) VALUES ({row_id}, 0, {', '.join(values.values())})"

    def _update(self, row_id):
        self._note_update(self.rows[row_id])
        column = self.rng.choice(self.columns)
        return f"UPDATE orders SET {column.name} = {self._make_value(column)} WHERE id = {row_id}"

    def _move(self, row_id):
        new_id = next(self._ids)
        self.rows[new_id] = self.rows.pop(row_id)
        self._note_update(self.rows[new_id])
        return f"UPDATE orders SET id = {new_id} WHERE id = {row_id}"

    def _delete(self, row_id):
        del self.rows[row_id]
        return f"DELETE FROM orders WHERE id = {row_id}"

    def _make_value(self, column):
        if not column.is_required and self.rng.random() < 0.25:
            return "NULL"
        number = self.rng.randrange(-500, 5000)
        return {"integer": str(number), "numeric(8, 2)": str(number / 100), "text": f"'n{number}'"}[column.kind]

    def _note_update(self, row):
        row.sent_names = self._list_names()
        row.has_placeholder = row.large_column is not None and not self._has_full_identity

    def _list_names(self):
        return {column: column.name for column in self.columns}

    # Changes of columns

    def add_optional_column(self):
        self._add(Column([next(self._names)], self.rng.choice([*_DEFAULTS])))

    def add_column_with_default(self):
        self._add(Column([next(self._names)], self.rng.choice([*_DEFAULTS]), has_default=True))

    def add_required_column(self):
        self._add(Column([next(self._names)], self.rng.choice([*_DEFAULTS]), has_default=True, is_required=True))

    def rename_column(self):
        column = self.rng.choice(self.columns)
        column.names.insert(0, next(self._names))
        self.run(f"ALTER TABLE orders RENAME {column.names[1]} TO {column.name}")

    def drop_column(self):
        self.dropped.append(self.columns.pop(self.rng.randrange(len(self.columns))))
        self.run(f"ALTER TABLE orders DROP {self.dropped[-1].name}")

    def _add(self, column):
        self.columns.append(column)
        self.run(f"ALTER TABLE orders ADD {column.define()}")

    # The model

    def has_placeholders(self, name):
        return any(row.has_placeholder and row.large_column == name for row in self.rows.values())

    def has_former_names(self, column):
        return any(row.sent_names.get(column, column.name) != column.name for row in self.rows.values())

    def has_unsent_defaults(self, column):
        return column.has_default and any(column not in row.sent_names for row in self.rows.values())

    def may_seem_renamed(self, column):
        """Return whether an event lacks the column and has one that was dropped, which may look like a renaming."""
        earlier_rows = [row for row in self.rows.values() if column not in row.sent_names]
        return any(dropped in row.sent_names for row in earlier_rows for dropped in self.dropped)
