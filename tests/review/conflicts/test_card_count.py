"""The number of conflicts is the number of cards, however many conflicts a card has."""

from contextlib import closing

import pytest

from meshnode.cli.main import main
from meshnode.review.conflicts import card_count
from meshnode.testing import BlockingLocalMesh

pytestmark = pytest.mark.slow

SCHEMA = (
    "CREATE TABLE folder (id INTEGER PRIMARY KEY, name TEXT)",
    "CREATE TABLE item (id INTEGER PRIMARY KEY, folder REFERENCES folder (id), title TEXT)",
)


def commit(db, *statements):
    with closing(db.connect()) as sql, sql:
        for statement in statements:
            sql.execute(statement)


@pytest.fixture
def mesh():
    with BlockingLocalMesh("desk", "lap") as mesh:
        yield mesh


def apart(mesh, items):
    """Return both databases, each with this many items in folder 1, and no connection between them."""
    databases = [node.database(node.home.path / "app.db") for node in mesh]
    for db in databases:
        with db.migration(version=1):
            commit(db, *SCHEMA)
    numbers = f"WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < {items})"
    commit(databases[0], "INSERT INTO folder VALUES (1, 'Work')", f"{numbers} INSERT INTO item SELECT i, 1, '' FROM s")
    mesh.wait_synced()
    mesh.partition()
    return databases


def meet(mesh):
    mesh.heal()
    mesh.wait_synced()


def counted(node):
    """Return the number of cards, after checking it against the cards themselves and the list's groups."""
    conflicts = node.conflicts()
    cards = node.status().conflicts.cards
    assert cards == len(node.explain_conflicts([each.id for each in conflicts]))
    assert cards == len({each.group for each in conflicts})
    return cards


def test_a_card_with_more_conflicts_than_a_page_counts_once(mesh, capsys):
    desk, _ = mesh
    here, there = apart(mesh, 1100)
    commit(here, "UPDATE item SET title = 'a'")
    commit(there, "UPDATE item SET title = 'b'")
    meet(mesh)
    counts = desk.status().conflicts
    assert (counts.certain, counts.cards) == (1100, 1)
    with desk.follow_status() as states:
        assert next(states).conflicts == 1
    (gauge,) = (each for each in desk.metrics() if each.name == "meshnode_open_conflicts")
    assert [each.value for each in gauge.samples] == [1]
    desk.close()
    for command, line in ("status", "1 unresolved conflict:"), ("conflicts", "1 open conflict in all."):
        main(["--home", str(desk.home.path), command])
        assert line in capsys.readouterr().out


def test_the_count_follows_conflicts_as_they_arrive_and_end(mesh):
    desk, _ = mesh
    here, there = apart(mesh, 30)
    for round_no, rows in enumerate(("id <= 10", "id = 11", "id > 20"), start=1):
        commit(here, f"UPDATE item SET title = 'a' WHERE {rows}")
        commit(there, f"UPDATE item SET title = 'b' WHERE {rows}")
        meet(mesh)
        assert counted(desk) == round_no
        mesh.partition()
    oldest = desk.conflicts()[-1]
    desk.acknowledge_conflict(oldest.id)
    assert counted(desk) == 3
    desk.forget("item", desk.conflicts()[10].key)
    assert counted(desk) == 2
    desk.settle_conflicts([desk.conflicts()[0].id], choice="current")
    assert counted(desk) == 1


@pytest.mark.parametrize("traced_rows", [1000, 5])
def test_rows_of_one_deleted_parent_count_once_whichever_transaction_edited_them(mesh, monkeypatch, traced_rows):
    monkeypatch.setattr(card_count, "_TRACED_ROWS", traced_rows)
    desk, lap = mesh
    here, there = apart(mesh, 30)
    commit(here, "DELETE FROM item", "DELETE FROM folder")
    commit(there, "UPDATE item SET title = 'b' WHERE id < 30")
    commit(there, "UPDATE item SET title = 'c' WHERE id = 30")
    meet(mesh)
    assert (counted(desk), counted(lap)) == (1, 1)


def test_two_cards_become_one_when_the_parent_of_their_rows_is_deleted(mesh):
    desk, _ = mesh
    here, there = apart(mesh, 2)
    for item in (1, 2):
        commit(here, f"DELETE FROM item WHERE id = {item}")
        commit(there, f"UPDATE item SET title = 'b' WHERE id = {item}")
        meet(mesh)
        mesh.partition()
    assert counted(desk) == 2
    commit(here, "DELETE FROM folder")
    meet(mesh)
    assert counted(desk) == 1
