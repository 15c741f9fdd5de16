"""If two devices insert equal rows and one edits its own, the edit wins without a conflict."""

import asyncio

import pytest
from sim.rules.histories import edit, expect, history
from support.working_copies import agreed, open_conflicts, with_profile

from meshnode.engine.conflicts import conflict_store

pytestmark = pytest.mark.slow

ROW = {"title": "Bees", "views": 0}


async def insert(mesh, device, **cells):
    await mesh.notes.insert(device, "new", **ROW | cells)
    await asyncio.sleep(1)


@history("api", "adopted", rules={})
async def test_an_edit_beats_an_equal_insert_whichever_is_later(mesh, a, b):
    await insert(mesh, a)
    await edit(mesh, a, "new", views=1)
    await insert(mesh, b)
    await edit(mesh, b, "new", title="Wasps")
    await expect(mesh, "new", views=1, title="Wasps")
    assert await a.node.conflicts(everything=True) == await b.node.conflicts(everything=True) == []


@history("adopted", rules={}, devices=3)
async def test_other_devices_apply_the_edit_of_an_absent_author_and_yield_to_its_next(mesh, a, b, c):
    await insert(mesh, a)
    await edit(mesh, a, "new", views=1)
    await mesh.connect([a, c])
    await asyncio.sleep(5)
    mesh.cut(a)
    await edit(mesh, a, "new", views=2)
    await insert(mesh, b)
    await mesh.connect([b, c])
    await asyncio.sleep(20)
    assert [(await mesh.notes.rows(each))["new"]["views"] for each in (b, c)] == [1, 1]
    await expect(mesh, "new", views=2)


@history("api", rules={}, devices=3)
async def test_a_repeated_edit_conflicts_with_an_equal_one_only_in_a_count(mesh, a, b, c):
    for device in (a, b):
        await insert(mesh, device)
    await mesh.connect([b, c])
    await asyncio.sleep(5)
    mesh.cut(b)
    for device in (a, b):
        await edit(mesh, device, "new", views=1, title="Wasps")
    await mesh.connect([a, c])
    await asyncio.sleep(5)
    await expect(mesh, "new", views=1, title="Wasps", conflicts=("views",))


@history("api", rules={})
async def test_two_edits_and_unequal_inserts_stay_conflicts(mesh, a, b):
    for device, views in ((a, 1), (b, 2)):
        await insert(mesh, device)
        await edit(mesh, device, "new", views=views)
    await expect(mesh, "new", views=2, conflicts=("views",))
    await mesh.notes.insert(a, "other", **ROW)
    await edit(mesh, a, "other", views=1)
    await mesh.notes.insert(b, "other", title="Wasps", views=0)
    await mesh.sync()
    assert {each.column for each in await a.node.conflicts() if each.key["id"] == "other"} == {"title", "views"}


def write(device, *statements):
    for each in statements:
        device.do(each)
        device.settle()


def test_an_insert_yields_to_an_edit_that_its_file_has_not_shown(tmp_path):
    a, b = with_profile(tmp_path, "CREATE TABLE episodes (url TEXT PRIMARY KEY, title, heard)", None)
    write(a, download := "INSERT INTO episodes VALUES ('12', 'Bees', 0)", "UPDATE episodes SET heard = 1")
    b.do(download)
    b.receive(a)
    assert agreed([a, b], "SELECT heard FROM episodes") == [(1,)]
    assert open_conflicts(a, b) == []


NUMBERED = "CREATE TABLE episodes (id INTEGER PRIMARY KEY, url UNIQUE, title, heard)"
DOWNLOAD = "INSERT INTO episodes (url, title, heard) VALUES ('12', 'Bees', 0)"


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_an_edit_beats_an_equal_insert_under_another_id(tmp_path, order):
    members = a, b = with_profile(tmp_path, NUMBERED, None)
    for at in order:
        members[at].copy.arrivals.is_running = True
        write(members[at], DOWNLOAD)
    write(a, "UPDATE episodes SET heard = 1")
    b.receive(a)
    b.settle()
    assert b.bench.read(conflict_store.count_open) == (0, 0)
    assert agreed(members, "SELECT url, heard FROM episodes") == [("12", 1)]
    assert open_conflicts(a, b) == []


@pytest.mark.parametrize(
    "statements",
    [
        [DOWNLOAD, "UPDATE episodes SET heard = 2"],
        [DOWNLOAD.replace("Bees", "Wasps")],
        [DOWNLOAD.replace("0)", "2)")],
        [DOWNLOAD.replace("12", "13"), "UPDATE episodes SET url = '12'"],
    ],
    ids=["edited too", "another title", "another value", "renamed"],
)
def test_rows_under_two_ids_that_disagree_stay_a_conflict(tmp_path, statements):
    a, b = with_profile(tmp_path, NUMBERED, None)
    write(a, DOWNLOAD, "UPDATE episodes SET heard = 1")
    write(b, *statements)
    assert agreed([a, b], "SELECT title, heard FROM episodes") == [("Bees", 1)]
    assert [each.kind for each in open_conflicts(a, b)] == ["unique", "unique"]
