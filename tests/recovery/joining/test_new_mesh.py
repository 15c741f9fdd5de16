"""Two devices shut out a lost authority by moving to a new mesh."""

import sqlite3
from contextlib import closing
from itertools import chain

import pytest
from support.adopted_homes import select
from support.blobs import data, read
from support.folder import paired, settle
from support.nodes import TABLE, until
from support.separate import invite, separate, synced, titles, write
from support.table_mesh import devices
from support.waiting import eventually, moment

from meshnode import join
from meshnode.errors import MembershipError, UsageError

pytestmark = pytest.mark.slow

SCHEMA = """
CREATE TABLE albums (id INTEGER PRIMARY KEY, title TEXT UNIQUE, plays INTEGER DEFAULT 0, size INTEGER DEFAULT 0);
CREATE TABLE tracks (id INTEGER PRIMARY KEY, album_id INTEGER REFERENCES albums, name TEXT);
CREATE TABLE settings (name TEXT PRIMARY KEY, value TEXT);
CREATE TRIGGER counts AFTER INSERT ON tracks BEGIN UPDATE albums SET size = size + 1 WHERE id = new.album_id; END;
"""
ALBUMS = "SELECT title, plays, name FROM albums LEFT JOIN tracks ON album_id = albums.id ORDER BY 1, 3"


def run(file, script):
    with closing(sqlite3.connect(file, timeout=60)) as db:
        db.executescript(script)


def album(title):
    return (
        f"INSERT INTO albums (title) VALUES ('{title}');"
        f"INSERT INTO tracks (album_id, name) VALUES (last_insert_rowid(), 'of {title}');"
    )


@pytest.fixture
async def mesh(tmp_path):
    async with devices(tmp_path) as made:
        for name in ("desk", "lap", "phone"):
            await made.start(name)
        yield made


async def lose_desk(mesh):
    """Stop the first device, and part the two others."""
    await mesh.sync()
    await mesh.stop("desk")
    await mesh.nodes["phone"].set_online(False)
    await moment()
    return mesh.nodes["lap"], mesh.nodes["phone"]


async def follow(node, leader):
    await node.set_online(True)
    await node.join(await invite(leader), leave_members=True)
    await synced(node, leader, node)


async def adopt_everywhere(mesh, script, **options):
    files = [mesh.folder / f"{name}.db" for name in mesh.nodes]
    for node, file in zip(mesh.nodes.values(), files, strict=True):
        run(file, script)
        await node.adopt_file(file, **{"whole": False, **options})
        await mesh.sync()
    return files


async def test_each_device_keeps_its_unsent_writes_and_only_true_conflicts_are_listed(mesh):
    desk = mesh.nodes["desk"]
    keys = ("same", "lap_edits", "phone_edits", "both_edit", "lap_deletes", "phone_deletes", "edited_later")
    await write(desk, **dict.fromkeys(keys, "desk"))
    attachment = await desk.add_attachment(data(1))
    await desk.put(TABLE, {"id": "same"}, {"body": str(attachment)})
    lap, phone = await lose_desk(mesh)
    for node, name in ((lap, "lap"), (phone, "phone")):
        await write(node, **dict.fromkeys((f"{name}_adds", f"{name}_edits", "both_edit"), name))
        await node.remove(TABLE, {"id": f"{name}_deletes"})
    with pytest.raises(MembershipError):
        await lap.retire("desk")
    assert (await lap.preview_retirement("desk")).needs_new_mesh

    moved = await lap.move_to_new_mesh("desk")

    assert (moved.without, moved.to_pair) == ("desk", ("phone",))
    assert [(each.name, each.role) for each in await lap.members()] == [("lap", "authority")]
    assert len(await lap.notices(kind="left-behind")) == 1
    await write(lap, edited_later="lap")
    await follow(phone, lap)
    assert await lap.notices(kind="left-behind") == []
    for node in (lap, phone):
        assert await titles(node) == {
            "same": "desk",
            **dict.fromkeys(("lap_adds", "lap_edits", "edited_later"), "lap"),
            **dict.fromkeys(("phone_adds", "phone_edits", "both_edit"), "phone"),
        }
        assert [each.key["id"] for each in await node.conflicts()] == ["both_edit"]
        assert await read(node, attachment) == data(1)
    await lap.set_role("phone", "authority", recovery=moved.recovery_key)


@pytest.mark.parametrize("both_move", [False, True])
async def test_adopted_rows_keep_their_ids_and_are_not_doubled(mesh, both_move):
    desk_file, lap_file, phone_file = await adopt_everywhere(mesh, SCHEMA)
    run(desk_file, "".join(map(album, "abcd")) + "INSERT INTO settings VALUES ('theme', 'dark')")
    await mesh.sync()
    run(desk_file, "UPDATE albums SET plays = plays + 5")
    lap, phone = await lose_desk(mesh)
    ids = select(phone_file, "SELECT id FROM albums WHERE title < 'd' ORDER BY 1")
    changed = "SELECT albums.id, tracks.id FROM albums JOIN tracks ON album_id = albums.id WHERE title IN ('b', 'd')"
    changed_on_phone = set(chain(*select(phone_file, changed)))
    run(lap_file, album("lap") + "UPDATE albums SET title = 'a2' WHERE title = 'a'")
    run(phone_file, album("phone") + "UPDATE albums SET title = 'b2', plays = 6 WHERE title = 'b'")
    run(phone_file, "DELETE FROM tracks WHERE name = 'of d'; DELETE FROM albums WHERE title = 'd'")

    await lap.move_to_new_mesh("desk")
    if both_move:
        await phone.move_to_new_mesh("desk")
    run(lap_file, "UPDATE albums SET plays = 7 WHERE title = 'c'")
    await follow(phone, lap)
    run(phone_file, "UPDATE settings SET value = 'light'; UPDATE albums SET plays = 8 WHERE title = 'a2'")
    await synced(phone, lap)

    for node, file in ((lap, lap_file), (phone, phone_file)):
        assert select(file, ALBUMS) == [
            ("a2", 8, "of a"),
            ("b2", 6, "of b"),
            ("c", 7, "of c"),
            ("lap", 0, "of lap"),
            ("phone", 0, "of phone"),
        ]
        assert select(file, "SELECT id FROM albums WHERE title < 'd' ORDER BY 1") == ids
        assert select(file, "SELECT DISTINCT size, value FROM albums, settings") == [(1, "light")]
        # A second move no longer knows which writes the device's unsent ones have replaced.
        in_conflict = {each.key.get("id") for each in await node.conflicts()}
        assert in_conflict <= changed_on_phone if both_move else not in_conflict


async def test_open_conflicts_move_too(mesh):
    desk_file, lap_file, phone_file = await adopt_everywhere(mesh, SCHEMA)
    run(desk_file, album("a"))
    await mesh.sync()
    await mesh.nodes["lap"].set_online(False)
    for file in (desk_file, lap_file):
        run(
            file,
            f"UPDATE tracks SET name = '{file.stem}'; INSERT INTO albums (title, plays) VALUES ('x', {len(file.stem)})",
        )
        await moment()
    lap, phone = await lose_desk(mesh)
    before = select(lap_file, ALBUMS)
    assert sorted(each.table for each in await lap.conflicts()) == ["albums", "tracks"]

    await lap.move_to_new_mesh("desk")
    await follow(phone, lap)

    for node, file in ((lap, lap_file), (phone, phone_file)):
        assert select(file, ALBUMS) == before
        assert sorted(each.table for each in await node.conflicts()) == ["albums", "tracks"]
    (conflict,) = (each for each in await lap.conflicts() if each.table == "tracks")
    await lap.resolve_conflict(conflict.id, value="desk")
    await synced(lap, phone)
    assert select(phone_file, "SELECT name FROM tracks") == [("desk",)]


async def test_a_whole_file_goes_on_from_its_newest_version(mesh):
    desk_file, lap_file, phone_file = await adopt_everywhere(mesh, SCHEMA, whole=True)
    run(desk_file, album("a"))
    lap, phone = await lose_desk(mesh)
    run(phone_file, album("b"))

    await lap.move_to_new_mesh("desk")
    await follow(phone, lap)
    run(lap_file, album("c"))
    await synced(lap, phone)

    for node, file in ((lap, lap_file), (phone, phone_file)):
        assert select(file, "SELECT title FROM albums") == [("a",), ("b",), ("c",)]
        assert await node.conflicts() == []


async def start_application(node, file, version):
    db = await node.database(file, merge={"lists.done": "sum"})
    async with db.migration(version):
        with closing(db.connect()) as connection:
            (had,) = connection.execute("PRAGMA user_version").fetchone()
            steps = (
                "CREATE TABLE lists (id INTEGER PRIMARY KEY, name TEXT, done INTEGER DEFAULT 0, price INTEGER);"
                "INSERT INTO lists (name, price) VALUES ('Inbox', 1);",
                "UPDATE lists SET price = price * 100;",
            )
            connection.executescript(f"BEGIN; {''.join(steps[had:version])} PRAGMA user_version = {version}; COMMIT")
    return db


def execute(db, sql):
    with closing(db.connect()) as connection, connection:
        return [*map(tuple, connection.execute(sql))]


async def test_an_own_database_keeps_its_starter_rows_migrations_and_sums(mesh):
    dbs = {}
    for version in (1, 2):
        for name, node in mesh.nodes.items():
            dbs[name] = await start_application(node, mesh.folder / f"{name}.db", version)
            execute(dbs[name], f"INSERT INTO lists (name, price) VALUES ('{name}{version}', {100 ** (version - 1)})")
            await mesh.sync()
    execute(dbs["desk"], "UPDATE lists SET done = done + 5")
    lap, phone = await lose_desk(mesh)
    del dbs["desk"]
    everything = "SELECT name, done, price FROM lists ORDER BY 1"
    before = execute(dbs["lap"], everything)
    assert len(before) == 7

    await lap.move_to_new_mesh("desk")
    await follow(phone, lap)
    await phone.set_online(False)
    for db in dbs.values():
        execute(db, "UPDATE lists SET done = done + 1")
    await mesh.sync()
    async with separate(mesh.folder / "new") as new:
        db = await start_application(new, mesh.folder / "new.db", 2)
        await new.join(await invite(lap))
        await synced(new, lap, new)
        for each in (db, *dbs.values()):
            assert execute(each, everything) == [(name, 7, 100) for name, _, _ in before]
        assert await new.conflicts() == await lap.conflicts() == []


async def test_unsent_increments_are_not_taken_for_one(mesh):
    dbs = {name: await start_application(node, mesh.folder / f"{name}.db", 1) for name, node in mesh.nodes.items()}
    lap, phone = await lose_desk(mesh)
    for name in ("lap", "phone"):
        execute(dbs[name], "UPDATE lists SET done = done + 1")
        await moment()

    await lap.move_to_new_mesh("desk")
    await follow(phone, lap)

    assert [each.column for each in await lap.conflicts()] == ["done"]


async def test_changes_of_a_newer_version_stop_the_move_until_the_upgrade(mesh):
    dbs = {name: await start_application(node, mesh.folder / f"{name}.db", 1) for name, node in mesh.nodes.items()}
    await mesh.sync()
    await start_application(mesh.nodes["desk"], mesh.folder / "desk.db", 2)
    execute(dbs["desk"], "INSERT INTO lists (name, price) VALUES ('new', 200)")
    lap, _ = await lose_desk(mesh)

    with pytest.raises(UsageError, match="upgrade the application"):
        await lap.move_to_new_mesh("desk")

    await start_application(lap, mesh.folder / "lap.db", 2)
    await lap.move_to_new_mesh("desk")
    await synced(lap)
    assert execute(dbs["lap"], "SELECT price FROM lists ORDER BY 1") == [(100,), (200,)]


async def test_a_device_that_the_thief_has_retired_can_still_move(mesh):
    await write(mesh.nodes["lap"], mine="lap")
    await mesh.sync()
    lap = mesh.nodes["lap"]
    await mesh.nodes["desk"].retire("lap")

    async def knows():
        return any(each.own and each.retired for each in await lap.members())

    await until(lap, knows)
    assert (await lap.preview_retirement("desk")).needs_new_mesh
    with pytest.raises(UsageError, match="cannot shut itself out"):
        await lap.move_to_new_mesh("lap")

    await lap.move_to_new_mesh("desk")

    await write(lap, later="lap")
    await follow(mesh.nodes["phone"], lap)
    assert await titles(mesh.nodes["phone"]) == {"mine": "lap", "later": "lap"}


async def test_the_sync_folder_serves_the_new_mesh_and_not_the_lost_device(tmp_path):
    lost, lap, phone = await paired(tmp_path, *[tmp_path / "cloud"] * 3)
    await settle(lost, lap, phone)
    await lost.visit(last="lost")
    async with lap.on() as leader:
        await leader.move_to_new_mesh("device0")
        async with separate(phone.home) as follower:
            await follower.join(await invite(leader), leave_members=True)
            await follower.set_online(False)

    await lap.visit(secret1="lap")
    await phone.visit(secret2="phone")
    await lost.visit(stolen="thief")
    await settle(lost, lap, phone)

    assert await lap.visit() == await phone.visit() == {"last": "lost", "secret1": "lap", "secret2": "phone"}
    assert await lost.visit() == {"last": "lost", "stolen": "thief"}


async def test_a_device_that_is_left_behind_learns_how_to_follow(mesh):
    lap, phone = await lose_desk(mesh)
    await lap.move_to_new_mesh("desk")
    await phone.set_online(True)

    (notice,) = await eventually(lambda: phone.notices(kind="member-moved"))
    assert notice.site == (await lap.status()).site
    assert "meshnode join INVITE --merge --leave-members" in notice.sample
    await follow(phone, lap)
    assert await phone.notices(kind="member-moved") == await lap.notices(kind="member-moved") == []


async def test_the_notice_ends_if_another_authority_admits_the_device(mesh):
    tablet = await mesh.start("tablet")
    lap, phone = await lose_desk(mesh)
    await lap.move_to_new_mesh("desk")
    await follow(tablet, lap)
    await lap.set_role("tablet", "authority")
    await synced(lap, tablet)
    assert len(await lap.notices(kind="left-behind")) == 1

    await follow(phone, tablet)
    await synced(tablet, lap)
    assert await lap.notices(kind="left-behind") == []


async def test_the_notice_ends_if_the_device_is_paired_with_a_new_key(mesh):
    lap, _ = await lose_desk(mesh)
    await lap.move_to_new_mesh("desk")
    await join(mesh.folder / "another", await invite(lap), name="another")
    assert len(await lap.notices(kind="left-behind")) == 1

    await join(mesh.folder / "reinstalled", await invite(lap), name="phone")
    assert await lap.notices(kind="left-behind") == []
