"""A conflict can still be resolved either way after its column is migrated, or its parent is replaced."""

import asyncio

import pytest

from meshnode.app_files.adoption.row_identity import key_changes
from meshnode.errors import MeshError, UsageError
from sim.apps.actions import send_bundle
from sim.apps.commands import choose
from sim.apps.profiles import Profile, Rule
from sim.apps.scenarios import TEXT_KEYS, act, play
from sim.apps.schema import Schema, Table

pytestmark = pytest.mark.slow


async def values_typed_just_before_a_migration(mesh):
    a, b = mesh.members
    await act(mesh, b, "sync", "cut")
    await mesh.execute(a, "INSERT INTO t0 (id, a, price) VALUES ('k', 'v1', 1000)")
    await mesh.execute(b, "INSERT INTO t0 (id, a, price) VALUES ('k', 'v2', 900)")
    await asyncio.sleep(1)
    await act(mesh, a, "migrate")
    await act(mesh, b, "connect")
    await asyncio.sleep(10)
    await act(mesh, b, "migrate")


@pytest.mark.parametrize("migration", ["convert", "rename"])
def test_a_conflict_outlives_a_migration(migration):
    schema = Schema([Table("text", ("t0", "t0")), Table("text", ("t0", "t0"))], [(migration, "t0")])
    outcome = play(values_typed_just_before_a_migration, "migrations", schema=schema)
    assert outcome.findings == []


async def rename_of_a_null_whose_edit_the_file_never_showed(mesh):
    a, b = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES ('k', 'v1')")
    await act(mesh, a, "sync", "migrate")
    await mesh.execute(a, "UPDATE t0 SET a = 'v2'")
    await asyncio.sleep(3)
    await act(mesh, a, "migrate", "sync")
    await b.stop()
    await act(mesh, b, "migrate", "migrate")


def test_a_rename_does_not_clear_an_edit():
    schema = Schema([Table("text", ("t0", "t0")), Table("text", ("t0", "t0"))], [("convert", "t1"), ("rename", "t0")])
    outcome = play(rename_of_a_null_whose_edit_the_file_never_showed, "migrations", schema=schema)
    assert outcome.findings == []


async def choice_of_a_parent_whose_id_was_used_again(mesh):
    a, b = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (1, 'v1')", "INSERT INTO t1 (tag) VALUES ('v2')")
    await act(mesh, b, "sync", "cut")
    await mesh.execute(b, "INSERT INTO t0 (id, tag) VALUES (7, 'v3')", "UPDATE t1 SET r0 = 7")
    await asyncio.sleep(1)
    await mesh.execute(a, "UPDATE t1 SET r0 = 1")
    await act(mesh, b, "connect", "sync")
    await mesh.execute(b, "DELETE FROM t0 WHERE id = 7", "INSERT INTO t0 (id, tag) VALUES (7, 'v4')")
    await act(mesh, b, "sync")
    (conflict,) = await b.node.conflicts()
    with pytest.raises(MeshError, match="which is deleted or hidden"):
        await choose(mesh, b, conflict, "b")
    assert [row["r0"] for row in mesh.rows(b)["t1"]] != [7]


def test_a_chosen_reference_does_not_lead_to_the_row_that_has_taken_the_id():
    assert play(choice_of_a_parent_whose_id_was_used_again).findings == []


async def converted_parent_restored_by_an_older_version(mesh):
    a, b, c = mesh.members
    await mesh.execute(a, f"INSERT INTO t0 (id, tag, price) VALUES (1, 'v1', {mesh.history.issue(500)})")
    await act(mesh, a, "sync", "migrate", "sync", "cut")
    await mesh.execute(c, "DELETE FROM t0")
    await act(mesh, c, "cut")
    await mesh.execute(b, "INSERT INTO t1 (tag, r1) VALUES ('v2', 1)")
    await act(mesh, b, "sync")


async def row_renumbered_after_a_rename_that_its_author_lacks(mesh):
    a, b = mesh.members
    await act(mesh, a, "sync", "cut", "migrate")
    await mesh.execute(a, "INSERT INTO t0 (id, tag) VALUES (50, 'v1')")
    await mesh.execute(b, "INSERT INTO t0 (id, tag, a) VALUES (50, 'v2', 'v3')")
    await act(mesh, a, "sync")
    (conflict,) = await a.node.conflicts()
    async with mesh.deciding(a):
        await a.node.resolve_conflict(conflict.id, prefer=conflict.theirs.site)
    assert [row["title"] for row in mesh.rows(a)["t0"]] == [None, "v3"]


def test_a_converted_row_is_not_restored_before_the_migration():
    outcome = play(converted_parent_restored_by_an_older_version, "migrations", devices=3)
    assert outcome.findings == []


def test_a_new_id_keeps_the_value_of_a_renamed_column():
    schema = Schema([Table("rowid", ("t0", "t0")), Table("rowid", ("t0", "t0"))], [("rename", "t0")])
    outcome = play(row_renumbered_after_a_rename_that_its_author_lacks, "migrations", schema=schema)
    assert outcome.findings == []


async def choice_of_a_converted_value_before_the_migration(mesh):
    a, b = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, price) VALUES (1, 500)")
    await act(mesh, a, "sync", "cut", "migrate")
    await mesh.execute(b, "UPDATE t0 SET price = 700")
    await act(mesh, b, "sync")
    (conflict,) = await b.node.conflicts()
    with pytest.raises(UsageError, match="upgrade it first"):
        await b.node.resolve_conflict(conflict.id, prefer=conflict.theirs.site)


def test_a_converted_value_cannot_be_chosen_before_the_migration():
    assert play(choice_of_a_converted_value_before_the_migration, "migrations").findings == []


async def edit_under_the_old_name_of_a_deleted_row(mesh):
    a, b = mesh.members
    await mesh.execute(a, "INSERT INTO t0 (id, tag, a) VALUES ('k', 'v1', 'v2')")
    await act(mesh, a, "sync", "cut", "migrate")
    await mesh.execute(a, "DELETE FROM t0")
    await asyncio.sleep(1)
    await mesh.execute(b, "UPDATE t0 SET a = 'v3'")
    await act(mesh, a, "sync")
    (conflict,) = await a.node.conflicts()
    async with mesh.deciding(a):
        await a.node.resolve_conflict(conflict.id, prefer=conflict.theirs.site)
    assert [row["title"] for row in mesh.rows(a)["t0"]] == ["v3"]


def test_a_deleted_row_returns_with_an_edit_to_a_renamed_column():
    schema = Schema([Table("text", ("t0", "t0")), Table("text", ("t0", "t0"))], [("rename", "t0")])
    assert play(edit_under_the_old_name_of_a_deleted_row, "migrations", schema=schema).findings == []


async def deleted_row_with_values_under_both_names(mesh):
    a, b = mesh.members
    await act(mesh, a, "sync", "cut")
    await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
    await mesh.execute(b, "INSERT INTO t0 (id, a) VALUES ('k', 'v2')")
    await act(mesh, a, "sync", "cut", "migrate")
    await mesh.execute(a, "UPDATE t0 SET title = 'v3'")
    await mesh.execute(b, "DELETE FROM t0")


def test_a_chosen_row_keeps_both_values_of_a_renamed_column():
    schema = Schema([Table("text", ("t0", "t0")), Table("text", ("t0", "t0"))], [("rename", "t0")])
    assert play(deleted_row_with_values_under_both_names, "migrations", schema=schema).findings == []


@pytest.mark.parametrize("migrates_first", [True, False])
def test_a_chosen_row_has_no_conflict_with_a_value_that_its_author_replaced_after_a_rename(migrates_first):
    async def script(mesh):
        a, b, c = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
        await act(mesh, b, "sync", "cut")
        await mesh.execute(a, "UPDATE t0 SET a = 'v2'")
        await asyncio.sleep(10)
        for device in (a, c) if migrates_first else (c, a):
            await act(mesh, device, "migrate")
            await asyncio.sleep(10)
        await mesh.execute(a, "UPDATE t0 SET title = 'v3'")
        await asyncio.sleep(1)
        await mesh.execute(b, "DELETE FROM t0")
        await act(mesh, b, "migrate", "sync")
        (conflict,) = await a.node.conflicts()
        assert conflict.ours.value == {"a": "v2", "title": "v3"}
        async with mesh.deciding(a):
            await a.node.resolve_conflict(conflict.id, prefer=conflict.ours.site)
        assert await a.node.conflicts() == []

    schema = Schema([Table("text", ("t0", "t0")), Table("text", ("t0", "t0"))], [("rename", "t0")])
    assert play(script, "migrations", devices=3, schema=schema).findings == []


async def rename_while_the_file_waits_to_be_matched(mesh):
    a, b = mesh.members
    await act(mesh, a, "sync", "cut")
    await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
    await mesh.execute(b, "INSERT INTO t0 (id, a) VALUES ('k', 'v2')")
    await act(mesh, a, "sync", "cut", "rebuild")
    await a.flush()
    await act(mesh, a, "migrate")


def test_a_choice_follows_a_rename_in_a_file_without_a_base():
    schema = Schema([Table("text", ("t0", "t0")), Table("text", ("t0", "t0"))], [("rename", "t0")])
    assert play(rename_while_the_file_waits_to_be_matched, "migrations", schema=schema).findings == []


def test_a_delete_has_not_seen_an_edit_under_the_former_name_of_a_column():
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(b, "INSERT INTO t0 (id, a) VALUES ('edited', 'v1'), ('seen', 'v2')")
        await act(mesh, a, "sync", "migrate")
        await mesh.execute(a, "UPDATE t0 SET title = 'v3' WHERE id = 'seen'")
        await mesh.execute(b, "UPDATE t0 SET a = 'v4' WHERE id = 'edited'")
        await asyncio.sleep(1)
        await mesh.execute(a, "DELETE FROM t0")
        await asyncio.sleep(1)
        assert [each.key["id"] for each in await a.node.conflicts()] == ["edited"]

    schema = Schema([Table("text", ("t0", "t0"))] * 2, [("rename", "t0")])
    assert play(script, "migrations", schema=schema).findings == []


@pytest.mark.parametrize("migration", ["convert", "derive"])
@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_reader_that_migrates_first_keeps_syncing(migration, is_stopped):
    async def script(mesh):
        a, reader = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag, price) VALUES (1, 'v1', 10), (2, 'v2', 20), (3, 'v3', 30)")
        await act(mesh, a, "sync")
        if is_stopped:
            await reader.stop()
        await act(mesh, reader, "migrate")
        await reader.start()
        result = await reader.node.wait(timeout_s=300)
        assert result.complete
        assert ("reader-waits" in [each.code for each in result.problems]) is is_stopped
        await mesh.execute(a, "UPDATE t0 SET price = 40 WHERE id = 2", "DELETE FROM t0 WHERE id = 3")
        await asyncio.sleep(5)  # or the writes could be part of the migration
        await act(mesh, a, "migrate", "sync")
        await mesh.execute(a, "UPDATE t0 SET b = 'v4'")
        await act(mesh, a, "sync")
        assert [(row["id"], row["b"]) for row in mesh.rows(reader)["t0"]] == [(1, "v4"), (2, "v4")]

    schema = Schema([Table("rowid", ("t0", "t0"))] * 2, [(migration, "t0")])
    assert play(script, "migrations", "reader", schema=schema).findings == []


def test_a_reader_hides_a_row_that_it_has_converted():
    async def script(mesh):
        a, b, reader = mesh.members
        await act(mesh, b, "sync", "cut")
        await mesh.execute(b, "INSERT INTO t0 (id, tag, u) VALUES ('earlier', 'v1', 'same')")
        await asyncio.sleep(1)
        await mesh.execute(a, "INSERT INTO t0 (id, tag, u, price) VALUES ('later', 'v2', 'same', 10)")
        await asyncio.sleep(5)
        await act(mesh, reader, "migrate")
        await asyncio.sleep(5)
        await act(mesh, b, "sync")
        await asyncio.sleep(5)
        assert [row["id"] for row in mesh.rows(reader)["t0"]] == ["earlier"]

    assert play(script, "migrations", "reader", devices=3, schema=TEXT_KEYS).findings == []


@pytest.mark.parametrize("edit_is_later", [False, True])
def test_an_edit_of_a_hidden_row_outlives_a_rename_that_missed_it(edit_is_later):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
        await act(mesh, a, "sync", "cut")
        await mesh.execute(a, "INSERT INTO t0 (id, u) VALUES ('other', 'x')")
        await asyncio.sleep(3)
        await act(mesh, a, *["migrate"] * edit_is_later)
        await mesh.execute(b, "UPDATE t0 SET a = 'v2', u = 'x'")
        await asyncio.sleep(3)
        await mesh.execute(a, "UPDATE t0 SET b = 'v3' WHERE id = 'other'")  # dates a migration after the edit
        await asyncio.sleep(3)
        await act(mesh, a, *["migrate"] * (not edit_is_later), "connect")
        await asyncio.sleep(10)
        await act(mesh, b, "migrate", "sync")
        await mesh.execute(a, "DELETE FROM t0 WHERE id = 'other'")
        await act(mesh, a, "sync")
        assert [row["title"] for row in mesh.rows(a)["t0"]] == ["v2"]

    schema = Schema([Table("text", ("t0", "t0"), uniques=("(u)",))] * 2, [("rename", "t0")])
    assert play(script, "migrations", schema=schema).findings == []


@pytest.mark.parametrize("has_lost_before", [False, True])
def test_a_cell_that_is_cleared_around_a_migration_is_kept_in_a_row_that_has_taken_over_an_id(has_lost_before):
    async def script(mesh):
        a, b, c = mesh.members
        await act(mesh, a, "cut")
        for device, values in ((b, "'v1', 'v2'"), (a, "'v3', 'v4'")):
            await mesh.execute(device, f"INSERT INTO t0 (id, tag, b) VALUES (1, {values})")
            await asyncio.sleep(1)
        await act(mesh, a, "sync")
        if has_lost_before:  # the conflict of b's null then stands for a's too
            await act(mesh, c, "cut")
            for device, value in ((b, "NULL"), (c, "'v5'")):
                await mesh.execute(device, f"UPDATE t0 SET b = {value} WHERE id = 1")
                await asyncio.sleep(1)
            await act(mesh, a, "sync")
            await mesh.execute(b, "UPDATE t0 SET b = 'v6' WHERE id = 1")
            await act(mesh, a, "sync")
        await act(mesh, b, "migrate", "sync")  # a now waits for a pause before it reads a write
        await mesh.execute(a, "UPDATE t0 SET b = NULL WHERE id = 1")
        await act(mesh, a, "migrate")

    schema = Schema([Table("rowid", ("t0", "t0"))] * 2, [("add", "t1")], profile=Profile(dense=("t0", "t1")))
    assert play(script, "migrations", "profile", schema=schema, devices=3).findings == []


async def send(mesh, sender, receiver):
    await asyncio.sleep(5)
    await send_bundle(mesh, sender, receiver)
    await asyncio.sleep(5)


@pytest.mark.parametrize(("is_deleted", "is_marked"), [(False, True), (True, True), (False, False)])
def test_a_migrations_write_to_a_renumbered_rows_old_id_neither_deletes_nor_keeps_it(
    is_deleted, is_marked, monkeypatch
):
    if not is_marked:  # the row must also survive a repeated delete that does not say that it was a key change
        monkeypatch.setattr(key_changes, "mark_if_key_change", lambda _workspace, _row, delete, _earlier: [delete])

    async def script(mesh):
        a, b, c, d = mesh.members
        await act(mesh, a, "sync")
        for device in mesh.members:
            await act(mesh, device, "cut")
        for device, values in ((b, "'v1', 'v2'"), (c, "'v3', 'v4'")):
            await mesh.execute(device, f"INSERT INTO t0 (id, tag, a) VALUES (1, {values})")
            await asyncio.sleep(1)
        await send(mesh, c, a)
        await send(mesh, c, d)
        if is_deleted:
            await mesh.execute(d, "DELETE FROM t0")
        await send(mesh, b, c)  # which renumbers its row
        await send(mesh, c, b)
        await mesh.execute(a, "INSERT INTO t1 (id) VALUES (1)")  # so that its migration is dated after the renumbering
        await act(mesh, a, "migrate")
        await act(mesh, c, "migrate")
        await send(mesh, a, c)  # which deletes the old id again
        if is_deleted:
            await act(mesh, d, "migrate")
            await send(mesh, c, d)
            # A delete that races with a renumbering is a conflict, and the row stays until that is decided.
            (conflict,) = await d.node.conflicts()
            await d.node.resolve_conflict(conflict.id, prefer="d")
            await d.flush()
            assert [row["tag"] for row in mesh.rows(d)["t0"]] == ["v1"]
        await send(mesh, b, a)  # which repeats the migration's write under the new id
        await act(mesh, a, "sync")
        assert [row["title"] for row in mesh.rows(a)["t0"]] == (["v2"] if is_deleted else ["v2", "v4"])

    schema = Schema([Table("rowid", ("t0", "t0"))] * 2, [("rename", "t0")], profile=Profile(dense=("t0",)))
    assert play(script, "migrations", "profile", "database", devices=4, schema=schema).findings == []


def test_a_value_that_lost_before_a_migration_does_not_put_a_later_edit_in_conflict():
    async def script(mesh):
        a, b, c = mesh.members
        await act(mesh, c, "sync", "cut")
        await mesh.execute(c, "INSERT INTO t0 (id, b) VALUES ('k', 'v1')")  # this counts as part of its migration
        await act(mesh, c, "migrate")
        await mesh.execute(a, "INSERT INTO t0 (id, b) VALUES ('k', 'v2')")
        await asyncio.sleep(5)
        await b.stop()
        for value in (1, 2):  # several writes around a migration may have set a value back
            await mesh.execute(b, f"UPDATE t0 SET w = {value}")
            await asyncio.sleep(1)
        await act(mesh, b, "migrate")
        await act(mesh, a, "migrate", "sync")
        await mesh.execute(a, "UPDATE t0 SET b = 'v3'")
        await act(mesh, a, "sync")
        assert [each.kind for each in await b.node.conflicts()] == ["write"]  # between the two inserts

    schema = Schema([Table("text", ("t0", "t0"))] * 2, [("add", "t1")])
    assert play(script, "migrations", devices=3, schema=schema).findings == []


def test_a_parent_is_not_restored_with_the_only_value_that_a_newer_version_has_converted():
    async def script(mesh):
        a, b, c = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, tag, price) VALUES ('k', 'v1', 900), ('other', 'v2', NULL)")
        await act(mesh, a, "sync")
        await asyncio.sleep(5)
        await act(mesh, a, "migrate", "sync")
        await act(mesh, c, "cut")
        await mesh.execute(b, "INSERT INTO t1 (id, tag, r0) VALUES ('child', 'v3', 'k')")
        await mesh.execute(c, "DELETE FROM t0 WHERE id = 'k'")
        await act(mesh, a, "sync")
        await asyncio.sleep(5)

    assert play(script, "migrations", devices=3, schema=TEXT_KEYS).findings == []


@pytest.mark.parametrize("deleter", [0, 1], ids=["by its author", "by another device"])
def test_a_renamed_value_that_has_lost_in_a_merge_stays_listed_when_its_row_is_deleted(deleter):
    async def script(mesh):
        a, b = mesh.members
        await mesh.execute(b, "INSERT INTO t0 (id, tag) VALUES ('k', 'v1')")
        await act(mesh, a, "sync")
        await mesh.execute(a, "UPDATE t0 SET a = 'v2'")
        await asyncio.sleep(5)
        await act(mesh, a, "migrate", "sync")
        await act(mesh, b, "migrate", "sync", "cut")
        await mesh.execute(b, "UPDATE t0 SET u = 'x'")
        await asyncio.sleep(1)
        await mesh.execute(a, "INSERT INTO t0 (id, title, u) VALUES ('m', 'v3', 'x')")
        await act(mesh, b, "connect", "sync")
        assert [{each.ours.value, each.theirs.value} for each in await a.node.conflicts()] == [{"v2", "v3"}]
        await mesh.execute(mesh.members[deleter], "DELETE FROM t0")

    profile = Profile({"t0": Rule(("u",), "merge")})
    schema = Schema([Table("text", ("t0", "t0"))] * 2, [("rename", "t0")], profile=profile)
    assert play(script, "migrations", "database", "declared_versions", schema=schema).findings == []


def test_a_deleted_row_is_listed_with_its_cleared_cell_instead_of_a_renames_outdated_copy():
    async def script(mesh):
        a, b, c = mesh.members
        await mesh.execute(a, "INSERT INTO t0 (id, a) VALUES ('k', 'v1')")
        await asyncio.sleep(5)
        await act(mesh, a, "sync", "cut")
        await act(mesh, c, "cut", "migrate")
        await mesh.execute(a, "UPDATE t0 SET a = NULL")
        await asyncio.sleep(1)
        await mesh.execute(b, "DELETE FROM t0")
        await asyncio.sleep(1)
        await mesh.execute(a, "UPDATE t0 SET b = 'v3'")
        await act(mesh, a, "sync")
        rows = [side.value for each in await c.node.conflicts() for side in (each.ours, each.theirs) if side.value]
        assert any(row.get("b") == "v3" for row in rows)
        assert not any("v1" in row.values() for row in rows)

    schema = Schema([Table("text", ("t0", "t0"))] * 2, [("rename", "t0")])
    features = "migrations", "database", "declared_versions", "accepts"
    assert play(script, *features, schema=schema, devices=3).findings == []
