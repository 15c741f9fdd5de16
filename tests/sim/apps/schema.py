"""A random application schema, and its migrations."""

import sqlite3
from dataclasses import dataclass
from typing import Any, Final

from sim.apps.profiles import LOCAL, LOCAL_ID, Profile, random_profile
from sim.chance import Chance

KEYS: Final = {
    "rowid": "id INTEGER PRIMARY KEY",
    "autoincrement": "id INTEGER PRIMARY KEY AUTOINCREMENT",
    "text": "id TEXT NOT NULL PRIMARY KEY",
    "nocase": "id TEXT NOT NULL PRIMARY KEY COLLATE NOCASE",
}
UNIQUES: Final = ("(u)", "(u COLLATE NOCASE)", "(u, w)", "(u) WHERE w < 3", "(lower(u))", "(r0, u)", "(w)")
ON_DELETE: Final = ("ON DELETE CASCADE", "ON DELETE SET NULL", "", "DEFERRABLE INITIALLY DEFERRED")
MIGRATIONS: Final = ("add", "convert", "rebuild", "derive", "rename")

TEXTS: Final = ("a", "title", "b", "extra")  # `a` is renamed to `title`, and `extra` is added
COLUMNS: Final = {name: name for name in ("tag", *TEXTS, "price", "lo", "hi", "u", "w", "r0", "r1", "x", "y")}
COLUMNS["title"] = "a"
"""The columns that users write, each with its first name."""

LEVEL: Final = 10**6  # `lo` and `hi` are compared by their millions
CONVERSION: Final = 10  # the last digit of `price` counts how often the migration `convert` was applied to it
DEFAULTS: Final = {"lo": 0, "hi": 10 * LEVEL, "extra": 3}


@dataclass(frozen=True, slots=True)
class Table:
    key: str  # one of KEYS
    parents: tuple[str, str]  # the tables that r0 and r1 refer to
    on_delete: tuple[str, ...] = ("", "")
    has_check: bool = False
    uniques: tuple[str, ...] = ()

    def create(self, name: str, profile: Profile) -> list[str]:
        references = enumerate(zip(self.parents, self.on_delete, strict=True))
        parts = [
            KEYS[self.key],
            f"tag, a, b, price INT, u TEXT, w, lo INT NOT NULL DEFAULT 0, hi INT NOT NULL DEFAULT {10 * LEVEL}",
            "span AS (hi - lo)",
            *(
                f"r{no} REFERENCES {parent} {action}"
                for no, (parent, action) in references
                if no == 0 or name not in profile.stated
            ),
            *["r1"] * (name in profile.stated),
            *[LOCAL] * (name in profile.with_local),
            *["CHECK (lo <= hi)"] * self.has_check,
        ]
        indexes = [f"CREATE UNIQUE INDEX {name}_u{no} ON {name} {unique}" for no, unique in enumerate(self.uniques)]
        return [f"CREATE TABLE {name} ({', '.join(parts)})", *indexes]


class Schema:
    """Tables t0, t1 and so on, and a junction table j. A trigger keeps a local count of the rows of t0."""

    def __init__(
        self,
        tables: list[Table],
        migrations: list[tuple[str, str]],
        junction_on_delete: str = "",
        profile: Profile | None = None,
    ) -> None:
        self.columns = dict(COLUMNS)
        self.profile = profile or Profile()
        junction_key = f"{LOCAL_ID} INTEGER PRIMARY KEY, UNIQUE" if self.profile.states_key else "PRIMARY KEY"
        named = {f"t{at}": table for at, table in enumerate(tables)}
        self.tables, self.synced = list(named), [*named, "j"]
        self.keys = {name: table.key for name, table in named.items()}
        self.parents = {name: dict(zip(("r0", "r1"), table.parents, strict=True)) for name, table in named.items()}
        self.parents["j"] = {"x": "t0", "y": "t1"}
        self.migrations = migrations  # each is one of MIGRATIONS, and a table
        self.sql = ";\n".join(
            [
                *(statement for name, table in named.items() for statement in table.create(name, self.profile)),
                f"CREATE TABLE j (x NOT NULL REFERENCES t0 {junction_on_delete},"
                f" y NOT NULL REFERENCES t1 ON DELETE CASCADE, tag, {junction_key} (x, y))",
                "CREATE TABLE total (n); INSERT INTO total VALUES (0)",
                "CREATE TRIGGER added AFTER INSERT ON t0 BEGIN UPDATE total SET n = n + 1; END",
                "CREATE TRIGGER removed AFTER DELETE ON t0 BEGIN UPDATE total SET n = n - 1; END",
            ]
        )

    def has_text_key(self, table: str) -> bool:
        return self.keys.get(table) in ("text", "nocase")

    def comparable(self, column: str, value: Any) -> Any:
        """Return the same for all forms that a written value may take, and None for a null or a default."""
        if value is None or value == DEFAULTS.get(column):
            return None
        return value - value % CONVERSION if column == "price" else value

    def is_converted(self, db: sqlite3.Connection, table: str) -> bool:
        """Return whether the file has had a migration that converts the table's prices."""
        return ("convert", table) in self.migrations[: version_of(db)]

    def migration(self, db: sqlite3.Connection) -> str:
        """Return the script that takes the file to its next version, or an empty string if it has the last."""
        version = version_of(db)
        if version == len(self.migrations):
            return ""
        kind, table = self.migrations[version]
        sql = "SELECT sql FROM sqlite_master WHERE tbl_name = ? AND sql NOT LIKE '%meshnode_notes%'"
        create, *others = (each for (each,) in db.execute(sql, (table,)))
        stored = ", ".join(columns_of(db, table))
        script = {
            "add": f"ALTER TABLE {table} ADD extra NOT NULL DEFAULT 3",
            "convert": f"UPDATE {table} SET price = price + 1",
            "rebuild": f"{create.replace(table, 'new__t', 1)}; INSERT INTO new__t ({stored}) SELECT {stored} FROM"
            f" {table}; DROP TABLE {table}; ALTER TABLE new__t RENAME TO {table}; {';'.join(others)}",
            "derive": f"ALTER TABLE {table} ADD label; UPDATE {table} SET label = 'of ' || tag",
            "rename": f"ALTER TABLE {table} RENAME a TO title",
        }[kind]
        return f"BEGIN IMMEDIATE; {script}; PRAGMA user_version = {version + 1}; COMMIT"


class TypedSchema(Schema):
    """One typed table, which lives in the node's own database. The application has no file."""

    def __init__(self) -> None:
        super().__init__([Table("text", ("t0", "t0"))], [])
        self.synced, self.parents, self.sql = ["t0"], {"t0": {}}, ""


def random_schema(chance: Chance, *, with_profile: bool = False) -> Schema:
    names = [f"t{at}" for at in range(chance.between(2, 3))]
    keys = [chance.pick(list(KEYS)) for _ in names]

    def parent(at: int) -> str:
        return chance.pick(names if chance.hit(0.2) else names[: at + 1])  # a later table can close a cycle

    parents = [(parent(at), parent(at)) for at in range(len(names))]
    migrations = [(kind, chance.pick(names)) for kind in chance.shuffled(MIGRATIONS)[:3]]
    tables = [
        Table(
            key,
            own_parents,
            on_delete=(chance.pick(ON_DELETE), chance.pick(ON_DELETE)),
            has_check=chance.hit(0.6),
            uniques=tuple(chance.shuffled(UNIQUES)[: chance.pick((0, 1, 1, 2, 2))]),
        )
        for key, own_parents in zip(keys, parents, strict=True)
    ]
    numbered = [name for name, key in zip(names, keys, strict=True) if "INTEGER" in KEYS[key]]
    second_parents = {name: each[1] for name, each in zip(names, parents, strict=True)}
    profile = random_profile(chance.branch("profile"), second_parents, numbered) if with_profile else None
    return Schema(tables, migrations, chance.pick(ON_DELETE[::2]), profile)


def version_of(db: sqlite3.Connection) -> int:
    return int(db.execute("PRAGMA user_version").fetchone()[0])


def columns_of(db: sqlite3.Connection, table: str) -> list[str]:
    """Return the stored columns of a table."""
    return [name for (name,) in db.execute("SELECT name FROM pragma_table_info(?)", (table,))]
