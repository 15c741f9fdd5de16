"""Paths that sync relative to a root."""

import sqlite3
from contextlib import closing
from itertools import count, product

import pytest
from support.command import meshnode
from support.working_copies import Killed, agreed, devices, sync, with_profile

from meshnode.app_files.sqlite.paths import Root
from meshnode.errors import MeshError
from meshnode.store.tables.adopted_files import Existing

pytestmark = pytest.mark.slow

PROFILE = 'tables.song.paths = { path = "music" }\ntables.cache.local = true'
CHILDREN = """;
    CREATE TABLE play (path REFERENCES song (path) ON UPDATE CASCADE, n, PRIMARY KEY (path, n));
    CREATE TABLE cache (path REFERENCES song (path) ON UPDATE CASCADE)
"""
KEYED = "CREATE TABLE song (path PRIMARY KEY, stars)" + CHILDREN
UNIQUE = "CREATE TABLE song (id INTEGER PRIMARY KEY, path UNIQUE, stars)" + CHILDREN
schemas = pytest.mark.parametrize("schema", [KEYED, UNIQUE], ids=["key", "unique"])


def library(folder, schema, *roots):
    made = devices(folder, len(roots))
    for device, root in zip(made, roots, strict=True):
        device.do(schema)
        device.adopt(PROFILE if device is made[0] else None, roots={"music": root})  # the profile comes later
    sync(*made)
    return made


def library_without_roots(folder, schema, keys=""):
    """Return two devices whose files synced before their profile had `paths`."""
    made = with_profile(folder, schema, f"tables.cache.local = true\n{keys}")
    made[0].adopt(f"{PROFILE}\n{keys}")
    sync(*made)
    return made


def add(device, *added):
    for path in added:
        device.query("INSERT INTO song (path) VALUES (?)", path)
        device.query("INSERT INTO play VALUES (?, 1)", path)
        device.query("INSERT INTO cache VALUES (?)", path)


def paths(device):
    """Return the songs' paths, after checking that all else agrees with them."""
    found = {path for (path,) in device.query("SELECT path FROM song")}
    assert {path for (path,) in device.query("SELECT path FROM play")} == found
    assert device.query("PRAGMA foreign_key_check") == device.check() == []
    return found


@pytest.mark.parametrize("folder", ["/m", "/m/", "/", "C:\\m", "C:/m", "\\\\host\\share"])
def test_every_value_of_a_file_comes_back_exactly(folder):
    root = Root.at("r", folder)
    for parts in product(["", root.folder, "/", "\\", "..", "a", "<r>", "<>"], repeat=4):
        for value in ("".join(parts), "".join(parts).encode() + b"\xff"):
            assert root.in_file(root.in_mesh(value)) == value


@pytest.mark.parametrize(
    ("folder", "path"),
    [("/m", "<r>/../x"), ("/m", "<r>/a/../.."), ("/m", b"<r>/..\0"), ("C:\\m", "<r>/..\\x"), ("C:/m", "<r>/.. /x")],
)
def test_a_path_that_could_leave_the_root_is_not_put_under_it(folder, path):
    assert Root.at("r", folder).in_file(path) == path


@schemas
def test_each_device_has_the_paths_under_its_own_root(tmp_path, schema):
    a, b, c = library(tmp_path, schema, "/a", "D:\\Music", "/c")
    others = {"/another/x", "relative/x", "/a/../x", 7}
    add(a, "/a/x/1.ogg", b"/a/\xff.ogg", *others)
    sync(a, b, c)
    assert paths(b) == {"D:\\Music\\x\\1.ogg", b"D:\\Music\\\xff.ogg", *others}
    assert paths(c) == {"/c/x/1.ogg", b"/c/\xff.ogg", *others}
    c.do("UPDATE song SET stars = 5")
    sync(a, b, c)
    b.do("UPDATE song SET path = 'D:\\Music\\2.ogg' WHERE path LIKE '%1.ogg'")
    assert agreed([a, b, c], "SELECT DISTINCT stars FROM song") == [(5,)]
    assert paths(a) == {"/a/2.ogg", b"/a/\xff.ogg", *others}
    a.release()
    assert a.query("SELECT name FROM sqlite_master WHERE name LIKE 'meshnode%'") == []


@pytest.mark.parametrize("profile", [PROFILE, None], ids=["own profile", "the mesh's profile"])
def test_a_new_file_neither_sends_nor_gets_paths_without_its_root(tmp_path, profile):
    a, b = devices(tmp_path)
    for device, path in ((a, "/a/1"), (b, "/b/2")):
        device.do(KEYED)
        add(device, path)
    a.adopt(PROFILE, roots={"music": "/a"})
    b.is_caught_up = False
    b.adopt(profile, existing=Existing.MERGE)
    b.receive(a)
    b.is_caught_up = True
    sync(a, b, strict=False)
    assert "--root music=DIR" in b.settle(strict=False)
    assert (paths(a), b.query("SELECT path FROM song")) == ({"/a/1"}, [("/b/2",)])
    b.adopt(roots={"music": "/b"})
    sync(a, b)
    assert (paths(a), paths(b)) == ({"/a/1", "/a/2"}, {"/b/1", "/b/2"})


@schemas
def test_a_merge_recognizes_one_file_under_two_roots(tmp_path, schema):
    a, b = devices(tmp_path)
    for device, added in ((a, ["/a/1", "/a/2"]), (b, ["/b/2", "/b/3"])):
        device.do(schema)
        add(device, *added)
    a.adopt(PROFILE, roots={"music": "/a"})
    b.receive(a)
    b.adopt(roots={"music": "/b"}, existing=Existing.MERGE)
    sync(a, b)
    assert (paths(a), paths(b)) == ({"/a/1", "/a/2", "/a/3"}, {"/b/1", "/b/2", "/b/3"})


@schemas
def test_an_absolute_path_under_another_devices_root_stays_absolute(tmp_path, schema):
    a, b = library(tmp_path, schema, "/a", "/b")
    add(a, "/b/1")
    sync(a, b)
    b.do("UPDATE song SET stars = 1; INSERT INTO play VALUES ('/b/1', 2)")
    sync(a, b)
    b.repair()
    assert agreed([a, b], "SELECT stars, n FROM song JOIN play USING (path)") == [(1, 1), (1, 2)]
    assert (paths(a), paths(b), b.conflicts()) == ({"/b/1"}, {"/b/1"}, [])
    add(a, "/a/1")  # on b, that is the same file
    sync(a, b)
    assert (paths(a), paths(b)) == ({"/a/1", "/b/1"}, {"/b/1"})
    assert b.conflicts()


@schemas
def test_roots_can_be_set_and_changed_later(tmp_path, schema):
    a, b = library_without_roots(tmp_path, schema)
    add(a, "/a/1")
    sync(a, b)
    a.adopt(roots={"music": "/a"})
    sync(a, b, strict=False)
    assert "--root music=DIR" in b.settle(strict=False)
    assert b.query("SELECT path FROM song") == [("/a/1",)]
    add(b, "/b/2")
    b.adopt(roots={"music": "/b"})
    sync(a, b)
    assert (paths(a), paths(b)) == ({"/a/1", "/a/2"}, {"/b/1", "/b/2"})
    signed, backup = b.signed(), b.back_up()
    b.adopt(roots={"music": "/new"})
    for copy in (b.back_up(), backup, a.back_up()):
        b.put_back(copy)
        sync(a, b)
        assert (paths(b), b.signed(), b.conflicts()) == ({"/new/1", "/new/2"}, signed, [])


@schemas
def test_a_root_waits_while_two_rows_would_name_one_file(tmp_path, schema):
    a, b = library_without_roots(tmp_path, schema)
    a.adopt(roots={"music": "/a"})
    add(b, "<music>/1", "/b/1")  # the first is as release 0.5.0 wrote it without a root
    sync(a, b)
    b.adopt(roots={"music": "/b"})
    assert "the root 'music' cannot be set to /b yet" in b.settle(strict=False)
    b.do("".join(f"DELETE FROM {table} WHERE path = '/b/1';" for table in ("cache", "play", "song")))
    sync(a, b)
    assert (paths(a), paths(b)) == ({"/a/1"}, {"/b/1"})


def test_a_root_also_waits_if_no_index_enforces_the_key(tmp_path):
    _, b = library_without_roots(tmp_path, "CREATE TABLE song (path)", 'tables.song.key = ["path"]')
    b.do("INSERT INTO song VALUES ('<music>/1'), ('/b/1')")
    b.settle()
    assert "meshnode_roots" in str(b.adopt(roots={"music": "/b"}).changes)
    assert "cannot be set to /b yet" in b.settle(strict=False)


def test_the_node_can_die_while_a_root_changes(tmp_path):
    a, b = library(tmp_path, KEYED, "/a", "/b")
    for fuse in count(0, 5):
        add(a, f"/a/{fuse}")
        add(b, f"/{fuse}/own{fuse}")  # outside the root so far
        sync(a, b)
        b.fuse = fuse
        try:
            b.adopt(roots={"music": f"/{fuse}"})
            break
        except Killed:
            b.restart()
            b.adopt(roots={"music": f"/{fuse}"})
        sync(a, b)
        names = [f"{kind}{each}" for each in range(0, fuse + 1, 5) for kind in ("", "own")]
        assert (paths(a), paths(b)) == ({f"/a/{each}" for each in names}, {f"/{fuse}/{each}" for each in names})
    assert fuse > 20


def test_a_column_cannot_lose_its_root(tmp_path):
    a, _ = library(tmp_path, KEYED, "/a", "/b")
    with pytest.raises(MeshError, match="already sync relative to the root 'music'"):
        a.adopt("")


async def library_and_home(tmp_path):
    path, profile, home = tmp_path / "app.db", tmp_path / "app.toml", tmp_path / "home"
    with closing(sqlite3.connect(path)) as db:
        db.execute("CREATE TABLE songs (id INTEGER PRIMARY KEY, file TEXT)")
    profile.write_text('name = "app"\ntables.songs.paths.file = "music"\n')
    await meshnode("init", home=home)
    return path, profile, home


async def test_only_the_command_advises_its_flag_for_a_root_without_a_folder(tmp_path):
    path, profile, home = await library_and_home(tmp_path)
    result = await meshnode("adopt", str(path), "--profile", str(profile), "--dry-run", "--output", "json", home=home)
    assert ["--root music=DIR" in each for each in (result.out, result.err)] == [False, True]


async def test_a_root_that_is_no_folder_is_refused(tmp_path):
    path, profile, home = await library_and_home(tmp_path)
    before = path.read_bytes()
    result = await meshnode("adopt", str(path), "--profile", str(profile), f"--root=music={tmp_path}/Muisc", home=home)
    assert ("Muisc" in result.err, "not a folder" in result.err, path.read_bytes()) == (True, True, before)


COVERS = """
    CREATE TABLE song (path PRIMARY KEY, stars UNIQUE);
    CREATE TABLE cover (path PRIMARY KEY REFERENCES song ON UPDATE CASCADE);
    CREATE TABLE pick (name PRIMARY KEY, cover_id, song_id)
"""


def test_a_moved_path_pauses_the_file_if_an_undeclared_reference_holds_it(tmp_path):
    a, b = library(tmp_path, COVERS, "/music", "/music")
    a.do("INSERT INTO song VALUES ('/music/old', 1)")
    sync(a, b)
    a.do("UPDATE song SET path = '/music/new'")
    b.do("INSERT INTO cover VALUES ('/music/old'); INSERT INTO pick VALUES ('best', '/music/old', NULL)")
    sync(a, b, strict=False)
    assert "--reference pick.cover_id=cover" in b.settle(strict=False)
    assert b.query("SELECT path FROM cover") == [("/music/old",)]


def test_a_hidden_path_pauses_the_file_when_an_undeclared_reference_to_it_arrives(tmp_path):
    a, b = library(tmp_path, COVERS, "/music", "/music")
    a.do("INSERT INTO song VALUES ('/music/shown', 1)")
    b.do("INSERT INTO song VALUES ('/music/hidden', 1)")
    assert agreed([a, b], "SELECT path FROM song") == [("/music/shown",)]
    b.do("INSERT INTO pick VALUES ('best', NULL, '/music/hidden')")
    sync(a, b, strict=False)
    assert "--reference pick.song_id=song" in a.settle(strict=False)
