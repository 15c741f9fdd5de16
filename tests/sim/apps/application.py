"""The application: random transactions on few rows, so that most of them collide with another device's."""

import sqlite3
from collections.abc import Iterator
from typing import Any

from sim.apps.history import History
from sim.apps.profiles import LOCAL
from sim.apps.sandbox import PAYLOAD_BYTES
from sim.apps.schema import CONVERSION, DEFAULTS, LEVEL, TEXTS, Schema, columns_of
from sim.chance import Chance

Statement = tuple[str, tuple[Any, ...]]


class Transaction:
    """Chooses the statements of one transaction. `attachments` are stored already, and are used up first.

    Two devices with the same `chance` write the same cells, but each decides by its `name` which of them to clear.
    """

    def __init__(
        self,
        db: sqlite3.Connection,
        schema: Schema,
        history: History,
        chance: Chance,
        *,
        name: str,
        large: bool,
        attachments: list[str],
        awaits_merge: bool,
    ) -> None:
        self._db, self._schema, self._history, self._chance = db, schema, history, chance
        self._own_chance = chance.branch(name)
        self._large, self._attachments = large, attachments
        self._awaits_merge = awaits_merge

    def statements(self) -> Iterator[Statement]:
        """Yield statements. Each is chosen by what the file shows after the one before."""
        for _ in range(self._chance.pick((1, 1, 2, 3, 5))):
            yield self._statement(self._chance.pick(self._schema.tables))

    def _statement(self, table: str) -> Statement:
        chance, row = self._chance, self._some_id(table)
        kind = chance.between(0, 99 if row is not None else 29)
        if kind < 5:  # likely to equal a row on another device
            return f"INSERT INTO {table} (id, u) VALUES (?, ?)", (self._new_id(table), self._value(table, "u"))
        if kind < 30:
            command = "REPLACE" if table != "t0" and chance.hit(0.2) else "INSERT"  # REPLACE skips t0's trigger
            columns = ["tag", *chance.some(self._writable(table), 0.6)]
            values = (self._new_id(table), *(self._value(table, column) for column in columns))
            return f"{command} INTO {table} (id, {', '.join(columns)}) VALUES (?{', ?' * len(columns)})", values
        if kind < 38:
            return "INSERT INTO j (x, y, tag) VALUES (?, ?, ?)", (
                self._some_id("t0"),
                self._some_id("t1"),
                self._value("j", "tag"),
            )
        if kind < 84:
            column = chance.pick(self._writable(table))
            value = self._value(table, column)
            is_cleared = self._own_chance.hit(0.3) and column not in DEFAULTS
            return f"UPDATE {table} SET {column} = ? WHERE id = ?", (None if is_cleared else value, row)
        if kind < 87:
            return f"UPDATE {table} SET id = coalesce(?, id) WHERE id = ?", (self._new_id(table), row)
        if kind < 90:
            return "DELETE FROM j WHERE x = ?", (self._some_id("t0"),)
        return f"DELETE FROM {table} WHERE id = ?", (row,)

    def _writable(self, table: str) -> list[str]:
        return [name for name in columns_of(self._db, table) if name not in ("id", "tag", "label", LOCAL)]

    def _some_id(self, table: str) -> Any:
        ids = self._db.execute(f"SELECT id FROM {table} ORDER BY id").fetchall()
        if self._chance.hit(0.5):
            del ids[2:]  # the oldest rows are on every device
        return self._chance.pick(ids)[0] if ids else None

    def _new_id(self, table: str) -> Any:
        if self._schema.has_text_key(table):
            return self._chance.pick("abcdefgABC")
        return self._chance.between(1, 4) if self._chance.hit(0.3) else None

    def _value(self, table: str, column: str) -> Any:
        chance, number, issue = self._chance, self._history.next_number(), self._history.issue
        if column in ("u", "w") and self._awaits_merge:
            return None  # pairing joins two rows that share a UNIQUE value, and no conflict need tell the oracle
        if column == "u":
            return chance.pick(("x", "y", "z", "X", None))
        if column == "w":
            return chance.pick((1, 2, 3, 1.0, None))
        if column in ("r0", "r1"):
            return self._some_id(self._schema.parents[table][column]) if chance.hit(0.8) else None
        if column in ("lo", "hi"):
            return issue(chance.between(0, 9) * LEVEL + number * CONVERSION)
        if column == "price":
            return issue(number * CONVERSION + self._schema.is_converted(self._db, table))
        if column in TEXTS and self._attachments:
            return self._attachments.pop()
        if column in TEXTS and self._large and chance.hit(0.3):
            text = f"v{number}".ljust(PAYLOAD_BYTES + 1, ".")
            return issue(text if chance.hit(0.5) else text.encode())
        return issue(f"v{number}")
