"""A program's own file from release 0.3.0 shares nothing new until the program says so."""

import pytest
from support.own_database import sql, warned

from compat.builds import FORMATS, python
from meshnode import BlockingNode, SyncWarning
from meshnode.testing import BlockingLocalMesh

pytestmark = [pytest.mark.full("releases"), pytest.mark.needs("git", "tar")]

LOCAL = {"listen": "127.0.0.1", "port": 0, "mdns_enabled": False}
TABLES = (
    "CREATE TABLE tags (name TEXT PRIMARY KEY)",
    "CREATE TABLE links (parent REFERENCES tags, child REFERENCES tags)",
)
OLD_PROGRAM = f"""
import sys
from meshnode import BlockingNode
home, invite, peer, profile = sys.argv[1:]
with BlockingNode.open(home, name="lap", invite=invite, peers=[peer], **{LOCAL}) as node:
    db = node.database(node.home.path / "a.db", profile=profile)
    db.connect().executescript("BEGIN IMMEDIATE; {"; ".join(TABLES)}; COMMIT")
    next(rows for rows in db.live("SELECT * FROM tags") if rows)
    db.connect().executescript("INSERT INTO links VALUES ('b', 'a')")
    node.wait_synced()
"""


def test_a_link_table_that_was_local_syncs_after_opting_in(build_of, tmp_path):
    old, home = build_of(FORMATS[14]), tmp_path / "lap"
    (profile := tmp_path / "old.toml").write_text('name = "old"')
    with BlockingLocalMesh("desk") as mesh:
        (desk,) = mesh
        here, peer = desk.database(tmp_path / "a.db"), f"127.0.0.1:{desk.status().port}"
        sql(here, "BEGIN IMMEDIATE", *TABLES)
        sql(here, "INSERT INTO tags VALUES ('a'), ('b')", "INSERT INTO links VALUES ('a', 'b')")
        python(old, "-c", OLD_PROGRAM, home, desk.invite().invite, peer, profile)
        desk.database(here.path, profile="none")

        with BlockingNode.open(home, peers=[peer], **LOCAL) as lap:
            with pytest.warns(SyncWarning, match="`synced`"):
                there = lap.database(home / "a.db", profile=profile)
            lap.wait_synced()
            assert lap.adopted_files()[0].profile == ""  # the one that it had passed before is not applied again
            assert (warned(lap), sql(here, "SELECT * FROM links")) == ([("was-local", "links")], [("a", "b")])

            lap.database(there.path, synced=["links"])
            lap.wait_synced()
            assert warned(lap) == []
            for db in here, there:
                assert db.query("SELECT parent FROM links ORDER BY 1") == [{"parent": "a"}, {"parent": "b"}]
