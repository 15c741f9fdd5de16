"""The workload for `node.database`: a small table of parents, and tables whose rows refer to it."""

import sqlite3
from random import Random
from typing import Final

TABLES: Final = 10
PARENTS: Final = 50
UPDATE: Final = "UPDATE t0 SET title = ? WHERE code = ?"
LIVE_GAP_S: Final = 0.3  # between live changes, so that each one finds both devices idle


def schema(tables: int = TABLES) -> str:
    columns = "id INTEGER PRIMARY KEY, parent INTEGER REFERENCES tiny, code TEXT UNIQUE, title TEXT"
    children = "".join(f"CREATE TABLE t{number} ({columns});" for number in range(tables - 1))
    return f"CREATE TABLE tiny (id INTEGER PRIMARY KEY, name TEXT UNIQUE);{children}"


def children(rows: int) -> dict[str, list[tuple[int, str, str]]]:
    """Return the parent, code and title of each row, by table. The first table has half of the rows."""
    random = Random(7)  # noqa: S311  # no secret
    others = rows // 2 // (TABLES - 2)
    counts = [rows - others * (TABLES - 2), *[others] * (TABLES - 2)]
    return {
        f"t{number}": [(at % PARENTS + 1, str(at), random.randbytes(24).hex()) for at in range(count)]
        for number, count in enumerate(counts)
    }


def fill(connection: sqlite3.Connection, rows: dict[str, list[tuple[int, str, str]]]) -> None:
    """Insert the parents and these `children` in one transaction."""
    with connection:
        connection.executemany("INSERT INTO tiny (name) VALUES (?)", ([str(number)] for number in range(PARENTS)))
        for table, values in rows.items():
            connection.executemany(f"INSERT INTO {table} (parent, code, title) VALUES (?, ?, ?)", values)  # noqa: S608
