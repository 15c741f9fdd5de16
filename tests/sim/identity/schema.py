"""The application's tables and migrations. Each seed varies their keys and constraints."""

import sqlite3
from dataclasses import dataclass
from typing import Final

from sim.apps.schema import columns_of, version_of
from sim.chance import Chance

KEYS: Final = {"lists": ("id",), "items": ("id",), "labels": ("name",), "lines": ("list", "no")}
NUMBERED: Final = ("lists", "items")
PARENTS: Final = {
    "lists": {},
    "items": {"list": "lists", "label": "labels", "after": "items"},
    "labels": {},
    "lines": {"list": "lists"},
}
FORMER_NAMES: Final = {"remark": "note"}

ON_DELETE: Final = ("ON DELETE CASCADE", "ON DELETE SET NULL", "")
MIGRATIONS: Final = ("add", "rename", "rebuild")


@dataclass(frozen=True, kw_only=True)
class Schema:
    tables: tuple[str, ...] = tuple(KEYS)
    autoincrement: bool = False
    unique: tuple[str, ...] = ()  # the tables whose `code` is UNIQUE
    on_delete: tuple[str, str, str] = ("", "", "")  # of the references of `items`
    migrations: tuple[tuple[str, str], ...] = ()  # each is one of MIGRATIONS, and a table

    @property
    def sql(self) -> str:
        number = "id INTEGER PRIMARY KEY" + " AUTOINCREMENT" * self.autoincrement
        references = zip(PARENTS["items"].items(), self.on_delete, strict=True)
        keys = {
            "lists": [number],
            "labels": ["name TEXT NOT NULL PRIMARY KEY"],
            "items": [number, *(f"{name} REFERENCES {parent} {action}" for (name, parent), action in references)],
            "lines": ["list NOT NULL REFERENCES lists ON DELETE CASCADE, no NOT NULL, PRIMARY KEY (list, no)"],
        }
        statements = []
        for table, parts in keys.items():
            code = "code UNIQUE" if table in self.unique else "code"
            statements.append(f"CREATE TABLE {table} (tag NOT NULL, title, note, extra, {code}, {', '.join(parts)})")
        return ";\n".join(statements)

    def migration(self, db: sqlite3.Connection) -> str:
        """Return the script that takes a file to its next version. None of them changes a value."""
        version = version_of(db)
        kind, table = self.migrations[version]
        (create,) = db.execute("SELECT sql FROM sqlite_master WHERE name = ?", (table,)).fetchone()
        columns = ", ".join(columns_of(db, table))
        script = {
            "add": f"ALTER TABLE {table} ADD due",
            "rename": f"ALTER TABLE {table} RENAME note TO remark",
            "rebuild": f"{create.replace(table, 'new', 1)}; INSERT INTO new ({columns}) SELECT {columns} FROM {table};"
            f" DROP TABLE {table}; ALTER TABLE new RENAME TO {table}",
        }[kind]
        return f"BEGIN IMMEDIATE; {script}; PRAGMA user_version = {version + 1}; COMMIT"


def random_schema(chance: Chance, *, with_migrations: bool) -> Schema:
    migrations = tuple((kind, chance.pick(list(KEYS))) for kind in chance.shuffled(MIGRATIONS))
    return Schema(
        autoincrement=chance.hit(0.4),
        unique=tuple(chance.some(list(KEYS), 0.3)),
        on_delete=(chance.pick(ON_DELETE), chance.pick(ON_DELETE), chance.pick(ON_DELETE)),
        migrations=migrations if with_migrations else (),
    )
