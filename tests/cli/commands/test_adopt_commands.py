"""What `adopt` asks, and what `conflicts` and `release` print for an adopted file."""

import asyncio
import re
import sqlite3
from contextlib import closing

import pytest
from support.adopted_homes import select
from support.command import meshnode
from support.nodes import loopback
from support.separate import invite, separate, synced
from support.terminal import at_terminal

from meshnode import Node
from meshnode.control.server import ControlServer

pytestmark = pytest.mark.slow


async def test_the_suggested_command_shows_a_hidden_row_and_release_names_the_tables(tmp_path):
    home, path = tmp_path / "n", tmp_path / "app.db"
    with closing(sqlite3.connect(path)) as db:
        db.executescript("""
            CREATE TABLE users (id TEXT PRIMARY KEY, name TEXT UNIQUE, email TEXT);
            INSERT INTO users VALUES ('first', 'sam', 'sam@desk');
        """)
    async with Node(home, config=loopback(name="desk")) as node:
        await node.adopt_file(path, whole=False)
        await node.put("users", {"id": "second"}, {"name": "sam", "email": "sam@lap"})
        await node.wait_synced()

    listed = (await meshnode("conflicts", home=home)).out
    assert "desk used the name “sam” twice, but only one user may have it." in listed
    shown = (await meshnode("conflicts", "show", listed.split()[0], home=home)).out
    assert "* name: sam\n  email: sam@{+lap+}" in shown
    assert "* name: sam\n  email: sam@{+desk+}" in shown
    (command,) = re.findall(r"Show only desk's second user\n.*\n  `meshnode (.*)`", shown)
    assert (await meshnode(*command.split(), home=home)).code == 0

    released = await meshnode("release", home=home)
    assert released.out == f"Released {path}. Its rows are kept, and these tables no longer sync: users\n"
    with closing(sqlite3.connect(path)) as db:
        assert db.execute("SELECT email FROM users").fetchall() == [("sam@lap",)]


LIBRARY = """
CREATE TABLE albums (id INTEGER PRIMARY KEY, name); CREATE TABLE songs (id INTEGER PRIMARY KEY, album INTEGER, name);
INSERT INTO albums VALUES (1, '{0}'); INSERT INTO songs VALUES (1, 1, '{0}');
"""
SONGS = "SELECT albums.name, songs.name FROM songs JOIN albums ON albums.id = album ORDER BY 1"


@pytest.mark.parametrize(
    ("typed", "songs"),
    [
        ([("Choose 1 to 3:", b"what\n"), ("Choose 1 to 3:", b"new\n")], [("a", "a")]),
        ([("Choose 1 to 3:", b"3\n"), ("Is all of that right? [y/N]", b"y\n")], [("a", "a"), ("b", "b")]),
        (
            [("Choose 1 to 3:", b"merge\n"), ("right? [y/N]", b"n\n"), ("songs.album [albums]:", b"-\n")],
            [("a", "a"), ("a", "b")],  # the column keeps its number
        ),
    ],
    ids=["new", "separate", "corrected"],
)
async def test_a_terminal_asks_a_device_that_joined_about_its_file(typed, songs, tmp_path):
    paths = [tmp_path / f"{name}.db" for name in "ab"]
    for path in paths:
        with closing(sqlite3.connect(path)) as db:
            db.executescript(LIBRARY.format(path.stem))
    async with (
        separate(tmp_path / "a") as a,
        separate(tmp_path / "b") as b,
        ControlServer(a, a.home),
        ControlServer(b, b.home),
    ):
        code, shown = await asyncio.to_thread(at_terminal, "adopt", str(paths[0]), "--rows", home=a.home.path, typed=[])
        assert (code, "Choose" in shown) == (0, False), shown
        await b.join(await invite(a))
        await synced(a, b)

        code, shown = await asyncio.to_thread(at_terminal, "adopt", str(paths[1]), home=b.home.path, typed=typed)
        assert (code, "Syncing 2 tables" in shown, "Backup:" in shown) == (0, True, True), shown
        await synced(b, a, b)
    assert [select(path, SONGS) for path in paths] == [songs, songs]


@pytest.mark.parametrize(("answers", "schema"), [((b"same\n", b"merge\n"), "main"), ((b"other\n", b"merge\n"), "b")])
async def test_a_terminal_asks_about_a_similar_database(answers, schema, tmp_path):
    paths = [tmp_path / f"{name}.db" for name in "ab"]
    for path in paths:
        with closing(sqlite3.connect(path)) as db:
            db.executescript(f"CREATE TABLE t (id INTEGER PRIMARY KEY, {path.stem}); INSERT INTO t VALUES (1, 1)")
    async with separate(tmp_path / "a") as a, separate(tmp_path / "b") as b, ControlServer(b, b.home):
        await a.adopt_file(paths[0], whole=False)
        await b.join(await invite(a))
        await synced(a, b)
        typed = list(zip(("Choose 1 to 2:", "Choose 1 to 3:"), answers, strict=True))
        words = "adopt", str(paths[1]), "--rows"
        code, shown = await asyncio.to_thread(at_terminal, *words, home=b.home.path, typed=typed)
        assert (code, "'main' resembles this one" in shown) == (0, True), shown
        assert [each.schema for each in await b.adopted_files()] == [schema]


async def new_file(tmp_path, script):
    home, path = tmp_path / "n", tmp_path / "app.db"
    with closing(sqlite3.connect(path)) as db:
        db.executescript(script)
    await meshnode("init", "--name", "desk", home=home)
    return home, str(path)


CARDS = "CREATE TABLE cards (id INTEGER PRIMARY KEY, grade); CREATE TABLE sides (text)"


@pytest.mark.parametrize(("answer", "result"), [(b"1\n", "as a whole file"), (b"rows\n", "Syncing 1 table")])
async def test_a_terminal_offers_the_whole_file_or_rows(answer, result, tmp_path):
    home, path = await new_file(tmp_path, CARDS)
    code, shown = await asyncio.to_thread(at_terminal, "adopt", path, home=home, typed=[("Choose 1 to 2:", answer)])
    before, _, after = shown.partition("Choose 1 to 2:")
    assert all(each in before for each in ("'sides' stays on this device", "32 bits", "Whole file, recommended"))
    assert "100%" not in before  # nothing has been adopted yet
    assert (code, result in after, "--whole" in after) == (0, True, False), shown


async def test_a_terminal_offers_the_whole_file_if_no_rows_can_sync(tmp_path):
    home, path = await new_file(tmp_path, "CREATE TABLE sides (text)")
    code, shown = await asyncio.to_thread(at_terminal, "adopt", path, home=home, typed=[("instead? [y/N]", b"y\n")])
    assert (code, "no primary key" in shown, "as a whole file" in shown) == (0, True, True), shown


async def test_a_script_must_say_how_a_file_without_a_profile_syncs(tmp_path):
    home, path = await new_file(tmp_path, CARDS)
    before = (tmp_path / "app.db").read_bytes()
    preview = await meshnode("adopt", path, "--dry-run", home=home)
    assert (preview.code, "needs `--whole`" in preview.out.splitlines()[0]) == (0, True)
    as_json = await meshnode("adopt", path, "--dry-run", "--output", "json", home=home)
    assert (as_json.out[0], "needs `--whole`" in as_json.err) == ("{", True)
    assert "--whole" not in (await meshnode("adopt", path, "--rows", "--dry-run", home=home)).out
    refused = await meshnode("adopt", path, home=home)
    assert (refused.code, "`--whole`" in refused.err, "`--rows`" in refused.err) == (2, True, True)
    assert (tmp_path / "app.db").read_bytes() == before

    for flags in (["--rows"], []):  # an adopted file keeps its mode
        adopted = await meshnode("adopt", path, *flags, home=home)
        assert ("Syncing 1 table" in adopted.out, "--whole" in adopted.err) == (True, False)


async def test_a_terminal_asks_for_a_roots_folder(tmp_path):
    (music := tmp_path / "music").mkdir()
    songs = f"CREATE TABLE songs (file PRIMARY KEY); INSERT INTO songs VALUES ('{music / 'a'}')"
    home, path = await new_file(tmp_path, songs)
    (tmp_path / "app.toml").write_text('tables.songs.paths.file = "music"')
    words = ("adopt", path, "--profile", str(tmp_path / "app.toml"))
    typed = [("on this device?", f"{music}\n".encode())]
    code, shown = await asyncio.to_thread(at_terminal, *words, home=home, typed=typed)
    assert (code, "Syncing 1 table" in shown) == (0, True), shown
    assert "<music>/a" in (await meshnode("history", "songs", "--output", "json", home=home)).out
