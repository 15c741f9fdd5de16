"""Sync an existing application's database without changing the application.

The desk's database has rows, and the laptop's has the same table but is empty. After both are adopted, one is written
with the sqlite3 shell and the other with Python.
"""

import asyncio
import shutil
import sqlite3
import subprocess
import tempfile
from contextlib import closing
from pathlib import Path

from meshnode import Node

TABLE = "CREATE TABLE tasks (id INTEGER PRIMARY KEY, title TEXT UNIQUE, done INTEGER NOT NULL DEFAULT 0)"


def by_python(database: Path, *statements: str) -> list[tuple[object, ...]]:
    """Run SQL as an application would, and return the rows of the last statement."""
    with closing(sqlite3.connect(database)) as connection, connection:
        for statement in statements:
            rows = connection.execute(statement).fetchall()
        return rows


def by_shell(database: Path, sql: str) -> None:
    """Run SQL with the sqlite3 shell, or with Python if the shell is not installed."""
    tool = shutil.which("sqlite3")
    if tool:
        subprocess.run([tool, "-cmd", ".timeout 5000", database, sql], check=True)
    else:
        by_python(database, sql)


async def main(folder: Path) -> None:
    desk, lap = folder / "desk.db", folder / "lap.db"
    for database in (desk, lap):
        database.touch(0o600)
    by_python(desk, TABLE, "INSERT INTO tasks (title) VALUES ('Milk'), ('Bread')")
    by_python(lap, TABLE)

    async with Node.open(folder / "desk", name="desk", listen="127.0.0.1", mdns_enabled=False) as at_desk:
        await at_desk.adopt_file(desk, whole=False)
        invite = (await at_desk.invite()).invite
        async with Node.open(
            folder / "lap", name="lap", invite=invite, listen="127.0.0.1", mdns_enabled=False
        ) as at_lap:
            await at_lap.adopt_file(lap, whole=False)
            await at_lap.wait_synced()

            by_shell(lap, "UPDATE tasks SET done = 1 WHERE title = 'Milk'")
            by_python(desk, "DELETE FROM tasks WHERE title = 'Bread'")
            for node in (at_desk, at_lap, at_desk):  # each call also brings that node's own file up to date
                await node.wait_synced()
            print("on the desk:", by_python(desk, "SELECT * FROM tasks"))
            print("on the laptop:", by_python(lap, "SELECT * FROM tasks"))

        await at_desk.release_file(desk)  # an ordinary database again
    print("left on the desk:", by_python(desk, "SELECT name FROM sqlite_master WHERE name NOT LIKE 'sqlite%'"))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as name:
        asyncio.run(main(Path(name)))
