"""Ordinary use of a whole file on real nodes: adopting, taking turns, history and release."""

import asyncio
import os
import sqlite3
from contextlib import closing

import pytest
from support import folder
from support.waiting import moment
from support.whole_files import BALLAST, SCHEMA, WholeFile, crash, eventually, execute, notes, query, sharing, sync

from meshnode import NotFoundError, RegistrationError, UsageError
from meshnode.app_files.whole_files import pages, retention, unused_space

pytestmark = pytest.mark.slow

ODD_SCHEMA = """CREATE TABLE card(id INTEGER PRIMARY KEY, data BLOB); CREATE TABLE side(card, text);
CREATE VIRTUAL TABLE search USING fts5(text); CREATE TABLE media(desc); CREATE INDEX by_desc ON media(desc)"""
TURN = """INSERT INTO card(data) SELECT CAST(json_object('previous', max(id)) AS BLOB) FROM card;
INSERT INTO side VALUES (last_insert_rowid(), 'word{0}'); INSERT INTO search VALUES ('word{0}');
CREATE TABLE added{0}(x); PRAGMA user_version = {0}"""


async def stored_bytes(device):
    return (await device.node.status()).blobs.used_bytes


@pytest.mark.parametrize("mode", ["delete", "wal"])
async def test_each_file_ends_as_one_file_used_alone_would(mesh, tmp_path, mode):
    def view(path):
        pragmas = ("pragma_user_version", "pragma_schema_version", "pragma_journal_mode")
        return [query(path, f"SELECT * FROM {each}") for each in ("sqlite_master", "card", "search('word*')", *pragmas)]

    script = f"PRAGMA journal_mode = {mode}; {ODD_SCHEMA}"
    alone, (a, b) = execute(tmp_path / "alone.db", script), await sharing(mesh, tmp_path, script)
    for turn, device in enumerate((a, b, b, a), 1):
        device.do(TURN.format(turn))
        execute(alone, TURN.format(turn))
        for each in (device, a, b):
            assert (await each.node.wait(timeout_s=30)).complete
    assert view(a.path) == view(b.path) == view(alone)
    assert len(await a.versions()) == 5
    for device in (a, b):
        assert os.listdir(device.path.parent) == ["app.db"]
        assert (device.copies, await device.node.conflicts(), (await device.node.check()).count) == ([], [], 0)


async def test_a_quiet_file_syncs_unasked_and_an_open_one_is_not_replaced(pair):
    a, b = pair
    with closing(sqlite3.connect(a.path)) as writing, closing(sqlite3.connect(b.path)):
        writing.executescript("PRAGMA journal_mode = WAL; INSERT INTO note VALUES ('in the WAL')")

        async def waits_for_close():
            return (await b.file()).waits_for == "close"

        await eventually(waits_for_close)
        assert ((await b.file()).may_open, b.notes) == (False, [])
    await eventually(lambda: b"in the WAL" in b.path.read_bytes())
    await sync(a, b)
    assert len(await a.versions()) == 2


async def test_status_says_whether_to_open_it(mesh, pair):
    a, _ = pair
    await mesh.wait_synced()
    assert (await a.is_advised("You may open it here.")).may_open
    await mesh.partition()
    assert (await a.file()).advice.startswith("You may open it here, unless it was changed on b (not connected, last")


async def test_an_idle_node_does_not_open_the_file(pair, monkeypatch):
    a, b = pair
    await a.write("x")
    await sync(a, b)
    opened, connect = [], sqlite3.connect
    monkeypatch.setattr(sqlite3, "connect", lambda name, **options: opened.append(name) or connect(name, **options))
    await a.node.add_table("other", {"id": "TEXT"}, {})
    await sync(a, b)
    await asyncio.sleep(0.4)  # several polls
    assert [each for each in opened if "app.db" in str(each)] == []


async def test_only_changed_pages_are_stored_whatever_happens_to_the_file(mesh, tmp_path, monkeypatch):
    monkeypatch.setattr("meshnode.app_files.whole_files.writing.MAX_CHAIN", 6)
    a, b = await sharing(mesh, tmp_path, f"{SCHEMA}; {BALLAST.format(700)}")
    before = await stored_bytes(b)
    for number in range(10):
        await a.write(number)
    await sync(a, b)
    assert await stored_bytes(b) - before < 100_000
    for script in (
        "DELETE FROM photo WHERE rowid > 600; VACUUM",
        "PRAGMA page_size = 512; VACUUM",
        "DROP TABLE photo; VACUUM",
    ):
        b.do(script)
        await sync(b, a)
        (cleared := tmp_path / "cleared.db").write_bytes(b.path.read_bytes())
        unused_space.clear(cleared, pages.no_progress)
        assert a.path.read_bytes()[100:] == cleared.read_bytes()[100:]


async def test_changes_by_rename_by_a_crashed_application_and_while_stopped(mesh, pair):
    a, b = pair
    a.do(f"VACUUM INTO '{a.path}.new'")
    execute(f"{a.path}.new", "INSERT INTO note VALUES ('renamed')")
    os.replace(f"{a.path}.new", a.path)
    await sync(a, b)
    await b.node.close()
    crash(b.path, "PRAGMA journal_mode = WAL; INSERT INTO note VALUES ('crashed')")
    b.node = await mesh.restart(b.node)
    await sync(b, a)
    await a.write("last")
    await sync(a, b)
    assert os.listdir(b.path.parent) == ["app.db"]
    assert b.notes == ["renamed", "crashed", "last"]


async def test_existing_files(mesh, tmp_path):
    a, b = (WholeFile(node, tmp_path / f"files{at}" / "app.db") for at, node in enumerate(mesh))
    a.do(f"{SCHEMA}; INSERT INTO note VALUES ('a')")
    b.do(f"{SCHEMA}; INSERT INTO note VALUES ('b')")
    assert "no version has arrived" in (await b.adopt(existing="replace")).waiting
    await a.adopt(dry_run=True)
    assert await a.node.adopted_files() == await b.versions() == []
    await a.adopt()
    await sync(a, b)
    assert (b.notes, [notes(each) for each in b.copies], len(await a.versions())) == (["a"], [["b"]], 1)
    assert (await b.file()).backup == str(b.copies[0])

    await b.node.release_file()
    b.add("while released")
    assert (await b.node.status()).available[0].description == "a syncs the whole database 'app.db'"
    assert (await b.adopt(dry_run=True)).question == "existing"
    await b.adopt()
    await a.conflict()


async def test_history_and_revert(pair):
    a, b = pair
    await a.write("one")
    await a.node.add_table("other", {"id": "TEXT"}, {"x": "TEXT"})
    await a.node.put("other", {"id": "1"}, {"x": "y"})
    between = await moment()
    await a.write("two")
    await sync(a, b)
    listed = (await a.node.activity()).transactions
    assert [each.rows[0].action for each in listed] == ["version", "insert", "version", "version"]
    for at, each in enumerate(listed):
        assert (await a.node.activity(before=each.id)).transactions == listed[at + 1 :]

    preview = await b.node.preview_revert(transaction=listed[-1].id)
    assert (preview.changed_text, b.notes) == ("1 file", ["one", "two"])
    await b.node.revert(transaction=listed[-1].id, previewed=preview.position)
    assert b.notes == []
    assert (await b.node.revert(transaction=listed[0].id, previewed=preview.position)).skipped == 1
    await sync(b, a)
    assert (await a.node.revert(to_ms=between)).changed_text == "1 file"
    await sync(a, b)
    assert a.notes == b.notes == ["one"]
    assert [each.rows[0].label for each in (await a.node.activity()).transactions[:3]] == [
        "revert of app.db",
        "revert of app.db",
        "edit of app.db",
    ]
    assert (await a.node.revert(to_ms=1, file=a.path)).rows[0].reason == "no version from that time is kept"


async def test_old_versions_are_freed_everywhere_and_late_devices_catch_up(mesh, pair, tmp_path, monkeypatch):
    monkeypatch.setattr(retention, "KEPT_VERSIONS", 3)
    monkeypatch.setattr(retention, "worth_keeping", lambda *_: [])
    a, b = pair
    relay, oldest = WholeFile(await mesh.add("relay"), tmp_path / "none" / "app.db"), (await a.versions())[0]
    await mesh.partition(b.node)
    for number in range(14):
        await a.write(number)
    assert oldest not in await a.versions()
    assert 3 <= len(await a.versions()) <= 6

    async def has_freed(device):
        expected = (await a.versions())[: 1 if device is late else None]  # a new device gets no older version
        return 0 < (await device.node.status()).blobs.stored <= 6 and await device.versions() == expected

    await mesh.heal()
    late = WholeFile(await mesh.add("late"), tmp_path / "late" / "app.db")
    await late.adopt()
    await sync(a, b, late)
    assert len(a.notes) == 14
    assert (b.notes, late.notes, b.copies) == (a.notes, a.notes, [])
    for device in (a, b, relay, late):
        await eventually(lambda device=device: has_freed(device))
        assert (await device.node.check()).count == 0


async def test_the_preview_of_another_application_has_nothing_to_put_back(mesh, tmp_path):
    a, b = map(WholeFile, mesh, (tmp_path / "bookmarks.db", tmp_path / "repo.fossil"), strict=False)
    a.do(SCHEMA), b.do("CREATE TABLE blob(content); INSERT INTO blob VALUES (1)")
    await a.adopt()

    async def knows_the_file():
        return any(each.file_name for each in (await b.node.status()).available)

    await eventually(knows_the_file)
    (warning,) = (await b.node.adopt_file(b.path, whole=True, schema="main", dry_run=True)).warnings
    assert warning.endswith("If so, correct the path, or choose another name with `--schema`")


async def test_replacing_the_file_of_another_application_later_warns(mesh, tmp_path):
    a, b = map(WholeFile, mesh, (tmp_path / "bookmarks.db", tmp_path / "repo.fossil"), strict=False)
    a.do(SCHEMA), b.do("CREATE TABLE blob(content); INSERT INTO blob VALUES (1)")
    view = await b.adopt(existing="replace")
    assert (view.mesh_file_name, view.warnings) == ("", [])
    await a.adopt()
    await sync(a, b)
    assert "another application than 'bookmarks.db'" in (await b.node.notices(kind="replaced"))[0].sample
    assert any("another application" in each and "--schema" in each for each in (await b.node.status()).warnings)


async def test_a_conflict_names_files_whose_names_differ(mesh, tmp_path):
    a, b = map(WholeFile, mesh, (tmp_path / "bookmarks.db", tmp_path / "repo.fossil"), strict=False)
    a.do(SCHEMA), b.do("CREATE TABLE blob(content)")
    await a.adopt(), await b.adopt(schema="main", existing="edited")
    card = await a.conflict()
    assert {side.heading for side in card.sides} == {
        "Changed on a (in 'bookmarks.db')",
        "Changed on b (in 'repo.fossil')",
    }
    assert "different applications" in card.summary


async def test_several_files_and_the_rules_for_names(mesh, pair, tmp_path):
    a, b = pair
    second, rows = (
        execute(tmp_path / "second.db", SCHEMA),
        execute(tmp_path / "rows.db", "CREATE TABLE t(id PRIMARY KEY)"),
    )
    for whole in (True, None):
        with pytest.raises(RegistrationError, match="--schema"):
            await a.node.adopt_file(second, whole=whole)
    for options in ({"existing": "merge"}, {"profile": "anki"}, {"schema": "a.b"}):
        with pytest.raises(UsageError):
            await a.node.adopt_file(second, whole=True, **{"schema": "second", **options})
    with pytest.raises(UsageError, match="own files"):
        await a.node.adopt_file(a.node.home.database_path, whole=True, schema="own")
    await a.node.adopt_file(second, whole=True, schema="second")
    await a.node.adopt_file(rows, whole=False, schema="rows")
    await b.node.set_config({"attachments_on_demand": ["second.*"]})
    await b.node.adopt_file(tmp_path / "new" / "other-name.db", whole=True, schema="second")
    await mesh.wait_synced()
    assert query(tmp_path / "new" / "other-name.db", "SELECT * FROM setting") == [("default",)]
    with pytest.raises(RegistrationError, match="a syncs a database by rows"):
        await b.node.adopt_file(tmp_path / "x.db", whole=True, schema="rows")
    with pytest.raises(UsageError, match="several"):
        await b.node.release_file()

    await b.node.release_file(b.path)
    await a.node.release_file(rows)
    await mesh.wait_synced()
    with pytest.raises(RegistrationError, match="syncs whole"):
        await b.node.adopt_file(b.path, whole=False)
    await a.node.release_file(a.path)
    assert (await a.node.adopt_file(rows, whole=True, schema="rows")).whole
    assert (await a.node.adopt_file(rows)).whole  # it keeps its mode


async def test_a_device_that_forgot_whole_is_told_so(mesh, tmp_path):
    a, b = map(WholeFile, mesh, (tmp_path / "a.db", tmp_path / "b.db"), strict=False)
    for device in (a, b):
        device.do("CREATE TABLE note(id INTEGER PRIMARY KEY, body); INSERT INTO note VALUES (1, 'x')")
    await mesh.partition()
    await a.adopt()
    await b.node.adopt_file(b.path, whole=False, existing="replace")
    await mesh.heal()
    await eventually(b.versions)
    waited, status = await b.node.wait(timeout_s=0.3), await b.node.status()
    diagnosed = " ".join(each.found for each in (await b.node.doctor(["adopted"])).findings)
    for text in (waited.reason, status.files[0].problem, diagnosed):
        assert "a syncs the whole database 'a.db'" in text
        assert "--whole --existing replace" in text
        assert "--local" not in text
    await b.node.release_file()
    await b.adopt(existing="replace")
    await sync(a, b)


async def test_switching_to_rows_needs_a_release_on_every_device(mesh, tmp_path):
    a, b = await sharing(mesh, tmp_path, "CREATE TABLE note(id INTEGER PRIMARY KEY, body)")
    a.do("INSERT INTO note VALUES (1, 'x'), (2, 'y')")
    await sync(a, b)
    await a.node.release_file()
    with pytest.raises(RegistrationError, match="to switch to rows, first release it on every device"):
        await a.node.adopt_file(a.path, whole=False)
    await b.node.release_file()
    await mesh.wait_synced()
    await a.node.adopt_file(a.path, whole=False)
    await mesh.wait_synced()
    await b.node.adopt_file(b.path, existing="copy")
    a.do("UPDATE note SET body = 'a' WHERE id = 1")
    b.do("UPDATE note SET body = 'b' WHERE id = 2")
    for device in (a, b, a):
        assert (await device.node.wait(timeout_s=30)).complete
    assert query(a.path, "SELECT * FROM note") == query(b.path, "SELECT * FROM note") == [(1, "a"), (2, "b")]


async def test_a_moved_file_must_be_released_first(pair):
    a, _ = pair
    old, a.path = a.path, a.path.rename(a.path.with_name("moved.db"))
    with pytest.raises(RegistrationError, match="is missing: if it has moved, release it first"):
        await a.adopt()
    await a.node.release_file(old)
    await a.adopt()
    await sync(*pair)
    assert len(await a.versions()) == 1


async def test_adopting_again_raises_no_notice(mesh, pair):
    a, b = pair
    await b.node.release_file()
    await mesh.wait_synced()
    await b.adopt()
    await mesh.wait_synced()
    assert await a.node.notices(kind="resurrected") == []


async def test_a_device_that_is_switched_off_is_no_mismatch(mesh, tmp_path):
    a, b = mesh
    await b.add_table("other", {"id": "TEXT"}, {"x": "TEXT"})
    await mesh.wait_synced()
    await b.close()
    await a.adopt_file(execute(tmp_path / "app.db", SCHEMA), whole=True)
    assert [each for each in (await a.wait(timeout_s=0)).mismatches if "meshnode-versions" in each.table] == []


async def test_a_mistyped_path_is_refused_on_the_only_device(mesh, tmp_path):
    alone = await mesh.add("alone", paired=False)
    with pytest.raises(NotFoundError):
        await alone.adopt_file(tmp_path / "typo.db", whole=True)


async def test_through_a_sync_folder(tmp_path):
    homes = await folder.paired(tmp_path, tmp_path / "shared", tmp_path / "shared")
    paths = [execute(tmp_path / "a.db", SCHEMA), tmp_path / "b.db"]
    for at, body in ((0, "first"), (1, "second"), (0, "third"), (1, "")):
        async with homes[at].on() as node:
            await node.adopt_file(paths[at], whole=True)
            await folder.sync(node)
            if body:
                execute(paths[at], f"INSERT INTO note VALUES ('{body}')")
    assert notes(paths[1]) == ["first", "second", "third"]


async def test_switching_to_rows_keeps_the_table_of_versions_out_of_the_file(mesh, tmp_path):
    device = WholeFile(next(iter(mesh)), tmp_path / "app.db")
    device.do("CREATE TABLE note (body TEXT PRIMARY KEY); INSERT INTO note VALUES ('Monday')")
    await device.adopt()
    for _ in range(2):
        await device.node.release_file()
        await device.node.adopt_file(device.path, whole=False)
        await device.node.wait_synced()
        assert query(device.path, "SELECT name FROM sqlite_master WHERE name = 'meshnode-versions'") == []
    assert await device.node.conflicts() == []
