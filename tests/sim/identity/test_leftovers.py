"""Histories of an application that does not enforce foreign keys, and so leaves children without their parents."""

import pytest

from sim.identity import actions
from sim.identity.cells import Cell, Parent
from sim.identity.histories import apart
from sim.identity.run import play

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("row_id", [1, -1])
def test_a_leftover_does_not_join_the_row_that_another_device_gave_its_id(row_id):
    async def history(mesh):
        a, b = await apart(mesh, f"INSERT INTO lists (id, tag) VALUES ({row_id}, 101)")
        await mesh.execute(a, f"INSERT INTO items (id, tag, list) VALUES (1, 201, {row_id})", "DELETE FROM lists")
        await mesh.execute(b, "DELETE FROM lists", f"INSERT INTO lists (id, tag) VALUES ({row_id}, 102)")
        await actions.sync(mesh, a)
        assert mesh.rows(b)["items"][0]["list"] == -1073741825
        await mesh.execute(b, "UPDATE items SET title = 'Milk'")
        await mesh.execute(a, f"UPDATE items SET list = {row_id}")
        await actions.sync(mesh, a)
        assert [(row["title"], row["list"]) for row in mesh.rows(b)["items"]] == [("Milk", row_id)]

    assert play(history, "dangling").findings == []


@pytest.mark.parametrize(("choice", "reference"), [("link", 40), ("keep", -1073741864)])
@pytest.mark.parametrize(("table", "column"), [("items", "id"), ("lines", "no")])
def test_a_child_that_came_before_another_device_added_its_parent_is_a_conflict(table, column, choice, reference):
    async def history(mesh):
        a, b = await apart(mesh, "INSERT INTO labels (name, tag) VALUES ('red', 100)")
        await mesh.execute(a, f"INSERT INTO {table} ({column}, tag, title, list) VALUES (1, 201, 'Milk', 40)")
        await mesh.execute(b, "INSERT INTO lists (id, tag, title) VALUES (40, 101, 'Shopping')")
        await actions.sync(mesh, a)
        (conflict,) = await b.node.conflicts()
        (card,) = await b.node.explain_conflicts([conflict.id])
        assert "“Milk” referred to a missing row, whose id b gave to “Shopping”" in card.summary
        assert "1073741864" not in str(card)
        mesh.log.record_possible_writes("b", [Cell(201, "list", Parent(101))])
        mesh.log.reject_rows([201])
        assert all(each.settled for each in await b.node.settle_conflicts(card.conflicts, choice=choice))
        await actions.sync(mesh, a)
        assert [mesh.rows(each)[table][0]["list"] for each in (a, b)] == [reference, reference]
        is_unwritten = (table, choice) == ("lines", "keep")
        assert [len(await each.node.conflicts()) for each in (a, b)] == [int(is_unwritten), 0]

    assert play(history, "dangling").findings == []


def test_a_leftover_whose_parent_was_never_signed_does_not_join_another_devices_row():
    async def history(mesh):
        a, b = await apart(mesh, "INSERT INTO labels (name, tag) VALUES ('red', 100)")
        await mesh.execute(a, "INSERT INTO lists (id, tag) VALUES (1, 101)")
        await b.stop()
        await mesh.execute(
            b, "INSERT INTO lists (id, tag) VALUES (1, 102)", "INSERT INTO items (tag, list) VALUES (2, 1)"
        )
        await mesh.execute(b, "DELETE FROM lists")

    assert play(history, "dangling").findings == []


def test_a_leftover_joins_the_row_that_a_device_which_shows_it_inserts():
    async def history(mesh):
        rows = "INSERT INTO lists (id, tag) VALUES (1, 101)", "INSERT INTO items (id, tag, list) VALUES (1, 201, 1)"
        a, b = await apart(mesh, *rows)
        await mesh.execute(a, "DELETE FROM lists")
        await actions.sync(mesh, a)
        await mesh.execute(b, "INSERT INTO lists (id, tag) VALUES (1, 102)")
        await actions.sync(mesh, a)
        assert mesh.rows(a)["items"][0]["list"] == 1

    assert play(history, "dangling").findings == []
