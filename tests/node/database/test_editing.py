"""Saves that meet another device's edit: from an open editor, and by deleting and inserting a row."""

import sqlite3
from dataclasses import make_dataclass, replace

import pytest
from support.own_database import held_back, sql

from meshnode import NotFoundError, UsageError

pytestmark = pytest.mark.slow

CARDS = "CREATE TABLE cards (id INTEGER PRIMARY KEY, title TEXT NOT NULL, body TEXT, votes INTEGER, done INTEGER)"
READ = "SELECT title, body, votes, done FROM cards"
Card = make_dataclass("Card", [("id", int), ("title", str), ("body", str), ("votes", int), ("done", bool)])


@pytest.fixture
def files(mesh, tmp_path):
    mesh.add("lap")
    rules = {"cards.body": "text", "cards.votes": "sum"}
    files = [node.database(tmp_path / f"{at}.db", merge=rules) for at, node in enumerate(mesh)]
    for db in files:
        with db.migration():
            sql(db, CARDS)
    sql(files[0], "INSERT INTO cards VALUES (1, 'Summer trip', 'Bus to town', 1, 0)")
    mesh.wait_synced()
    return files


def test_a_save_merges_with_what_arrived_and_is_one_undo_step(mesh, desk, files):
    here, there = files
    (card,) = here.query("SELECT * FROM cards", row=Card)
    sql(there, "UPDATE cards SET body = 'Bus to work', votes = 3, done = 1")
    mesh.wait_synced()
    edited = replace(card, body="Taxi to town", votes=2)
    with held_back(desk, here):
        with pytest.raises(sqlite3.IntegrityError):
            here.save("cards", replace(edited, title=None), base=card)
        for _ in range(2):
            here.save("cards", edited, base=card)
        assert sql(here, READ) == [("Summer trip", "Taxi to work", 4, 1)]
    here.undo()
    mesh.wait_synced()
    assert sql(there, READ) == [("Summer trip", "Bus to work", 3, 1)]
    assert not desk.conflicts()

    card.votes = 3  # the editor has read it again
    here.save("cards", {"votes": 5}, base=card)
    assert sql(here, "SELECT votes FROM cards") == [(5,)]
    with pytest.raises(UsageError, match="lacks 'title'"):
        here.save("cards", {"title": "New"}, base={"id": 1})
    with pytest.raises(NotFoundError, match="no longer has"):
        here.save("cards", {"title": "New"}, base={"id": 2, "title": "Old"})


@pytest.mark.parametrize("writer", [1, 0], ids=["another device", "another window"])
def test_an_edit_that_a_save_overwrites_is_a_conflict(mesh, files, writer):
    (card,) = files[0].query("SELECT * FROM cards")
    sql(files[writer], "UPDATE cards SET title = 'Theirs', body = 'Tram to town'")
    mesh.wait_synced()
    files[0].save("cards", {"title": "Ours", "body": "Taxi to town"}, base=card)
    mesh.wait_synced()
    for node, db in zip(mesh, files, strict=True):
        assert sql(db, READ) == [("Ours", "Taxi to town", 1, 0)]
        assert sorted(each.column for each in node.conflicts()) == ["body", "title"]


@pytest.mark.parametrize("row", [dict, Card])
def test_a_base_that_is_edited_in_place_is_saved(mesh, desk, files, row):
    here, there = files
    (card,) = here.query("SELECT * FROM cards", row=row)
    sql(there, "UPDATE cards SET votes = 10, done = 1")
    mesh.wait_synced()
    for title, votes in ("Trip", 2), ("Summer trip", 3):
        (card if row is dict else vars(card)).update(title=title, votes=votes)
        here.save("cards", card, base=card)
    mesh.wait_synced()
    assert (sql(there, READ), desk.conflicts()) == ([("Summer trip", "Bus to town", 12, 1)], [])
    with pytest.raises(UsageError, match="edit a copy"):
        here.save("cards", unknown := {"id": 1, "title": "New"}, base=unknown)


def test_a_base_that_is_read_again_in_place_counts_nothing_twice(mesh, desk, files):
    here, there = files
    (card,) = here.query("SELECT * FROM cards", row=Card)
    sql(there, "UPDATE cards SET votes = 10")
    mesh.wait_synced()
    card.votes = 8
    here.save("cards", replace(card), base=card)
    mesh.wait_synced()
    (conflict,) = desk.conflicts()
    assert {conflict.ours.value, conflict.theirs.value} == {8, 10}


def test_a_typed_table_saves_a_row_that_was_read_from_the_file(mesh, desk, files):
    here, there = files
    (card,) = here.query("SELECT * FROM cards", row=Card)
    sql(there, "UPDATE cards SET title = 'Theirs'")
    mesh.wait_synced()
    desk.table("cards", Card).upsert(replace(card, done=True))
    assert sql(here, READ) == [("Theirs", "Bus to town", 1, 1)]


@pytest.mark.parametrize("deleter", [1, 0], ids=["another device", "another window"])
def test_typing_in_a_deleted_row_is_kept(mesh, desk, files, deleter):
    (card,) = files[0].query("SELECT * FROM cards")
    sql(files[deleter], "DELETE FROM cards")
    mesh.wait_synced()
    for body in "Bus to town at 9", "Bus to town at 9:30":
        files[0].save("cards", {**card, "body": body}, base=card)
    mesh.wait_synced()
    assert len(desk.conflicts()) == deleter
    _, lap = mesh
    for conflict in lap.conflicts():
        lap.resolve_conflict(conflict.id, prefer="desk")
    mesh.wait_synced()
    assert [sql(db, READ) for db in files] == [[("Summer trip", "Bus to town at 9:30", 1, 0)]] * 2


@pytest.mark.parametrize(("save", "column"), [(["DELETE FROM cards", "INSERT"], None), (["REPLACE"], "done")])
def test_an_edit_conflicts_with_a_row_that_was_inserted_again(mesh, files, save, column):
    here, there = files
    mesh.partition()
    sql(here, *save[:-1], f"{save[-1]} INTO cards VALUES (1, 'Summer trips', 'Bus to town', 1, 0)")
    sql(there, "UPDATE cards SET done = 1")
    mesh.heal()
    mesh.wait_synced()
    assert sql(here, "SELECT title FROM cards") == [("Summer trips",)]
    assert [[each.column for each in node.conflicts()] for node in mesh] == [[column]] * 2


def test_a_save_follows_a_row_that_pairing_has_renumbered(mesh, desk, tmp_path):
    lap, editors = mesh.add("lap", paired=False), []
    for node, title in (desk, "Soup"), (lap, "Curry"):
        db = node.database(tmp_path / f"{title}.db")
        sql(db, CARDS, f"INSERT INTO cards (title) VALUES ('{title}')")
        editors.append((db, *db.query("SELECT * FROM cards WHERE id = 1")))
    lap.join(desk.invite().invite)
    mesh.wait_synced()
    refusals = []
    for db, _ in editors:  # both rows had id 1 and no votes
        try:
            db.save("cards", {"id": 1, "votes": 5}, base={"id": 1, "votes": None})
        except UsageError as error:
            refusals.append(str(error))
    assert ["whole row" in each for each in refusals] == [True]
    for db, card in editors:
        db.save("cards", {**card, "body": card["title"].lower()}, base=card)
    mesh.wait_synced()
    assert sql(db, "SELECT title, body FROM cards ORDER BY 1") == [("Curry", "curry"), ("Soup", "soup")]
