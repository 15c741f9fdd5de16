"""Adopting a file, answering its questions and releasing it, with two real nodes and a real browser."""

import re
import sqlite3
from contextlib import closing

import pytest
from playwright.sync_api import expect
from support.dashboard import Served, look, overflows, violations, visiting
from support.nodes import loopback

from meshnode import Node
from meshnode.control.web.display.values import address, key_token

MUSIC = """
    CREATE TABLE albums (id INTEGER PRIMARY KEY, title TEXT UNIQUE);
    CREATE TABLE songs (id INTEGER PRIMARY KEY, album_id INTEGER, path TEXT);
"""
BLUE = "INSERT INTO albums VALUES (1, 'Blue'); INSERT INTO songs VALUES (1, 1, '/music/blue');"
RED = BLUE.replace("Blue", "Red").replace("blue", "red")
PROFILE = """
name = "player"
folders = ["covers"]
tables.songs = { paths = { path = "music" }, references = { album_id = "albums" } }
"""
SONGS = "SELECT title, path FROM songs JOIN albums ON album_id = albums.id ORDER BY 1"


def write(path, script):
    with closing(sqlite3.connect(path, timeout=20)) as db:
        db.executescript(script)
    return path


def read(path, query):
    with closing(sqlite3.connect(path, timeout=20)) as db:
        return db.execute(query).fetchall()


@pytest.fixture
def desk(tmp_path):
    with Served(Node(tmp_path / "desk", config=loopback(name="desk"))) as served:
        yield served


@pytest.fixture
def lap(desk, tmp_path):
    with Served(Node(tmp_path / "lap", config=loopback(name="lap"))) as served:
        served.do(served.node.join(desk.do(desk.node.invite()).invite))
        yield served


@pytest.fixture
def page(browser, lap):
    with visiting(browser, lap, viewport={"width": 360, "height": 800}) as (page, _):
        yield page


def share(desk, path, **options):
    desk.do(desk.node.adopt_file(path, **{"whole": False, **options}))
    desk.do(desk.node.wait_synced())


def preview(page, path):
    page.get_by_label("Database file").fill(str(path))
    page.get_by_role("button", name="Preview").click()


def check_layout(page):
    assert not overflows(page)
    assert violations(page) == []


def share_music(desk, folder):
    """Share a library whose root is the folder `music`, and create the other device's, `media`."""
    for name in ("music", "media"):
        (folder / name).mkdir()
    path = write(folder / "desk.db", MUSIC + BLUE.replace("/music", f"{folder}/music"))
    share(desk, path, profile=folder / "player.toml", roots={"music": f"{folder}/music"})


def test_a_new_device_finds_adopts_and_releases_a_database(desk, lap, page, tmp_path):
    (tmp_path / "player.toml").write_text(PROFILE)
    share_music(desk, tmp_path)
    path = write(tmp_path / "<i>lap.db", MUSIC + RED)
    page.get_by_role("link", name="Add here").click()
    expect(page.locator("#available")).to_contain_text("desk syncs the player database with the tables albums and")

    mistakes = {"lap.db": "enter a full path", tmp_path / "none.db": "there is no database", tmp_path: "is a folder"}
    for wrong, error in mistakes.items():
        preview(page, wrong)
        expect(page.locator("main").get_by_role("alert")).to_contain_text(error)
    before = path.read_bytes()
    preview(page, f'"{path}" ')  # as Windows copies a path
    for text in ("with the profile player", "2 tables will sync", str(tmp_path / "covers"), "lap.db-wal"):
        expect(page.locator("#preview")).to_contain_text(text)
    assert path.read_bytes() == before
    check_layout(page)

    page.get_by_label("folder for music").fill(f"{tmp_path}/media")
    page.get_by_label("New:").check()
    page.get_by_role("button", name="Adopt").click()
    card = page.get_by_role("region", name=str(path))
    expect(card.locator(".badge")).to_have_text("up to date")
    expect(card.locator("dd")).to_have_text(["1 row", "1 row"])
    expect(page.locator("#available, #preview, main i")).to_have_count(0)
    assert not overflows(page)
    card.get_by_role("link", name="Review setup").click()
    expect(page.get_by_label("folder for music")).to_have_value(f"{tmp_path}/media")

    card.get_by_text("Release…").click()
    card.get_by_role("button", name="Stop syncing").click()
    expect(page.locator("#said")).to_contain_text("Released")
    expect(card).to_have_count(0)
    assert read(path, "SELECT name FROM sqlite_master WHERE name LIKE 'meshnode%'") == []
    assert read(path, SONGS) == [("Blue", f"{tmp_path}/media/blue")]


def test_the_question_about_a_roots_folder(desk, lap, page, tmp_path):
    (tmp_path / "player.toml").write_text(PROFILE)
    share_music(desk, tmp_path)
    path = write(tmp_path / "lap.db", MUSIC)
    assert lap.do(lap.node.adopt_file(path)).question == "folder"
    page.goto(lap.origin + "/databases")
    page.get_by_label("folder for music").fill(f"{tmp_path}/media")
    check_layout(page)
    assert read(path, SONGS) == []
    page.get_by_role("button", name="Continue").click()
    expect(page.locator(".database .badge")).to_have_text("up to date")
    assert read(path, SONGS) == [("Blue", f"{tmp_path}/media/blue")]


def test_questions_about_existing_rows_and_references(desk, lap, page, tmp_path):
    share(desk, write(tmp_path / "desk.db", MUSIC + BLUE))
    path = write(tmp_path / "lap.db", MUSIC + RED)
    lap.do(lap.node.adopt_file(path, whole=False))
    page.goto(lap.origin + "/databases")
    page.get_by_label("A separate database").check()
    expect(page.locator("main")).not_to_contain_text("--existing")
    page.get_by_role("button", name="Continue").click()
    expect(page.get_by_label("songs.album_id")).to_have_value("albums")
    check_layout(page)
    page.get_by_role("button", name="Continue").click()
    expect(page.locator(".database .badge")).to_have_text("up to date")
    lap.do(lap.node.wait_synced())
    assert read(tmp_path / "desk.db", SONGS) == [("Blue", "/music/blue"), ("Red", "/music/red")]


@pytest.mark.parametrize(("button", "kept"), [("Replace this file's rows", "a1"), ("Keep that table local", "b2")])
def test_the_question_about_a_second_root_row(desk, lap, page, tmp_path, button, kept):
    book = """
        CREATE TABLE books (guid TEXT PRIMARY KEY, root TEXT); CREATE TABLE notes (name TEXT PRIMARY KEY);
        INSERT INTO books VALUES ('{0}', '{0}')
    """
    share(desk, write(tmp_path / "desk.db", book.format("a1" * 16)))
    path = write(tmp_path / "lap.db", book.format("b2" * 16))
    lap.do(lap.node.adopt_file(path, whole=False, existing="merge"))
    page.goto(lap.origin + "/databases")
    page.get_by_label("its own rows").select_option("books")
    assert not overflows(page)
    page.get_by_role("button", name=button).click()
    expect(page.locator(".database .badge")).to_have_text("up to date")
    assert read(path, "SELECT guid FROM books") == [(kept * 16,)]


def test_the_question_about_missing_rows(browser, desk, tmp_path):
    rows = "".join(f"INSERT INTO tags VALUES ('{number}');" for number in range(200))
    path = write(tmp_path / "app.db", f"BEGIN; CREATE TABLE tags (name TEXT PRIMARY KEY); {rows} COMMIT")
    share(desk, path)
    write(path, "BEGIN; DROP TABLE tags; CREATE TABLE tags (name TEXT PRIMARY KEY); COMMIT")
    with visiting(browser, desk) as (page, _):
        page.goto(desk.origin + "/databases")
        page.get_by_label("Put them back").check()
        page.get_by_role("button", name="Continue").click()
        expect(page.locator("#said")).to_contain_text("Syncing 1 table")
    assert read(path, "SELECT count(*) FROM tags") == [(200,)]


def test_no_page_shows_an_internal_token(browser, desk, tmp_path):
    share(desk, write(tmp_path / "app.db", MUSIC + BLUE), references={"songs.album_id": "albums"})
    desk.do(desk.node.put("albums", {"id": 2}, {"title": "Blue"}))
    desk.do(desk.node.wait_synced())
    events = desk.do(desk.node.events()).events
    internal = [":meshnode-", "%3Ameshnode-", *(str(each.key["id:meshnode-token"]) for each in events)]
    paths = ["/", "/databases", "/tables", "/tables/rows?table=songs", "/events", "/conflicts", "/activity", "/notices"]
    paths.append(address("/tables/row", table="songs", key=key_token({"id": 1})))
    with visiting(browser, desk) as (page, _):
        for path in (*paths, *(f"/events/one?position={each.position}" for each in events)):
            response = page.request.get(desk.origin + path)
            assert response.ok
            assert not [each for each in internal if each in response.text()], path


def test_a_whole_file_is_adopted_decided_and_brought_back(desk, lap, page, tmp_path):
    theirs, ours = write(tmp_path / "desk.db", MUSIC + BLUE), write(tmp_path / "lap.db", MUSIC + RED)
    share(desk, theirs, whole=True)
    page.goto(lap.origin + "/databases")
    expect(page.locator("#available")).to_contain_text("desk syncs the whole database")
    page.get_by_role("link", name="Add here").click()
    expect(page.get_by_label("Sync the whole file")).to_be_checked()
    preview(page, ours)
    check_layout(page)
    page.get_by_label("A database that was in use").check()
    page.get_by_role("button", name="Adopt").click()
    page.get_by_role("region", name=str(ours)).get_by_role("link", name="Conflicts").click()
    expect(page.locator(".case")).to_contain_text("Tables that differ: albums, songs")
    check_layout(page)
    page.get_by_role("button", name="Keep the version from desk").click()
    expect(page.get_by_text("This device's version is kept in")).to_be_visible()
    assert read(ours, SONGS) == [("Blue", "/music/blue")]

    page.goto(lap.origin + "/activity")
    page.locator("tr", has_text="lost a conflict").get_by_role("link", name="Bring back").click()
    page.get_by_role("button", name="Revert 1 file").click()
    expect(page.get_by_text("Reverted 1 file")).to_be_visible()
    assert read(ours, SONGS) == [("Red", "/music/red")]

    ours.unlink()
    page.goto(lap.origin + "/databases")
    page.get_by_label("That of the other devices").check()
    expect(page.locator(".file-reason")).to_have_text("Paused: it is missing: put it back, or replace it.")
    check_layout(page)
    page.get_by_role("button", name="Continue").click()
    expect(page.get_by_text("You may open it here")).to_be_visible()


def test_add_here_trims_the_path_and_says_when_it_would_create_a_file(desk, lap, page, tmp_path):
    share(desk, write(tmp_path / "desk.db", MUSIC + BLUE), whole=True)
    ours = write(tmp_path / "lap.db", MUSIC + RED)
    page.get_by_role("link", name="Add here").click()
    preview(page, tmp_path / "lpa.db")
    expect(page.locator("#preview")).to_contain_text(f"There is no file {tmp_path / 'lpa.db'}. A new file will be")
    expect(page.locator("#preview").get_by_role("button")).to_have_text("Create the file")
    expect(page.locator("#preview")).not_to_contain_text("Related files")
    look(page, "new-file")

    preview(page, f" {ours} ")
    page.get_by_label("New or out of date").check()
    expect(page.locator("#preview")).not_to_contain_text("There is no file")
    page.get_by_role("button", name="Adopt").click()
    expect(page.get_by_text("You may open it here")).to_be_visible()
    assert read(ours, SONGS) == [("Blue", "/music/blue")]
    assert [each.database for each in lap.do(lap.node.adopted_files())] == [str(ours)]


@pytest.mark.parametrize(("mode", "result"), [("The whole file", "as a whole file"), ("Rows", "Syncing 2 tables")])
def test_a_file_without_a_profile_offers_the_choice(browser, desk, tmp_path, mode, result):
    path = write(
        tmp_path / "app.db", f"{MUSIC} CREATE TABLE '<i>log' (line); CREATE VIRTUAL TABLE words USING fts5 (a)"
    )
    with visiting(browser, desk, viewport={"width": 360, "height": 800}) as (page, _):
        page.goto(desk.origin + "/databases")
        preview(page, path)
        expect(page.get_by_label("The whole file (recommended)")).to_be_checked()
        for text in ("<i>log stays on this device", "'words' does not sync", "use “Keep ids small”"):
            expect(page.locator("#mode")).to_contain_text(text)
        check_layout(page)
        page.get_by_role("radio", name=re.compile(f"^{mode}")).check()
        page.get_by_role("button", name="Continue").click()
        page.get_by_role("button", name="Adopt").click()
        expect(page.locator("#said")).to_contain_text(result)


def test_small_ids_are_an_option(browser, desk, tmp_path):
    with visiting(browser, desk) as (page, _):
        page.goto(desk.origin + "/databases")
        page.get_by_text("Options").click()
        page.get_by_label("Keep ids small").check()
        preview(page, write(tmp_path / "app.db", MUSIC))
        page.get_by_role("radio", name="Rows").check()
        page.get_by_role("button", name="Continue").click()
        expect(page.locator("#preview")).not_to_contain_text("32 bits")
        page.get_by_role("button", name="Adopt").click()
        expect(page.locator("#said")).to_contain_text("Syncing 2 tables")
    desk.do(desk.node.put("albums", {"id": 1500}, {"title": "In another block"}))
    desk.do(desk.node.wait_synced())
    assert read(tmp_path / "app.db", "SELECT seq + 1 FROM sqlite_sequence WHERE name = 'albums'") == [(256 * 1024,)]


def test_a_second_database_gets_a_name_and_a_related_file_and_can_be_saved(desk, lap, page, tmp_path):
    share(desk, write(tmp_path / "desk.db", "CREATE TABLE notes (body)"), whole=True)
    budget, rates = write(tmp_path / "My Budget.db", MUSIC + BLUE), write(tmp_path / "rates.db", MUSIC + RED)
    page.goto(lap.origin + "/databases")
    expect(page.get_by_role("link", name="Add here")).to_be_visible()
    page.get_by_label("Sync the whole file").check()
    preview(page, budget)
    expect(page.locator("#preview")).to_contain_text("Its name on all devices is my-budget")
    expect(page.get_by_text("Its folder has other databases")).to_contain_text("rates.db")
    page.get_by_label("Related files").fill(str(rates))
    preview(page, budget)
    expect(page.locator("#preview")).to_contain_text("Together with")
    check_layout(page)
    page.get_by_role("button", name="Adopt").click()
    expect(page.get_by_role("region", name=str(budget))).to_contain_text(f"Together with {rates}")
    for path in ("/", "/tables", "/activity"):
        page.goto(lap.origin + path)
        expect(page.locator("main")).not_to_contain_text("meshnode-versions")

    row = page.get_by_role("row").filter(has_text="My Budget.db")
    row.get_by_text("Save as a file").click()
    row.get_by_label("New file or folder").fill(str(tmp_path / "saved"))
    check_layout(page)
    row.get_by_role("button", name="Save").click()
    expect(page.get_by_text("Saved /")).to_be_visible()
    assert read(tmp_path / "saved" / "rates.db", SONGS) == [("Red", "/music/red")]


@pytest.mark.parametrize("is_offline", [False, True], ids=["in the preview", "after adoption"])
def test_a_similar_database_is_asked_about(desk, lap, page, tmp_path, is_offline):
    items = "CREATE TABLE items (id INTEGER PRIMARY KEY, name, {}); INSERT INTO items (name) VALUES ('{}')"
    todo, stock = write(tmp_path / "todo.db", items.format("done", "milk")), tmp_path / "stock.db"
    write(stock, items.format("shelf", "nails"))
    lap.do(lap.node.set_online(not is_offline))
    desk.do(desk.node.adopt_file(todo, whole=False))
    if is_offline:
        lap.do(lap.node.adopt_file(stock, whole=False))
        lap.do(lap.node.set_online(True))
    page.goto(lap.origin + "/databases")
    if not is_offline:
        expect(page.get_by_role("link", name="Add here")).to_be_visible()
        page.get_by_label("Sync the whole file").check()
        preview(page, stock)
    page.get_by_role("radio", name="Another application").check()
    check_layout(page)
    page.get_by_role("button", name="Continue").click()
    if not is_offline:
        page.get_by_role("button", name="Adopt").click()
    expect(page.locator("#said")).to_contain_text("stock.db")
    desk.do(desk.node.wait_synced())
    assert [each.schema for each in lap.do(lap.node.adopted_files())] == ["stock"]
    assert [read(each, "SELECT name FROM items") for each in (todo, stock)] == [[("milk",)], [("nails",)]]


def test_paths_are_completed_as_text_and_only_when_signed_in(browser, desk, tmp_path):
    path = write(tmp_path / '"><i>app.db', MUSIC)
    with visiting(browser, desk) as (page, _):
        page.goto(desk.origin + "/databases")
        page.get_by_label("Database file").fill(f'{tmp_path}/"')
        expect(page.locator("#paths option")).to_have_attribute("value", str(path))
        expect(page.locator("main i")).to_have_count(0)
        preview(page, path.as_uri())
        expect(page.locator("#mode")).to_contain_text(str(path))
    with browser.new_context() as stranger:
        refused = stranger.request.get(desk.origin + address("/databases/paths", typed=f"{tmp_path}/"))
        assert (refused.status, "app.db" in refused.text()) == (403, False)
