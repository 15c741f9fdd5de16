"""A synced pair of homes with unsent writes, and ways to damage a database."""

import asyncio
import sqlite3
from contextlib import closing

from meshnode import Node, open_database
from meshnode.store.sqlite.database import skip_write_guards
from support.nodes import TABLE, free_port, loopback, note, pair_of_homes, until

PAGE = 4096


async def make_pair(folder):
    """Home `a` gets 60 synced rows, 60 unsent ones, a private row and a forgotten row."""
    ports = free_port(), free_port()
    home_a, home_b = await pair_of_homes(folder, ports)
    async with Node(home_a, config=loopback(port=ports[0])) as a:
        async with Node(home_b, config=loopback(ports[0], port=ports[1])) as b:
            await a.import_rows(TABLE, [note(n) for n in range(30)])
            await b.import_rows(TABLE, [note(n) for n in range(30, 61)])
            await _equal(a, b)
        await a.forget(TABLE, note(60).key)
        await a.add_table("diary", {"id": "TEXT"}, {"text": "TEXT"}, table_class="private")
        await a.put("diary", {"id": "d"}, {"text": "secret"})
        await a.import_rows(TABLE, [note(n, "x" * (9000 if n % 30 == 0 else 90)) for n in range(100, 160)])


async def _equal(a, b):
    async def equal():
        return notes(a.home.path) == notes(b.home.path) and (await a.status()).events == (await b.status()).events

    await until(a, equal)


def sync(home_a, home_b, expected):
    """Run both nodes until they have the expected notes and `a` checks clean; `b` also has the forgotten row."""

    async def run():
        port = free_port()
        async with Node(home_b, config=loopback(port=port)), Node(home_a, config=loopback(port)) as a:

            async def done():
                level = notes(home_a) == expected and notes(home_b) == {**expected, "n000060": "title 60"}
                return level and not (await a.check()).count

            await until(a, done, 30)

    asyncio.run(run())


def query(home, sql):
    with closing(open_database(home, read_only=True)) as connection:
        return connection.execute(sql).fetchall()


def notes(home):
    return dict(query(home, "SELECT id, title FROM notes"))


def unguarded(path):
    """Open a connection that can write replicated tables, as any could before they had guards."""
    connection = sqlite3.connect(path, isolation_level=None, timeout=10)
    connection.set_authorizer(skip_write_guards)
    return closing(connection)


def execute(path, script):
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript(script)


def pages_of(path, name, kind):
    with closing(sqlite3.connect(path)) as connection:
        found = connection.execute("SELECT pageno FROM dbstat WHERE name = ? AND pagetype = ?", (name, kind))
        return [no for (no,) in found]


def overwrite(path, page, data=bytes(PAGE)):
    with path.open("r+b") as file:
        file.seek((page - 1) * len(data))
        file.write(data)
