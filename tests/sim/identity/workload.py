"""The application: random transactions on few rows, so that many of them collide with another device's."""

import sqlite3
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count
from string import ascii_lowercase
from typing import Any, Final

from sim.apps.schema import columns_of
from sim.chance import Chance
from sim.identity.cells import Cell, File, Parent, Place, place_of
from sim.identity.log import Intent
from sim.identity.schema import FORMER_NAMES, KEYS, NUMBERED, PARENTS

FIRST_TAG: Final = 200_000  # small, so that it identifies nothing to the node, but unlike any id
TAGS_PER_STEP: Final = 1000  # so a tag or a text tells the step that made it
SHARED_TITLES: Final = ("Milk", "Bread", "Call the dentist")
WINDOWS: Final = 8  # that a user leaves open
CODES: Final = ("x", "y", "z", "w")
NAMES: Final = ("home", "work", "red", "blue")

ALWAYS: Final = {"insert": 30, "update": 45, "delete": 10}
"""The statements of every run, with their weights. Each is a method of `Transaction`."""

FEATURES: Final = {
    "equal_rows": {"insert_equal_row": 8},
    "stale_ids": {"use_window": 12},
    "reused_ids": {"reuse_id": 12},
    "rewriting": {"rewrite": 10, "rewrite_table": 2},
    "replacing": {"replace": 8},
    "key_changes": {"change_key": 6},
}


@dataclass
class Memory:
    """What the users of one run remember."""

    tags: dict[object, int] = field(default_factory=dict)  # of the rows that several devices may insert
    windows: dict[str, list[tuple[Place, int]]] = field(default_factory=dict)  # by device: its rows' ids at insert
    numbers: dict[int, count[int]] = field(default_factory=dict)  # by step, so that shrinking leaves tags alone
    gone: set[int] = field(default_factory=set)  # deleted or moved by a user: their windows are wrong without sync too
    has_lines: bool = True
    reuses_ids: bool = True


class Transaction:
    """Runs statements on a device's file. Two with the same `chance` write the same cells, but not the same values."""

    def __init__(
        self, db: sqlite3.Connection, chance: Chance, memory: Memory, has: Callable[[str], bool], device: str, step: int
    ) -> None:
        self.intent = Intent()
        self.statements: list[str] = []
        self._db, self._chance, self._memory, self._has = db, chance, memory, has
        self._windows = memory.windows.get(device, [])[-WINDOWS:]
        self._numbers = memory.numbers.setdefault(step, count(FIRST_TAG + TAGS_PER_STEP * step))
        self._own_chance = chance.branch(f"{device} {next(self._numbers)}")

    def run_random(self) -> None:
        weights = ALWAYS | {name: n for each in FEATURES if self._has(each) for name, n in FEATURES[each].items()}
        names = [name for name, weight in weights.items() for _ in range(weight)]
        # A line that is left behind would join whichever list takes its id, and its tag would not match its key.
        has_lines = self._memory.has_lines and not self._has("dangling")
        tables = ["lists", "items", "items", "labels", *["lines"] * has_lines]
        for _ in range(self._chance.pick((1, 1, 2, 3))):
            name, table = self._chance.pick(names), self._chance.pick(tables)
            if self._own_chance.hit(0.3):  # in a race, the other device does something else to the table
                name = self._own_chance.pick(names)
            if name == "use_window" and self.statements:
                continue
            self._attempt(getattr(self, name if self._rows(table) else "insert"), table)
            if name == "use_window":  # its user has not looked at the file, unlike that of a further statement
                break

    def _attempt(self, statements: Callable[[str], None], table: str) -> None:
        """Run statements, or none of them if one breaks a constraint."""
        done = len(self.statements)
        self._db.execute("SAVEPOINT attempt")
        with suppress(sqlite3.IntegrityError):
            statements(table)
            return
        self._db.execute("ROLLBACK TO attempt")
        del self.statements[done:]

    # --- Statements

    def insert(self, table: str) -> None:
        if row := self._new_row(table):
            self._insert(table, row)

    def update(self, table: str) -> None:
        self._update(table, self._some_row(table))

    def delete(self, table: str) -> None:
        self._delete(table, self._some_row(table))

    def insert_equal_row(self, table: str) -> None:
        """Insert a row that other devices may insert too, such as a default list."""
        table, title = table if table in NUMBERED else "lists", self._chance.pick(SHARED_TITLES)
        tag = self._shared_tag(table, title)
        if tag not in File(self._db).copies:
            self._insert(table, {"id": self._new_id(table), "tag": tag, "title": title})

    def use_window(self, _table: str) -> None:
        """Update, delete or refer to a row by the id that it had when this device inserted it."""
        file = File(self._db)
        windows = [(at, tag) for at, tag in self._windows if at in file.by_place and tag not in self._memory.gone]
        stale = [(place, tag) for place, tag in windows if file.tag_at(place) != tag and tag in file.copies]
        if not windows:
            return
        place, tag = self._chance.pick(stale or windows)
        row, kind = file.by_place[place], self._chance.pick(("update", "delete", "child"))
        if stale:
            self.statements.append(f"/* id {row['id']} was that of row {tag} */")
        if kind == "child":
            column = "list" if place.table == "lists" else "after"
            child = self._new_row("items") | {column: row["id"]}
            self._insert("items", child)
            if stale:
                self.intent.meant.append(Cell(child["tag"], column, Parent(tag)))
            return
        (self._update if kind == "update" else self._delete)(place.table, row)
        if stale:
            self.intent.unseen.add(row["tag"])

    def reuse_id(self, table: str) -> None:
        """Delete the last row, and give its id to a new one, whose title is often alike."""
        table = table if table in NUMBERED else "items"
        for last in self._rows(table)[-1:]:
            self._delete(table, last)
            row = self._new_row(table) | {"id": last["id"]}
            if last["title"] and self._chance.hit(0.6):
                row["title"] = self._chance.pick((last["title"], f"{last['title']} 2"))
            self._insert(table, row)

    def rewrite(self, table: str) -> None:
        """Save a row by deleting and inserting it."""
        row = self._some_row(table)
        changes = self._change(table) if self._chance.hit(0.7) else {}
        self._delete(table, row)
        self._insert(table, row | changes)
        self.intent.rewritten.add(row["tag"])

    def rewrite_table(self, table: str) -> None:
        """Save a whole table by deleting its rows and inserting them again, one of them changed."""
        rows, edited, changes = self._rows(table), self._some_row(table), self._change(table)
        self._execute(f"DELETE FROM {table}")
        for row in rows:
            self._insert(table, row | changes if row == edited else row)
        self.intent.rewritten.update(row["tag"] for row in rows)

    def replace(self, table: str) -> None:
        row = self._some_row(table)
        changes = self._change(table)
        self._insert(table, row | changes, "REPLACE")
        self.intent.rewritten.add(row["tag"])

    def change_key(self, table: str) -> None:
        """Give a row a key that no other has had, and let its children follow."""
        table = "labels" if table == "lines" else table
        if not self._rows(table):
            return
        row, (column,) = self._some_row(table), KEYS[table]
        key = self._unique_text() if table == "labels" else -next(self._numbers)
        self._execute(f"UPDATE {table} SET {column} = ? WHERE {column} = ?", key, row[column])
        for child, parents in PARENTS.items():
            for reference in (name for name, parent in parents.items() if parent == table):
                self._execute(f"UPDATE {child} SET {reference} = ? WHERE {reference} = ?", key, row[column])
        self._memory.gone.add(row["tag"])

    # --- Choosing rows and values

    def _rows(self, table: str) -> list[dict[str, Any]]:
        return File(self._db).rows[table]

    def _some_row(self, table: str) -> dict[str, Any]:
        rows = self._rows(table)
        return self._chance.pick(self._chance.pick((rows, rows[:2], rows[-1:])))

    def _new_row(self, table: str) -> dict[str, Any]:
        """Return a row to insert, or nothing for a line without a list. Rows with one natural key are one row."""
        if table in NUMBERED:
            row = {"id": self._new_id(table), "tag": next(self._numbers)}
        elif table == "labels":
            name = self._chance.pick(NAMES)
            row = {"name": name, "tag": self._shared_tag(table, name)}
        elif self._rows("lists"):
            parent, no = self._some_row("lists"), self._chance.between(1, 2)
            row = {"list": parent["id"], "no": no, "tag": self._shared_tag(table, parent["tag"], no)}
        else:
            return {}
        columns = ["title", *self._chance.some(self._writable(table), 0.6)]
        return {column: self._value(table, column, is_new=True) for column in columns} | row

    def _new_id(self, table: str) -> int | None:
        if not self._has("counted_ids"):
            return None
        return max([0, *(row["id"] for row in self._rows(table))]) + 1

    def _shared_tag(self, *key: object) -> int:
        return self._memory.tags.setdefault(key, next(self._numbers))

    def _writable(self, table: str) -> list[str]:
        columns = (FORMER_NAMES.get(name, name) for name in columns_of(self._db, table))
        return [name for name in columns if name not in ("tag", *KEYS[table])]

    def _change(self, table: str) -> dict[str, Any]:
        column = self._chance.pick(self._writable(table))
        return {column: None if self._own_chance.hit(0.2) else self._value(table, column)}

    def _value(self, table: str, column: str, *, is_new: bool = False) -> Any:
        if parents := PARENTS[table].get(column):
            rows = self._rows(parents)
            return self._own_chance.pick(rows)[KEYS[parents][0]] if rows else None
        if column == "code" and self._chance.hit(0.5):
            return self._own_chance.pick(CODES)
        if column == "title" and is_new:
            return self._chance.pick((*SHARED_TITLES, *[f"Invoice 2031-{next(self._numbers)}"] * 3))
        return self._unique_text()

    def _unique_text(self) -> str:
        """Return a new text that resembles no other."""
        return "".join(self._own_chance.pick(ascii_lowercase) for _ in range(4)) + str(next(self._numbers))

    # --- SQL

    def _insert(self, table: str, row: dict[str, Any], command: str = "INSERT") -> None:
        values = {self._name(table, column): value for column, value in row.items() if value is not None}
        marks = ", ".join("?" * len(values))
        cursor = self._execute(f"{command} INTO {table} ({', '.join(values)}) VALUES ({marks})", *values.values())
        if table not in NUMBERED and self.intent.deleted.get(place_of(table, row)) == row["tag"]:
            self.intent.rewritten.add(row["tag"])
        if table in NUMBERED:
            self.intent.opened.append((Place(table, (cursor.lastrowid,)), row["tag"]))

    def _update(self, table: str, row: dict[str, Any]) -> None:
        ((column, value),) = self._change(table).items()
        key = place_of(table, row).key
        self._execute(f"UPDATE {table} SET {self._name(table, column)} = ? WHERE {_by_key(table)}", value, *key)

    def _delete(self, table: str, row: dict[str, Any]) -> None:
        self._execute(f"DELETE FROM {table} WHERE {_by_key(table)}", *place_of(table, row).key)
        self.intent.deleted[place_of(table, row)] = row["tag"]

    def _name(self, table: str, column: str) -> str:
        """Return the name that a column has in this file's version."""
        return next(name for name in columns_of(self._db, table) if FORMER_NAMES.get(name, name) == column)

    def _execute(self, sql: str, *values: Any) -> sqlite3.Cursor:
        self.statements.append(sql.replace("?", "{}").format(*("NULL" if x is None else repr(x) for x in values)))
        return self._db.execute(sql, values)


def _by_key(table: str) -> str:
    return " AND ".join(f"{column} = ?" for column in KEYS[table])
