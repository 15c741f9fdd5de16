"""Files that belong together have one version and one conflict, and are never installed or published in part."""

import asyncio
import os
import shutil

import pytest
from support.command import meshnode
from support.whole_files import BALLAST, SCHEMA, Unit, contents, execute, notes, sharing_unit, sync

from meshnode import NotFoundError, UsageError
from meshnode.app_files.whole_files import replacement
from meshnode.app_files.whole_files.versions import PLAIN_BYTES
from meshnode.runtime.storage import wall_ms

pytestmark = pytest.mark.slow


@pytest.fixture
async def units(mesh, tmp_path):
    return await sharing_unit(mesh, tmp_path)


async def test_changes_to_different_files_are_one_conflict(mesh, units, tmp_path):
    a, b = units
    await mesh.partition()
    await a.write("tag")
    execute(b.paths[1], "UPDATE setting SET value = 'dark'")
    await b.round()
    await mesh.heal()
    card = await b.conflict()
    await b.round()
    assert contents(b.paths) == [[], [], []]
    assert {side.heading: [each.column for each in side.fields] for side in card.sides} == {
        "Changed on a": ["app.db: note", "data.db: note", "list.txt"],
        "Changed on b": ["data.db: setting"],
    }
    await b.node.save_version((await a.file()).version, tmp_path / "saved")
    assert contents(sorted((tmp_path / "saved").iterdir())) == [["tag"]] * 3
    await b.node.resolve_conflict(card.conflicts[0], prefer="a")
    assert (contents(b.paths), len(b.copies), (await b.node.check()).count) == ([["tag"]] * 3, 2, 0)


async def test_paths_match_by_name_or_position_and_one_file_grows_without_moving_the_others(mesh, tmp_path):
    a, b = map(
        Unit,
        mesh,
        (tmp_path / "a", tmp_path / "b"),
        (("1.db", "2.db", "3.txt"), ("x.db", "3.txt", "y.db")),
        strict=False,
    )
    a.create()
    execute(a.paths[1], f"PRAGMA page_size = 512; VACUUM; {BALLAST.format(300)}; INSERT INTO note VALUES ('second')")
    a.paths[2].write_text("long " * 2000)
    await a.adopt(), await b.adopt()
    await sync(a, b)
    before = (await a.node.status()).blobs.used_bytes
    b.do(BALLAST.format(3))
    for text in ("long " * 900, "", "short"):
        b.paths[1].write_text(text)
        await sync(b, a)
        assert contents(a.paths) == [[], ["second"], text.split()]
    assert (await a.node.status()).blobs.used_bytes - before < 50_000


async def test_a_device_installs_nothing_until_it_has_named_every_file(pair):
    a, b = (Unit(each.node, each.path.parent, ("app.db", "list.txt")) for each in pair)
    (single,) = await a.versions()
    a.paths[1].touch()
    a.add("one")
    await a.adopt()
    assert "'list.txt'" in (await b.reaches("paused")).problem
    assert "other files" in (await a.node.revert(transaction=single)).rows[0].reason
    assert "list.txt is missing" in (await b.adopt()).waiting
    await b.adopt(existing="replace")
    await sync(a, b)
    assert contents(b.paths) == [["one"]] * 2
    await b.node.release_file(b.paths[1])
    with pytest.raises(UsageError, match=r"together with 'list\.txt'"):
        await pair[1].adopt()


async def test_a_loss_after_an_edit_of_a_plain_file_names_the_version_before_both_until_it_is_back(units):
    a, b = units
    a.do(BALLAST.format(4))
    await a.write("feed")
    good = (await a.file()).version
    a.paths[2].write_text("")
    await sync(a, b)
    assert (await b.node.activity()).transactions[0].rows[0].label == "edit of list.txt"
    a.do("DELETE FROM photo")
    await sync(a, b)
    assert f"revert {good}` also" in (await b.node.notices(kind="rows-removed"))[0].sample
    await b.node.revert(transaction=good)
    await sync(b, a)
    assert [await each.node.notices(kind="rows-removed") for each in units] == [[], []]


async def test_a_file_that_is_emptied_or_moved_into_place_is_dated_by_that(units):
    a, _ = units
    (older := a.path.with_name("older")).write_text("older")
    await a.write("good")
    for change in (lambda path: path.write_text(""), older.replace):
        before = wall_ms()
        await asyncio.sleep(0.02)
        change(a.paths[2])
        await a.node.revert(to_ms=before, file=a.path)
        assert contents(a.paths) == [["good"]] * 3
    older.touch()
    older.replace(a.paths[2])
    assert (await a.reaches("paused")).cause.code == "file-replaced"


async def test_a_lost_companion_pauses_the_unit(units):
    a, b = units
    for lose in (os.unlink, lambda path: path.write_bytes(b""), lambda path: path.write_bytes(b"garbage")):
        lose(b.paths[1])
        await b.reaches("paused")
        await b.adopt(existing="replace")
    os.replace(execute(b.path.with_name("new"), f"{SCHEMA}; DELETE FROM setting"), b.paths[1])
    assert "'data.db' and 'list.txt' was lost" in (await b.reaches("paused")).problem
    assert await b.versions() == [(await a.file()).version]


@pytest.mark.parametrize("is_used", [False, True])
async def test_an_interrupted_installation_is_completed_unless_the_files_were_used(mesh, units, monkeypatch, is_used):
    a, b = units
    await a.write("old-and-long")
    await sync(a, b)
    old, truncate = (await b.file()).version, os.ftruncate

    def fail_at_the_list(descriptor, size):
        truncate(-1 if size == len("new") else descriptor, size)

    with monkeypatch.context() as patched:
        patched.setattr(replacement.os, "ftruncate", fail_at_the_list)
        a.do("UPDATE note SET body = 'new'")
        a.paths[2].write_text("new")
        await a.round()
        await b.reaches("paused")
        await b.node.close()
    if is_used:
        b.add("later")
    b.node = await mesh.restart(b.node)
    if is_used:
        problem = (await b.reaches("paused")).problem
        assert f"version {(await a.file()).version}, the old in version {old}" in problem
        assert await b.versions() == await a.versions()
        await b.adopt(existing="replace")
        assert notes(b.copies[0]) == ["old-and-long", "later"]
    await sync(a, b)
    assert contents(b.paths) == [["new"], ["old-and-long"], ["new"]]


async def test_adopt_names_other_databases_and_refuses_what_cannot_join(mesh, tmp_path, monkeypatch):
    a = Unit(next(iter(mesh)), tmp_path / "a")
    a.create()
    monkeypatch.setenv("HOME", str(tmp_path)), monkeypatch.setenv("USERPROFILE", str(tmp_path))
    assert (await a.node.adopt_file("~/a/app.db", whole=True)).nearby == [str(a.paths[1])]
    await a.node.adopt_file(a.paths[1], whole=True, schema="data")
    os.truncate(a.paths[2], PLAIN_BYTES + 1)
    refused = {
        "data.db": "adopted already",
        "list.txt": "at most",
        "": "no folders",
        "app.db-wal": "part",
        "x": "no file",
    }
    for name, reason in refused.items():
        with pytest.raises((UsageError, NotFoundError), match=reason):
            await a.node.adopt_file(a.path, companions=[f"~/a/{name}"])
    assert [each.companions for each in await a.node.adopted_files()] == [[], []]


async def test_a_restored_home_recreates_all_files(mesh, units, tmp_path):
    _, b = units
    await b.write("backed-up")
    assert (await b.node.backup(tmp_path / "backup")).adopted == list(map(str, b.paths))
    await b.node.close()
    shutil.rmtree(b.node.home.path), shutil.rmtree(b.path.parent)
    assert (await meshnode("restore", str(tmp_path / "backup"), home=b.node.home.path)).code == 0
    b.node = await mesh.restart(b.node)
    await b.reaches("up to date")
    assert contents(b.paths) == [["backed-up"]] * 3
