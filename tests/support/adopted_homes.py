"""Stopped homes with adopted files, operated through the command line."""

import asyncio
import sqlite3
from contextlib import closing

from meshnode import Node, join
from support.damage import execute
from support.nodes import free_port, loopback, until
from support.verbs import done

SCHEMA = """
CREATE TABLE items (id INTEGER PRIMARY KEY, label TEXT, done INTEGER DEFAULT 0);
CREATE TABLE drafts (text TEXT);
"""


def select(path, sql):
    with closing(sqlite3.connect(path)) as connection:
        return connection.execute(sql).fetchall()


def labels(path):
    return sorted(label for (label,) in select(path, "SELECT label FROM items"))


def adopted_home(folder):
    """Return a home and its adopted file, which has a synced item and a draft in a local table."""
    home, app = folder / "home", folder / "app" / "app.db"
    app.parent.mkdir()
    execute(app, f"{SCHEMA} INSERT INTO items (label) VALUES ('first'); INSERT INTO drafts VALUES ('local')")
    done(home, "init")
    done(home, "adopt", str(app), "--rows", "--local", "drafts")
    return home, app


def add_peer(home):
    """Return a second home and its adopted file, synced with the first."""
    peer, app = home.with_name("peer"), home.with_name("peer.db")

    async def pair():
        async with Node(home, config=loopback()) as node:
            await join(peer, (await node.invite()).invite, name="peer")

    asyncio.run(pair())
    execute(app, SCHEMA)
    done(peer, "adopt", str(app), "--rows", "--local", "drafts")
    sync(home, peer)
    return peer, app


def sync(home, peer):
    """Run both nodes until their stores and files are current."""

    async def run():
        port = free_port()
        async with Node(peer, config=loopback(port=port)) as b, Node(home, config=loopback(port)) as a:

            async def level():
                complete = [(await node.wait(timeout_s=0.2)).complete for node in (a, b, a)]
                return all(complete) and await a.digest() == await b.digest()

            await until(a, level)

    asyncio.run(run())


def sign(home):
    """Open the home for writing, which captures and signs the writes to its files."""
    done(home, "table", "class", "items", "shared")


def conflicts(home):
    return done(home, "conflicts", "--output", "json").json
