"""What an application is told when it cannot sync, and that the call it is given works."""

import shutil
import sqlite3
from contextlib import closing

import pytest
from support.board import SCHEMA, installations

import meshnode
from meshnode import BlockingNode
from meshnode.errors import DamagedError

pytestmark = pytest.mark.slow
launch = pytest.fixture(installations)


def calls(node):
    with node.follow_status() as states:
        return [problem.call for problem in next(states).problems]


@pytest.mark.parametrize("content", [None, b"no database"])
def test_a_lost_store_is_repaired(launch, content):
    lap = launch("lap")
    lap.add("kept")
    lap.flush()
    lap.node.close()
    home = lap.node.home
    home.database_path.unlink()
    if content:
        home.database_path.write_bytes(content)
    with pytest.raises(DamagedError, match=r"meshnode\.repair\(home\)"):
        launch("lap")
    meshnode.repair(home.path)
    lap = launch("lap")
    lap.flush()
    assert [row.columns["title"] for row in lap.node.rows("tags")] == lap.titles() == ["kept"]


def test_a_problem_names_its_call(launch):
    lap = launch("lap")
    lap.add("old")
    lap.flush()
    lap.node.close()
    lap.db.path.unlink()
    with closing(sqlite3.connect(lap.db.path)) as other:
        other.executescript(f"{SCHEMA[0]}; INSERT INTO cards (title) VALUES ('other')")
    lap = launch("lap")
    lap.flush()
    assert calls(lap.node) == ["node.adopt_file(database, existing=...)"]
    lap.node.adopt_file(lap.db.path, existing="merge")
    assert lap.sql("SELECT title FROM cards ORDER BY 1") == [("old",), ("other",)]
    lap.node.leave()
    assert calls(lap.node) == ["node.join(invite)"]


@pytest.mark.parametrize("pairs_first", [False, True])
def test_the_nodes_own_tables_survive_a_reinstall(tmp_path, pairs_first):
    def start(name, invite=""):
        file = tmp_path / f"{name}.db"
        return BlockingNode.open(tmp_path / name, database=file, invite=invite, listen="127.0.0.1", mdns_enabled=False)

    with start("desk") as desk:
        with start("lap", desk.invite().invite) as lap:
            lap.add_table("notes", {"id": "TEXT"}, {"body": "TEXT"})
            for key in "abc":
                lap.put("notes", {"id": key}, {"body": "old"})
            lap.wait_synced()
            lap.set_online(False)
            lap.put("notes", {"id": "a"}, {"body": "unsent"})
        shutil.rmtree(tmp_path / "lap")
        desk.remove("notes", {"id": "b"})
        desk.put("notes", {"id": "c"}, {"body": "final"})
        with start("lap", desk.invite().invite if pairs_first else "") as lap:
            lap.put("notes", {"id": "d"}, {"body": "new"})
            if not pairs_first:
                lap.join(desk.invite().invite)
            lap.wait_synced(desk.status().site)
            for node in desk, lap:
                assert [row.columns["body"] for row in node.rows("notes")] == ["unsent", "final", "new"]
                assert node.check().differences == []
