"""Written histories of edits under merge rules, through the API and in adopted files."""

import asyncio
from unittest.mock import AsyncMock, patch

import pytest

from meshnode.errors import UsageError
from meshnode.home.directory import Home
from meshnode.node.local import open_local
from meshnode.review.conflicts import write_backs
from sim.apps.actions import send_bundle
from sim.apps.notes import RULES, TABLE
from sim.rules.histories import FIRST, edit, expect, history, sync_and_part

pytestmark = pytest.mark.slow


@history("api", "adopted", rules={})
async def test_rules_added_to_a_table_with_rows(mesh, a, b):
    await edit(mesh, a, views=11)
    await b.node.alter_table(TABLE, merge=RULES)
    await sync_and_part(mesh)
    await edit(mesh, a, views=14, body="ONE\ntwo\nthree", tags='["work"]', modified=9)
    await edit(mesh, b, views=13, body="one\ntwo\nTHREE", tags='["family"]', modified=5)
    await expect(mesh, views=16, body="ONE\ntwo\nTHREE", tags='["family","work"]', modified=5)


@history("adopted")
async def test_an_edit_races_one_that_the_file_has_not_shown(mesh, a, b):
    await edit(mesh, a, views=11, body="ONE\ntwo\nthree", modified=1)
    with b.connect() as db:
        db.execute("BEGIN IMMEDIATE")
        await mesh.connect([a, b])
        while (await b.node.status()).events < (await a.node.status()).events:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        db.execute("UPDATE notes SET views = views + 1, body = body || '\nfour', modified = 2")
        db.execute("COMMIT")
    await expect(mesh, views=12, body="ONE\ntwo\nthree\nfour", modified=2)


@history("adopted")
async def test_edits_of_a_sum_that_two_devices_have_converted_are_a_conflict(mesh, a, b):
    await mesh.notes.insert(a, "other", views=7)  # the change to a lone row could be an increment
    await sync_and_part(mesh)
    for device, views in ((a, 1003), (b, 1002)):
        await mesh.notes.sql(device, "BEGIN; UPDATE notes SET views = views * 100; PRAGMA user_version = 1; COMMIT")
        await asyncio.sleep(3)
        await edit(mesh, device, views=views)
    await sync_and_part(mesh)
    assert {1002, 1003} in [{each.ours.value, each.theirs.value} for each in await a.node.conflicts()]


@history("api", "adopted")
async def test_equal_inserts_and_then_increments(mesh, a, b):
    for device in (a, b):
        await mesh.notes.insert(device, "new", **FIRST | {"views": 0})
        await edit(mesh, device, "new", views=1)
        await device.node.compact()
    await expect(mesh, "new", views=2)


@history("api", "adopted")
async def test_equal_inserts_of_a_count_are_a_conflict(mesh, a, b):
    for device in (a, b):
        await mesh.notes.insert(device, "new", **FIRST)
    await expect(mesh, "new", views=10, conflicts=("views",))
    await a.node.resolve_conflict((await a.node.conflicts())[0].id, value=20)
    await expect(mesh, "new", views=20)


@history("adopted")
async def test_an_insert_equals_one_that_the_file_has_not_shown(mesh, a, b):
    await mesh.notes.insert(a, "new", views=1)
    with b.connect() as db:
        db.execute("BEGIN IMMEDIATE")
        await mesh.connect([a, b])
        while (await b.node.status()).events < (await a.node.status()).events:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        db.execute("INSERT INTO notes (id, views) VALUES ('new', 1)")
        db.execute("COMMIT")
    await expect(mesh, "new", views=1, conflicts=("views",))


@history("api", "adopted")
async def test_different_inserts_are_a_conflict(mesh, a, b):
    await mesh.notes.insert(a, "new", views=1)
    await mesh.notes.insert(b, "new", views=2)
    await expect(mesh, "new", views=2, conflicts=("views",))


@history("api", "adopted")
async def test_a_revert_is_not_replayed(mesh, a, b):
    before_ms = mesh.now_ms
    await asyncio.sleep(1)
    await edit(mesh, a, views=13, body="uno\ntwo\nthree")
    await edit(mesh, b, views=12, body="eins\ntwo\nthree")
    await expect(mesh, views=15, conflicts=("body",))
    for device in (a, b):
        await device.node.revert(TABLE, {"id": "k"}, to_ms=before_ms)
    await expect(mesh, **FIRST)


@history("api", "adopted")
async def test_a_resolution_is_not_replayed(mesh, a, b):
    for choice, body in (({"value": FIRST["body"]}, FIRST["body"]), ({"prefer": "b"}, "eins\ntwo\nthree")):
        await edit(mesh, a, body="uno\ntwo\nthree")
        await edit(mesh, b, body="eins\ntwo\nthree")
        await expect(mesh, conflicts=("body",))
        (conflict,) = await a.node.conflicts()
        assert conflict.ancestor.value == FIRST["body"]
        await a.node.resolve_conflict(conflict.id, **choice)
        await expect(mesh, body=body)
    await edit(mesh, a, body="eins\ntwo\ndrei")
    await edit(mesh, b, body=FIRST["body"])  # the rejected edit would fit again
    await expect(mesh, body="one\ntwo\ndrei")


@history("api", "adopted", constraint="CHECK (views >= 0)")
async def test_a_sum_that_breaks_a_check_is_a_conflict(mesh, a, b):
    await edit(mesh, a, views=3, body="ONE\ntwo\nthree")
    await edit(mesh, b, views=4, body="one\ntwo\nTHREE")
    await expect(mesh, views=4, body="ONE\ntwo\nTHREE", conflicts=("views",))
    (conflict,) = await a.node.conflicts()
    with pytest.raises(UsageError, match="CHECK"):
        await a.node.resolve_conflict(conflict.id, value=-3)
    await a.node.resolve_conflict(conflict.id, value=0)
    await expect(mesh, views=0)


@history("api", "adopted")
async def test_a_value_cannot_resolve_a_conflict_with_a_delete(mesh, a, b):
    await edit(mesh, a, views=3)
    await b.node.remove(TABLE, {"id": "k"})
    await mesh.sync()
    (conflict,) = await a.node.conflicts()
    with pytest.raises(UsageError, match="whole row"):
        await a.node.resolve_conflict(conflict.id, value=1)


@history("api", devices=3)
async def test_a_reader_lists_what_it_cannot_merge(mesh, a, b, reader):
    await a.node.set_role("c", "reader")
    await sync_and_part(mesh)
    for device in (a, b):
        await edit(mesh, device, views=11)
        await send_bundle(mesh, device, reader)
    await asyncio.sleep(5)
    assert [each.column for each in await reader.node.conflicts()] == ["views"]
    await expect(mesh, views=12)


@history("api", "adopted")
async def test_a_stopped_node_merges_a_bundle(mesh, a, b):
    await edit(mesh, a, views=13)
    await b.stop()
    await edit(mesh, b, views=12)
    await b.stop()
    async for _ in a.node.export_events(mesh.folder / "bundle"):
        pass
    async with open_local(Home(b.home), writing=True) as node:
        async for _ in node.import_events(mesh.folder / "bundle"):
            pass
    async with open_local(Home(b.home), writing=False) as node:
        assert (await node.get(TABLE, {"id": "k"})).columns["views"] == 15
    assert (await mesh.notes.rows(b))["k"]["views"] == 15


@history("api")
async def test_a_base_that_is_not_in_the_log(mesh, a, b):
    await edit(mesh, b, views=20)
    await edit(mesh, b, views=21)
    await sync_and_part(mesh)
    assert (await a.node.compact()).events
    await mesh.notes.save(a, "k", {"views": 20}, {"views": 22}, {"views": 25})
    await expect(mesh, views=26)


@history("api")
async def test_undoing_an_edit_that_has_yet_to_be_merged(mesh, a, b):
    await edit(mesh, a, tags='["work"]')
    await edit(mesh, b, tags='["family"]')
    with patch.object(write_backs.WriteBacks, "finish", AsyncMock()):
        await send_bundle(mesh, b, a)
        await mesh.notes.save(a, "k", {"tags": '["work"]'}, {"tags": "[]"})
    await expect(mesh, tags='["family"]')


@history("api", devices=3)
async def test_a_revoked_write_back_is_made_again(mesh, a, b, c):
    for device in (a, b, c):
        await edit(mesh, device, views=11)
    await a.node.retire("c")
    await send_bundle(mesh, b, c)
    await asyncio.sleep(1)
    await send_bundle(mesh, c, b)
    await mesh.members.pop().stop()
    await expect(mesh, views=13)


@history("adopted")
async def test_the_default_of_an_added_column_counts_once(mesh, a, b):
    async def on_both(sql):
        for device in (a, b):
            await device.until_unlocked()
            with device.connect() as db:
                db.execute(sql)
            await asyncio.sleep(3)
        await sync_and_part(mesh)

    await on_both(f"ALTER TABLE {TABLE} ADD stock NOT NULL DEFAULT 10")
    await a.node.alter_table(TABLE, merge={"stock": "sum"})
    await sync_and_part(mesh)
    await on_both(f"UPDATE {TABLE} SET stock = stock + 1")
    with b.connect() as db:
        assert db.execute(f"SELECT stock FROM {TABLE}").fetchall() == [(12,)]


async def lists_equal_sums(mesh, device):
    await asyncio.sleep(3)
    await sync_and_part(mesh)
    assert [(each.ours.value, each.theirs.value) for each in await device.node.conflicts()] == [(11, 11)]


@history("adopted")
async def test_equal_increments_that_came_with_a_migration_are_a_conflict(mesh, a, b):
    for device in (a, b):
        await mesh.notes.sql(device, "BEGIN; PRAGMA user_version = 1; UPDATE notes SET views = views + 1; COMMIT")
    await lists_equal_sums(mesh, a)


@history("adopted")
async def test_so_is_one_that_equals_an_increment_which_waited_for_the_migration(mesh, a, b):
    await mesh.connect([a, b])
    for device in (a, b):
        await mesh.notes.sql(device, "BEGIN; PRAGMA user_version = 1; UPDATE notes SET views = views + 1; COMMIT")
        await asyncio.sleep(5)
    await lists_equal_sums(mesh, b)


@history("adopted")
async def test_an_equal_increment_of_a_released_file_counts(mesh, a, b):
    await mesh.connect([a, b])
    await b.node.release_file()
    for device in (a, b):
        await asyncio.sleep(3)
        await mesh.notes.sql(device, "UPDATE notes SET views = views + 1")
    await b.adopt()
    await expect(mesh, views=12)
