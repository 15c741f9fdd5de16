"""One SQLite file without a node, which gets the same SQL as the devices when they take turns."""

import sqlite3
from collections.abc import Iterable
from typing import Any

from sim.apps.schema import Schema


class PlainFile:
    def __init__(self, schema: Schema, *, foreign_keys: bool) -> None:
        self.db = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
        self.db.executescript(schema.sql)
        self._schema, self._foreign_keys = schema, foreign_keys

    def repeat(self, statements: Iterable[tuple[str, tuple[Any, ...], int | None]]) -> None:
        """Run a transaction. Each statement comes with the id that the device's file chose, if it was left open."""
        self.db.execute(f"PRAGMA foreign_keys = {self._foreign_keys}")
        self.db.execute("BEGIN")
        for sql, values, automatic_id in statements:
            is_automatic = " (id, " in sql and values[:1] == (None,)
            self.db.execute(sql, (automatic_id, *values[1:]) if is_automatic else values)
        self.db.execute("COMMIT")

    def migrate(self) -> bool:
        """Run the next migration. Return False if the file has had them all."""
        self.db.execute("PRAGMA foreign_keys = OFF")
        self.db.executescript(script := self._schema.migration(self.db))
        return bool(script)
