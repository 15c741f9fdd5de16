"""What `conflicts` and `release` print for an adopted file."""

import re
import sqlite3
from contextlib import closing

import pytest
from support.command import meshnode
from support.nodes import loopback

from meshnode import Node

pytestmark = pytest.mark.slow


async def test_the_suggested_command_shows_a_hidden_row_and_release_names_the_tables(tmp_path):
    home, path = tmp_path / "n", tmp_path / "app.db"
    with closing(sqlite3.connect(path)) as db:
        db.executescript("""
            CREATE TABLE users (id TEXT PRIMARY KEY, name TEXT UNIQUE, email TEXT);
            INSERT INTO users VALUES ('first', 'sam', 'sam@desk');
        """)
    async with Node(home, config=loopback(name="desk")) as node:
        await node.adopt_file(path)
        await node.put("users", {"id": "second"}, {"name": "sam", "email": "sam@lap"})
        await node.wait_synced()

    listed = (await meshnode("conflicts", home=home)).out
    assert '{"email":"sam@lap"}' in listed
    assert '{"email":"sam@desk"}' in listed
    (command,) = re.findall(r"same unique value\. To show it: `meshnode (.*)`", listed)
    assert (await meshnode(*command.split(), home=home)).code == 0

    released = await meshnode("release", home=home)
    assert released.out == f"Released {path}. Its rows are kept, and these tables no longer sync: users\n"
    with closing(sqlite3.connect(path)) as db:
        assert db.execute("SELECT email FROM users").fetchall() == [("sam@lap",)]
