"""Histories in which the application gives a deleted row's id to another row."""

import asyncio

import pytest

from sim.identity import actions
from sim.identity.histories import apart
from sim.identity.log import Intent
from sim.identity.run import play
from sim.identity.schema import ON_DELETE, Schema

pytestmark = pytest.mark.slow

INVOICE = "INSERT INTO lists (id, tag, title) VALUES (1, {0}, 'Invoice 2031-0{0}')".format
REUSE = ("DELETE FROM lists", INVOICE(418))
CONCURRENT = {
    "edit": "UPDATE lists SET note = 'paid'",
    "child": "INSERT INTO items (tag, title, list) VALUES (500, 'Piano', 1)",
    "delete": "DELETE FROM lists",
}


@pytest.mark.parametrize("concurrent", CONCURRENT.values(), ids=CONCURRENT)
def test_a_reused_id_takes_nothing_from_the_deleted_row(concurrent):
    async def history(mesh):
        a, b = await apart(mesh, INVOICE(417))
        await mesh.execute(a, *REUSE)
        await mesh.execute(b, concurrent)

    assert play(history, "database").findings == []


@pytest.mark.parametrize("concurrent", CONCURRENT.values(), ids=CONCURRENT)
@pytest.mark.parametrize("change", [REUSE, ["UPDATE lists SET title = 'Rent'"]], ids=["reuse", "edit"])
def test_the_changed_last_row_of_a_released_file_may_be_another(change, concurrent):
    async def history(mesh):
        a, b = await apart(mesh, INVOICE(417))
        await actions.release(mesh, a, None)
        assert a.is_released
        await mesh.execute(a, *change)
        await mesh.execute(b, concurrent)

    assert play(history, "release").findings == []


def test_a_replaced_child_does_not_join_the_row_that_has_taken_its_parents_id():
    line = "INTO lines (list, no, tag, title) VALUES (1, 1, 500, '{}')".format

    async def history(mesh):
        a, b = await apart(mesh, INVOICE(417), f"INSERT {line('Piano')}")
        await mesh.execute(a, *REUSE)
        await asyncio.sleep(1)
        await mesh.execute(b, f"REPLACE {line('Violin')}", intent=Intent(rewritten={500}))

    assert play(history, "database").findings == []


@pytest.mark.parametrize("on_delete", ON_DELETE)
def test_a_new_child_of_a_rewritten_row_is_a_conflict(on_delete):
    async def history(mesh):
        a, b = await apart(mesh, INVOICE(417))
        await mesh.execute(a, *REUSE)
        await mesh.execute(b, CONCURRENT["child"])
        await actions.sync(mesh, a)
        assert await mesh.conflicts(b)

    assert play(history, "database", schema=Schema(on_delete=(on_delete, "", ""))).findings == []


def test_a_chosen_delete_removes_a_row_that_the_deleter_has_only_edited_since():
    async def history(mesh):
        a, b = await apart(mesh, "INSERT INTO lists (id, tag, title) VALUES (1, 101, 'Milk')")
        await mesh.execute(b, "DELETE FROM lists")
        await asyncio.sleep(1)
        await mesh.execute(a, "REPLACE INTO lists (id, tag, title) VALUES (1, 101, 'Tea')")
        await actions.sync(mesh, a)
        await mesh.execute(b, "UPDATE lists SET note = 'Green'")
        await actions.sync(mesh, a)
        (conflict,) = await b.node.conflicts()
        async with b.isolated():
            await mesh.choose(b, conflict, conflict.ours)
        assert mesh.rows(b)["lists"] == []

    assert play(history).findings == []
