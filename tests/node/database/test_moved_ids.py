"""What pairing does to an application's ids, what it is told, and what becomes of a write under an old one."""

import sqlite3
from contextlib import closing

import pytest
from support.board import installations, sync
from support.own_database import sql, warned
from support.waiting import wait_until

from meshnode import SyncWarning

pytestmark = pytest.mark.slow
launch = pytest.fixture(installations)

TREE = """
CREATE TABLE folders (id INTEGER PRIMARY KEY, name TEXT, parent INTEGER REFERENCES folders ON DELETE CASCADE);
CREATE TABLE notes (id INTEGER PRIMARY KEY, title TEXT, folder INTEGER REFERENCES folders ON DELETE CASCADE);
CREATE TABLE lines (note INTEGER REFERENCES notes ON DELETE CASCADE, no INTEGER, text TEXT, PRIMARY KEY (note, no));
"""
PATHS = "SELECT p.name, c.name FROM folders AS c JOIN folders AS p ON p.id = c.parent ORDER BY 1"
LINES = "SELECT name, title, text FROM lines JOIN notes ON notes.id = note JOIN folders ON folders.id = folder"


@pytest.fixture
def pair(mesh, desk, tmp_path):
    """Return a function that fills two files, and pairs their devices. `lap`'s moves are collected in `moved`."""

    def run(on_desk, on_lap, **options):
        lap, files, moved = mesh.add("lap", paired=False), [], []
        for name, node, rows in ("desk", desk, on_desk), ("lap", lap, on_lap):
            with closing(sqlite3.connect(path := tmp_path / f"{name}.db")) as connection:
                connection.executescript(TREE + rows)
            files.append(node.database(path, **options))
        files[1].on_moved_ids(moved.append)
        lap.join(desk.invite().invite)
        mesh.wait_synced()
        return lap, *files, moved

    return run


def folders(*rows):
    return f"INSERT INTO folders VALUES {', '.join(map(repr, rows)).replace('None', 'NULL')};"


def only_card(node):
    (card,) = node.explain_conflicts([each.id for each in node.conflicts()])
    return card


def test_the_other_rows_move_by_one_offset_and_the_application_is_told(pair):
    inbox = (1, "Inbox", None)
    _, here, there, moved = pair(folders(inbox, (2, "Tax", None)), folders(inbox, (2, "A", None), (9, "B", None)))
    ids = dict(sql(there, "SELECT name, id FROM folders"))
    assert ids == dict(sql(here, "SELECT name, id FROM folders"))
    assert (ids["Inbox"], ids["Tax"], ids["B"] - ids["A"]) == (1, 2, 7)
    wait_until(lambda: moved == [{"folders": {2: ids["A"], 9: ids["B"]}}])


def test_dense_ids_continue_after_the_meshs(pair, tmp_path):
    (profile := tmp_path / "profile.toml").write_text('[tables.folders]\nids = "dense"')
    theirs, ours = folders((1, "a", None), (2, "b", None)), folders((1, "c", None), (2, "d", None), (3, "e", None))
    lap, _, there, _ = pair(theirs, ours, profile=profile)
    assert sql(there, "SELECT id, name FROM folders") == [*enumerate("abcde", start=1)]
    sql(there, "UPDATE folders SET name = 'E' WHERE id = 3")
    lap.wait_synced()
    assert [(each.ours.value, each.theirs.value) for each in lap.conflicts()] == [("E", "c")]


def test_equal_rows_under_different_parents_stay_apart(pair):
    lap, here, _, _ = pair(folders((1, "Old", 2), (2, "Tax", None)), folders((1, "Old", 2), (2, "Art", None)))
    assert sql(here, PATHS) == [("Art", "Old"), ("Tax", "Old")]
    assert lap.conflicts() == []


def test_a_dangling_reference_in_a_key_gets_no_parent(pair):
    theirs = "INSERT INTO notes VALUES (1, 'Ada', NULL); INSERT INTO lines VALUES (1, 1, 'Lamp')"
    lap, here, there, _ = pair(theirs, "INSERT INTO lines VALUES (1, 1, 'Piano'), (1, 2, 'Stool')")
    for db in here, there:
        found = sql(db, "SELECT text, title FROM lines LEFT JOIN notes ON id = note ORDER BY 1")
        assert found == [("Lamp", "Ada"), ("Piano", None), ("Stool", None)]
    assert lap.conflicts() == []


def test_all_that_a_stale_delete_has_cascaded_to_can_be_restored(mesh, pair):
    theirs = folders((1, "Tax", None)) + "INSERT INTO notes VALUES (5, 'Rent', 1); INSERT INTO lines VALUES (5, 1, '9')"
    lap, here, there, _ = pair(theirs, folders((1, "Art", None)))
    sql(there, "DELETE FROM folders WHERE id = 1")
    mesh.wait_synced()
    assert sql(here, LINES) == []
    card = only_card(lap)
    assert "by an id that sync had moved" in card.summary
    lap.settle_conflicts(card.conflicts, choice="keep", exact=True)
    mesh.wait_synced()
    assert sql(here, LINES) == [("Tax", "Rent", "9")]


@pytest.mark.parametrize("moves_again", [False, True])
def test_a_new_child_can_be_given_to_the_row_that_moved(mesh, pair, moves_again):
    lap, here, there, _ = pair(folders((1, "Tax", None)), folders((1, "Art", None)))
    sql(there, "INSERT INTO folders (name, parent) VALUES ('Sketches', 1)")
    mesh.wait_synced()
    card = only_card(lap)
    (choice,) = (each for each in card.choices if "“Art”" in each.effect)
    if moves_again:
        ((art,),) = sql(there, "SELECT id FROM folders WHERE name = 'Art'")
        sql(there, f"UPDATE folders SET id = 50 WHERE id = {art}")
        sql(there, f"INSERT INTO folders VALUES ({art}, 'Other', NULL)")
        mesh.wait_synced()
    lap.settle_conflicts(card.conflicts, choice=choice.name, exact=True)
    mesh.wait_synced()
    assert sql(here, PATHS) == [("Art", "Sketches")]


def test_an_id_is_stale_until_the_application_restarts(launch):
    desk, lap = launch("desk"), launch("lap")
    desk.add("theirs")
    lap.add("ours")
    lap.node.join(desk.invite())
    sync(desk, lap)
    lap.node.database(lap.db.path, merge={"cards.votes": "sum"})  # a second handle is no restart
    lap.rename("theirs", "before")
    lap.node.close()
    lap = launch("lap")
    lap.rename("before", "after")
    lap.flush()
    assert [(each.ours.value, each.theirs.value) for each in lap.node.conflicts()] == [("before", "theirs")]


def test_a_column_that_could_pause_pairing_is_named_without_any_rows(desk, tmp_path):
    with closing(sqlite3.connect(path := tmp_path / "app.db")) as connection:
        connection.executescript("""
            CREATE TABLE projects (id INTEGER PRIMARY KEY, name TEXT, owner INTEGER);
            CREATE TABLE tasks (id INTEGER PRIMARY KEY, project INTEGER, title TEXT, priority INTEGER, due DATE);
            CREATE TABLE steps (id INTEGER PRIMARY KEY, task INTEGER REFERENCES tasks, minutes INTEGER)""")
    profile = tmp_path / "profile.toml"
    profile.write_text('[tables.tasks]\nreferences.project = "projects"\n[tables.projects]\nreferences.owner = ""')
    with pytest.warns(SyncWarning, match="Column 'priority' of table 'tasks' .* pauses the file") as said:
        desk.database(path, profile=profile)
    assert [each.category for each in said].count(SyncWarning) == 1  # garbage collection may warn too
    assert warned(desk) == []
