"""`check` covers adopted files, and `check --repair` rebuilds the store of a home that has them."""

import sqlite3
from contextlib import closing

import pytest
from support.adopted_homes import add_peer, adopted_home, conflicts, labels, select, sign, sync
from support.damage import execute, overwrite, pages_of
from support.nodes import loopback
from support.older_formats import BACK_TO_FORMAT_13, lengthen
from support.verbs import call, done

from meshnode import Node
from meshnode.store.sqlite import layouts
from meshnode.store.sqlite.database import Tx, no_fault
from meshnode.store.tables import row_states


def differences(home):
    return [each["what"] for each in call(home, "check", "--output", "json").json["differences"]]


def row_clocks(store):
    with closing(sqlite3.connect(store)) as db:
        return row_states.page_of_all(Tx(db, no_fault), (0, b""), 9)


def bypass_capture(app, script):
    execute(app, f"{script}; DELETE FROM meshnode_notes")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("DELETE FROM items", "not signed yet"),
        ("ALTER TABLE items ADD COLUMN more", "not scanned yet"),
        ("DROP TRIGGER {trigger}", "lost the triggers that record its changes"),
        ("DELETE FROM meshnode_position", "not compared with the mesh yet"),
    ],
)
def test_a_stopped_node_reports_a_file_that_is_not_current(tmp_path, script, expected):
    home, app = adopted_home(tmp_path)
    assert differences(home) == []
    execute(app, script.format(trigger=select(app, "SELECT name FROM sqlite_master WHERE type = 'trigger'")[0][0]))
    assert [expected in each for each in differences(home)] == [True]
    assert expected in call(home, "doctor", "adopted").out
    done(home, "check", "--repair")


async def test_a_running_node_reports_only_lasting_problems(tmp_path):
    app = tmp_path / "app.db"
    execute(app, "CREATE TABLE items (id INTEGER PRIMARY KEY, label TEXT)")
    async with Node(tmp_path / "home", config=loopback()) as node:
        await node.adopt_file(app, whole=False)
        with closing(sqlite3.connect(app, isolation_level=None)) as connection:
            for number in range(10):
                connection.execute("REPLACE INTO items VALUES (?, ?)", (number % 3, number))
                assert (await node.check()).differences == []
        app.unlink()
        assert ["there is no database" in each.what for each in (await node.check()).differences] == [True]


def test_rows_that_differ_from_their_base_are_reconciled(tmp_path):
    home, app = adopted_home(tmp_path)
    execute(app, "INSERT INTO items (label) VALUES ('second')")
    done(home, "put", "items", "id:=1", "done:=1")  # a checkout, which clears the notes
    bypass_capture(
        app, "UPDATE items SET label = 'odd' WHERE id = 1; UPDATE items SET id = 5, label = 'x' WHERE id > 1"
    )
    assert [each.split(",")[0] for each in differences(home)] == [
        "column 'label' changed",
        "it is missing",
        "1 of them appeared",
    ]
    done(home, "check", "--repair")
    assert (labels(app), "odd" in str(conflicts(home))) == (["first", "second", "x"], True)


@pytest.mark.slow
@pytest.mark.parametrize("table", ["meshnode_log", "meshnode_base", "meshnode_files", "sqlite_schema", None])
def test_a_rebuilt_store_keeps_its_files_and_their_conflicts(tmp_path, table):
    home, app = adopted_home(tmp_path)
    store, released = home / "meshnode.db", tmp_path / "released.db"
    execute(released, "CREATE TABLE old (id TEXT PRIMARY KEY)")
    done(home, "adopt", str(released), "--rows")
    done(home, "release", str(released))
    bypass_capture(app, "UPDATE items SET label = 'only in a conflict'")
    done(home, "check", "--repair")
    before = {each["id"] for each in conflicts(home)}
    assert before
    execute(app, "INSERT INTO items (label) VALUES ('unsigned')")
    overwrite(store, pages_of(store, table, "leaf")[0]) if table else store.unlink()
    assert "rebuilt" in done(home, "check", "--repair").err
    assert table is None or before <= {each["id"] for each in conflicts(home)}
    assert [each["database"] for each in done(home, "status", "--output", "json").json["files"]] == [str(app)]
    assert [row["label"] for row in done(home, "rows", "items", "--output", "json").json] == ["first", "unsigned"]
    assert select(app, "SELECT name FROM sqlite_master WHERE type = 'table' AND name LIKE '%items%'") == [("items",)]
    assert labels(app) == ["first", "unsigned"]


@pytest.mark.slow
@pytest.mark.parametrize("column", ["base SET row", "file_tables SET binding", "files SET state"])
def test_unreadable_adoption_state_is_rebuilt(tmp_path, column):
    home, app = adopted_home(tmp_path)
    execute(home / "meshnode.db", f"UPDATE meshnode_{column} = x'c1'")
    assert call(home, "check").code == 1
    assert "rebuilt" in done(home, "check", "--repair").err
    assert labels(app) == ["first"]


@pytest.mark.slow
def test_a_file_does_not_undo_newer_edits_after_its_store_is_lost(tmp_path):
    home, app = adopted_home(tmp_path)
    peer, theirs = add_peer(home)
    execute(theirs, "UPDATE items SET label = 'newest'")
    sign(peer)
    execute(app, "INSERT INTO items (label) VALUES ('unsigned')")
    (home / "meshnode.db").unlink()
    assert "caught up" in call(home, "check", "--repair").out
    sync(home, peer)
    assert labels(app) == labels(theirs) == ["newest", "unsigned"]


def test_doctor_warns_of_the_wal_reset_bug_once_a_file_is_adopted(tmp_path, monkeypatch):
    monkeypatch.setattr("meshnode.admin.doctor.software.has_wal_reset_fix", lambda _version: False)
    home, app = adopted_home(tmp_path)
    assert "can corrupt" in call(home, "doctor", "versions").out
    done(home, "release", str(app))
    assert "can corrupt" not in call(home, "doctor", "versions").out


@pytest.mark.slow
def test_a_damaged_store_of_format_13_keeps_the_values_that_only_its_file_had(tmp_path):
    home, app = adopted_home(tmp_path)
    store = home / "meshnode.db"
    bypass_capture(app, "UPDATE items SET label = 'only in a conflict'")
    done(home, "check", "--repair")
    (before,) = conflicts(home)
    lengthen(store)
    execute(store, ";".join([*BACK_TO_FORMAT_13, "UPDATE meshnode_meta SET value = 13 WHERE name = 'format'"]))
    overwrite(store, pages_of(store, "meshnode_base", "leaf")[0])
    assert "rebuilt" in done(home, "check", "--repair").err
    assert (before["id"], before["ours"]) in [(each["id"], each["ours"]) for each in conflicts(home)]


@pytest.mark.slow
@pytest.mark.parametrize("tables", [layouts.TABLES[:1], layouts.TABLES[1:], layouts.TABLES])
def test_a_store_that_has_lost_layouts_is_rebuilt(tmp_path, tables):
    home, app = adopted_home(tmp_path)
    store = home / "meshnode.db"
    (before,) = row_clocks(store)
    execute(app, "INSERT INTO items (label) VALUES ('unsigned')")
    for page in [pages_of(store, table, "leaf")[0] for table in tables]:
        overwrite(store, page)
    assert "rebuilt" in done(home, "check", "--repair").err
    assert before in row_clocks(store)
    assert (labels(app), differences(home), conflicts(home)) == (["first", "unsigned"], [], [])


@pytest.mark.slow
def test_a_lost_event_is_reconstructed_from_a_short_state_and_the_spare_layout(tmp_path):
    home, _ = adopted_home(tmp_path)
    store = home / "meshnode.db"
    before = select(store, "SELECT event FROM meshnode_log")
    for page in [pages_of(store, table, "leaf")[0] for table in ("meshnode_log", "meshnode_layouts")]:
        overwrite(store, page)
    assert "reconstructed 1 more" in done(home, "check", "--repair").err
    assert select(store, "SELECT event FROM meshnode_log") == before
