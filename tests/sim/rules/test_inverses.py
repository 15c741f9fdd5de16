"""Undoing, deciding and retiring take edits out of a merged value, through the API and in adopted files."""

import asyncio

import pytest

from meshnode.engine.conflicts.revoked_shares import KIND
from meshnode.errors import UsageError
from sim.apps.actions import send_bundle
from sim.apps.notes import RULES, TABLE
from sim.rules.histories import FIRST, edit, expect, history, sync_and_part

pytestmark = pytest.mark.slow

MISTAKE = {"views": 15, "body": "oops\ntwo\nthree", "tags": '["oops"]', "title": '{"oops":1}'}
OTHER = {"views": 12, "body": "one\ntwo\nTHREE", "tags": '["work"]', "title": '{"done":1}'}
ALL_RULES = RULES | {"title": "json"}


async def latest(device):
    await device.flush()
    return (await device.node.activity()).transactions[0].id


async def begin(mesh, device):
    """Give the title a JSON value, and return a time after that."""
    await edit(mesh, device, title="{}")
    await sync_and_part(mesh)
    await asyncio.sleep(2)
    return mesh.now_ms - 1000


async def notices(device):
    return [each.sample for each in await device.node.notices() if each.kind == KIND]


async def card(device):
    (found,) = await device.node.explain_conflicts([each.id for each in await device.node.conflicts()])
    return found


@history("api", "adopted", rules=ALL_RULES)
async def test_every_undo_merges_with_a_concurrent_edit(mesh, a, b):
    for way in ("transaction", "row", "table", "by"):
        await edit(mesh, a, **FIRST)
        then = await begin(mesh, a)
        await edit(mesh, a, **MISTAKE)
        mistake = await latest(a)
        if way != "row":  # otherwise the other device has not seen it
            await sync_and_part(mesh)
        row = (await mesh.notes.rows(b))["k"]
        await edit(mesh, b, views=row["views"] + 2, body=row["body"].replace("three", "THREE"))
        arguments = {"transaction": mistake} if way == "transaction" else {"table": TABLE, "to_ms": then}
        await a.node.revert(**arguments, **{"row": {"key": {"id": "k"}}, "by": {"by": "a"}}.get(way, {}))
        await expect(mesh, views=12, body=OTHER["body"], tags="[]", title="{}")


@history("api", "adopted", rules=ALL_RULES)
async def test_a_merged_edit_is_undone_once_and_can_be_redone(mesh, a, b):
    then = await begin(mesh, a)
    await edit(mesh, a, **MISTAKE)
    mistake = await latest(a)
    await edit(mesh, b, **OTHER)
    await expect(mesh, views=17)
    assert (await a.node.revert(transaction=mistake)).updated == 1
    assert (await b.node.revert(to_ms=then, by="a")).updated == 1
    undos = [await latest(a), await latest(b)]
    await expect(mesh, **OTHER)
    assert (await b.node.revert(transaction=mistake)).rows == []
    for undo in undos:
        await a.node.revert(transaction=undo)
        await expect(mesh, views=17, body="oops\ntwo\nTHREE")


@history("api")
async def test_undos_that_share_only_some_edits_conflict(mesh, a, b):
    then = mesh.now_ms
    await asyncio.sleep(1)
    await edit(mesh, a, views=15)
    first = await latest(a)
    await edit(mesh, a, views=17)
    await sync_and_part(mesh)
    await a.node.revert(transaction=first)
    await b.node.revert(TABLE, to_ms=then)
    await expect(mesh, conflicts=("views",))
    assert "because two devices undid" in (await card(a)).summary


@history("api", "adopted")
async def test_undoing_a_cells_first_edit(mesh, a, b):
    await mesh.notes.insert(a, "new", title="x")
    await asyncio.sleep(1)
    await edit(mesh, a, "new", views=5, tags='["oops"]')
    mistake = await latest(a)
    await sync_and_part(mesh)
    await edit(mesh, b, "new", views=7, tags='["oops","work"]')
    await a.node.revert(transaction=mistake)
    assert (await mesh.notes.rows(a))["new"]["views"] is None
    await expect(mesh, "new", views=2, tags='["work"]')


@history("adopted")
async def test_undoing_the_first_edit_of_a_default(mesh, a, b):
    for device in (a, b):
        await mesh.notes.sql(device, f"ALTER TABLE {TABLE} ADD stock NOT NULL DEFAULT 10")
        await asyncio.sleep(3)
    await sync_and_part(mesh)
    await a.node.alter_table(TABLE, merge={"stock": "sum"})
    await sync_and_part(mesh)
    await edit(mesh, a, stock=15)
    mistake = await latest(a)
    await sync_and_part(mesh)
    await edit(mesh, b, stock=17)
    await sync_and_part(mesh)
    assert (await a.node.revert(transaction=mistake)).updated == 1
    await expect(mesh, stock=12)


@history("api")
async def test_an_edit_that_a_later_one_overlaps_is_skipped(mesh, a, b):
    then = mesh.now_ms
    await asyncio.sleep(1)
    await edit(mesh, a, body="oops\ntwo\nthree")
    mistake = await latest(a)
    await sync_and_part(mesh)
    await edit(mesh, b, body="oopsie\ntwo\nthree")
    for arguments in ({"transaction": mistake}, {"to_ms": then, "by": "a"}):
        (row,) = (await b.node.revert(**arguments)).rows
        assert (row.action, row.key) == ("skip", {"id": "k"})
        assert "cannot be taken out of a merged value" in row.reason


async def disagree(mesh, a, b):
    await edit(mesh, a, body="uno\ntwo\nthree")
    await edit(mesh, b, body="eins\ntwo\nthree")
    await expect(mesh, conflicts=("body",))
    return (await a.node.conflicts())[0].id


@history("api", "adopted")
async def test_a_decision_keeps_the_other_edits_of_both_sides(mesh, a, b):
    for prefer, word in (("a", "uno"), ("b", "eins")):
        await edit(mesh, a, body=FIRST["body"])
        await sync_and_part(mesh)
        for device, first, then in ((a, "uno", "TWO\nthree"), (b, "eins", "two\nthree\nfour")):
            await edit(mesh, device, body=f"{first}\ntwo\nthree")
            await edit(mesh, device, body=f"{first}\n{then}")
        await expect(mesh, conflicts=("body",))
        await edit(mesh, a, body="eins\ntwo\nthree\nfour\nfive")
        shown = await card(a)
        assert "The edits were not merged, because" in shown.summary
        assert all("Also keeps the other edits" in each.effect for each in shown.choices[:2])
        await a.node.resolve_conflict(shown.conflicts[0], prefer=prefer)
        await expect(mesh, body=f"{word}\nTWO\nthree\nfour\nfive")


@history("api", "adopted")
async def test_a_decision_merges_with_a_concurrent_edit(mesh, a, b):
    for prefer, word in (("a", "uno"), ("b", "eins")):
        await a.node.resolve_conflict(await disagree(mesh, a, b), prefer=prefer)
        await edit(mesh, b, body="eins\ntwo\ndrei")
        await expect(mesh, body=f"{word}\ntwo\ndrei")
        await edit(mesh, a, body=FIRST["body"])
        await sync_and_part(mesh)


@history("api", "adopted")
async def test_equal_decisions_count_once_and_others_conflict(mesh, a, b):
    for device, views in ((a, 1), (b, 2)):
        await mesh.notes.insert(device, "new", views=views)
    await sync_and_part(mesh)
    for device in (a, b):
        await device.node.resolve_conflict((await device.node.conflicts())[0].id, value=3)
    await expect(mesh, "new", views=3)
    conflict = await disagree(mesh, a, b)
    for device in (a, b):
        await device.node.resolve_conflict(conflict, prefer=device.name)
    await expect(mesh, conflicts=("body",))


@history("api")
async def test_a_side_that_cannot_take_a_later_edit_is_refused(mesh, a, b):
    conflict = await disagree(mesh, a, b)
    await edit(mesh, a, body="un\ntwo\nthree\nfour")
    with pytest.raises(UsageError, match="edited since"):
        await a.node.resolve_conflict(conflict, prefer="a")
    await a.node.settle_conflicts([conflict], choice="current")
    await expect(mesh, body="un\ntwo\nthree\nfour")


@history("api", constraint="CHECK (views >= 0)")
async def test_a_card_says_why_a_sum_was_not_merged(mesh, a, b):
    await edit(mesh, a, views=3)
    await edit(mesh, b, views=4)
    await sync_and_part(mesh)
    assert "because the result breaks a constraint" in (await card(a)).summary
    await a.node.resolve_conflict((await a.node.conflicts())[0].id, prefer="a")
    await expect(mesh, views=3)
    for device in (a, b):
        await mesh.notes.insert(device, "new", views=1)
    await sync_and_part(mesh)
    assert "because they do not start from one value" in (await card(a)).summary


async def retire(mesh, authority, at_ms):
    stolen = mesh.members.pop()
    await stolen.stop()
    return await authority.node.retire(stolen.name, at_ms=at_ms)


@history("api", "adopted", devices=3, rules=ALL_RULES)
async def test_retiring_a_device_removes_its_share(mesh, a, b, stolen):
    theft = await begin(mesh, a)
    await edit(mesh, stolen, **MISTAKE)
    await edit(mesh, a, **OTHER)
    await expect(mesh, views=17)
    await edit(mesh, b, views=18)
    await sync_and_part(mesh)
    merges = [each for each in (await a.node.history(TABLE, {"id": "k"})).entries if each.merged]
    assert merges
    assert not any(each.name for each in merges)
    await edit(mesh, b, views=20)
    assert (await retire(mesh, a, theft)).warnings == ()
    await expect(mesh, **OTHER | {"views": 15})
    assert await notices(a) == await notices(b) == []
    await a.node.revert(to_ms=theft)  # a revoked edit never comes back
    await expect(mesh, views=10, body=FIRST["body"], tags="[]", title="{}")


@history("api", "adopted", devices=3)
async def test_a_share_that_cannot_be_removed_is_named(mesh, a, b, stolen):
    theft = await begin(mesh, a)
    await edit(mesh, stolen, views=15, body="oops\ntwo\nthree")
    await sync_and_part(mesh)
    await edit(mesh, a, views=16, body="oopsie\ntwo\nthree")
    (warning,) = (await retire(mesh, a, theft)).warnings
    await expect(mesh, views=11, body="oopsie\ntwo\nthree")
    for text in (warning, *await notices(a), *await notices(b)):
        assert text.endswith(': body of id="k"')
    assert await notices(b)


@history("api", devices=3, constraint="CHECK (views >= 0)")
async def test_a_refused_correction_does_not_stop_a_retirement(mesh, a, b, stolen):
    theft = await begin(mesh, a)
    await edit(mesh, stolen, views=100)
    await sync_and_part(mesh)
    await edit(mesh, a, views=1)
    (warning,) = (await retire(mesh, a, theft)).warnings
    assert warning.endswith('views of id="k"')


@history("api", "adopted", devices=3)
async def test_a_merge_of_a_revoked_edit_that_arrives_later_is_named(mesh, a, b, stolen):
    theft = await begin(mesh, a)
    await edit(mesh, stolen, views=15)
    await edit(mesh, b, views=12)
    await send_bundle(mesh, stolen, b)
    await asyncio.sleep(1)
    await retire(mesh, a, theft)
    await expect(mesh, views=17)
    for device in (a, b):
        (notice,) = await notices(device)
        assert notice.endswith('views of id="k"')


@history("api", devices=3, rules={})
async def test_a_revoked_edit_that_was_repeated_over_an_equal_insert_is_named(mesh, a, b, stolen):
    for device in (stolen, b):
        await mesh.notes.insert(device, "new", title="Bees", views=0)
    await asyncio.sleep(2)
    theft = mesh.now_ms - 1000
    await edit(mesh, stolen, "new", views=15)
    await send_bundle(mesh, stolen, b)
    await asyncio.sleep(10)
    await retire(mesh, a, theft)
    await expect(mesh, "new", views=15)
    for device in (a, b):
        (notice,) = await notices(device)
        assert notice.endswith('views of id="new"')
