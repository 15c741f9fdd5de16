"""Release 0.1.1 stores a member's list of pauses (protocol §27.8), and shows nothing of it."""

import sqlite3
from contextlib import closing

import pytest

from compat.builds import RELEASE_0_1_1, TIMEOUT_S, Device
from meshnode.home.directory import Home

pytestmark = [pytest.mark.full("releases"), pytest.mark.needs("git", "tar")]


def test_a_release_takes_pauses_by_connection_and_by_bundle(build_of, tmp_path):
    host, guest = Device(tmp_path / "host"), Device(tmp_path / "guest", build_of(RELEASE_0_1_1))

    def stored_pauses():
        with closing(sqlite3.connect(Home(tmp_path / "guest").database_path)) as database:
            assert database.execute("SELECT name FROM meshnode_tables").fetchall() == [("notes",)]
            return database.execute("SELECT record FROM meshnode_schema_records WHERE name = 'pauses'").fetchall()

    host.run("init", "--name", "host")
    host.run("table", "add", "notes", "--key", "id:TEXT", "--column", "body:TEXT")
    host.run("put", "notes", "id=1", "body=Milk")
    with host.running() as address:
        guest.run("join", host.json("invite")["invite"], "--yes", "--name", "guest")
        with guest.running(address):
            guest.run("wait", "--all", "--timeout", TIMEOUT_S // 2)
    (by_connection,) = stored_pauses()
    host.run("put", "notes", "id=1", "body=Bread")
    host.run("export-events", tmp_path / "bundle")
    guest.run("import-events", tmp_path / "bundle")
    (by_bundle,) = stored_pauses()
    assert by_bundle != by_connection
    assert guest.json("notices") == []
    guest.run("check")
