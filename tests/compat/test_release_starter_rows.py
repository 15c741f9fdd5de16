"""Starter rows exist once in a mesh in which release 0.3.0 has written some."""

import pytest
from support.own_database import sql

from compat.builds import FORMATS, python
from meshnode.testing import BlockingLocalMesh

pytestmark = [pytest.mark.full("releases"), pytest.mark.needs("git", "tar")]

INSTALL = (
    "BEGIN IMMEDIATE",
    "CREATE TABLE folder (id INTEGER PRIMARY KEY, name TEXT)",
    "INSERT INTO folder (name) VALUES ('Inbox'), ('Work'), ('Samples')",
    "PRAGMA user_version = 1",
)
EDITS = ("UPDATE folder SET name = 'Office' WHERE name = 'Work'", "DELETE FROM folder WHERE name = 'Samples'")
OLD_PROGRAM = """
import sys
from meshnode import BlockingNode
home, invite, peer, *scripts = sys.argv[1:]
options = {"listen": "127.0.0.1", "port": 0, "mdns_enabled": False}
with BlockingNode.open(home, name="lap", invite=invite, peers=[peer], **options) as node:
    db = node.database(node.home.path / "a.db")
    for script in scripts:
        db.connect().executescript(script)
        node.wait_synced()
"""


def run_release(build, home, desk, *scripts):
    python(build, "-c", OLD_PROGRAM, home, desk.invite().invite, f"127.0.0.1:{desk.status().port}", *scripts)


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_new_installation_yields_to_edits_in_the_release(build_of, tmp_path, is_compacted):
    with BlockingLocalMesh("desk") as mesh:
        (desk,) = mesh
        run_release(build_of(FORMATS[14]), tmp_path / "lap", desk, "; ".join([*INSTALL, "COMMIT"]), *EDITS)
        if is_compacted:
            desk.compact()
        db = desk.database(tmp_path / "a.db")
        with db.migration():
            sql(db, *INSTALL)
        assert [row["name"] for row in db.query("SELECT name FROM folder ORDER BY 1")] == ["Inbox", "Office"]
        assert not desk.conflicts()


def test_an_installation_of_the_release_does_not_bring_a_deleted_row_back(build_of, tmp_path):
    with BlockingLocalMesh("desk") as mesh:
        (desk,) = mesh
        db = desk.database(tmp_path / "a.db")
        sql(db, *INSTALL)
        sql(db, EDITS[1])
        # A table that comes with a later migration, so that the release does not ask about the existing rows.
        run_release(
            build_of(FORMATS[14]),
            tmp_path / "lap",
            desk,
            "CREATE TABLE other (id INTEGER PRIMARY KEY)",
            "; ".join([*INSTALL, "COMMIT"]),
        )
        assert [row["name"] for row in db.query("SELECT name FROM folder ORDER BY 1")] == ["Inbox", "Work"]
        assert not desk.conflicts()
