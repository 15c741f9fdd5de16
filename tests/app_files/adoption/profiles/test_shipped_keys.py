"""`lookup_tables`, `companion` and `ignore`, on the parts of darktable's and calibre's schemas that need them."""

import sqlite3
from contextlib import closing

import pytest
from support.working_copies import Killed, agreed, devices, open_conflicts, sync, with_profile

from meshnode.app_files.adoption.profiles import catalog
from meshnode.errors import UsageError
from meshnode.store.tables.adopted_files import Existing

pytestmark = pytest.mark.slow

PHOTOS = """
CREATE TABLE models (id INTEGER PRIMARY KEY AUTOINCREMENT, name);
CREATE TABLE images (
    id INTEGER PRIMARY KEY AUTOINCREMENT, filename, flags, group_id INTEGER REFERENCES images ON DELETE RESTRICT,
    model_id INTEGER REFERENCES models ON DELETE CASCADE);
CREATE TRIGGER remove_models AFTER DELETE ON images BEGIN
    DELETE FROM models WHERE id = OLD.model_id AND NOT EXISTS (SELECT 1 FROM images WHERE model_id = OLD.model_id);
END"""
NEW_MODEL = "INSERT INTO models (name) VALUES ('D700');"
IMPORT = "INSERT INTO images (filename, model_id) SELECT '{}', id FROM models; UPDATE images SET group_id = id;"
SHOWN = "SELECT filename, name FROM images JOIN models ON models.id = model_id ORDER BY 1"

AUTHORS = (
    "CREATE TABLE authors (id INTEGER PRIMARY KEY, name UNIQUE); CREATE TABLE custom_columns (id PRIMARY KEY, label);"
)
NOTES = """
CREATE TABLE notes (id INTEGER PRIMARY KEY, item, colname, doc, UNIQUE (item, colname));
CREATE TRIGGER index_note AFTER UPDATE ON notes BEGIN SELECT only_in_the_application(); END"""


def darktable(folder):
    return with_profile(folder, PHOTOS, catalog.load("darktable")[1], NEW_MODEL + IMPORT.format("sold"))


def test_row_of_a_lookup_table_comes_back_without_a_conflict(tmp_path):
    a, b = two = darktable(tmp_path)
    a.do("DELETE FROM images"), b.do(IMPORT.format("late"))
    assert agreed(two, SHOWN) == [("late", "D700")]
    assert not open_conflicts(*two)
    b.do("DELETE FROM images")
    assert agreed(two, "SELECT * FROM models") == []


def test_restored_row_merges_with_one_that_was_added_again(tmp_path):
    a, b = two = darktable(tmp_path)
    a.do("DELETE FROM images"), a.settle(), a.do(NEW_MODEL + IMPORT.format("again")), b.do(IMPORT.format("late"))
    assert agreed(two, SHOWN) == [("again", "D700"), ("late", "D700")]
    assert agreed(two, "SELECT name FROM models") == [("D700",)]
    assert not open_conflicts(*two)


def test_keeping_a_deleted_row_brings_back_its_lookup_row(tmp_path):
    a, b = two = darktable(tmp_path)
    a.do("DELETE FROM images"), b.do("UPDATE images SET flags = 5"), sync(a, b)
    (conflict,) = a.conflicts()
    a.resolve(conflict, first=True)
    assert agreed(two, SHOWN) == [("sold", "D700")]
    assert not open_conflicts(*two)


def notes(device, script=""):
    """Run a script in the device's notes, and return each note with its author."""
    with closing(sqlite3.connect(device.path.parent / ".calnotes" / "notes.db")) as db:
        db.executescript(script)
        db.execute("ATTACH ? AS library", (str(device.path),))
        sql = "SELECT doc, name FROM notes LEFT JOIN authors ON (authors.id, 'authors') = (item, colname) ORDER BY 1"
        return db.execute(sql).fetchall()


@pytest.fixture
def libraries(tmp_path):
    """Two libraries with the same ids. Only the first is adopted, and only the second has notes."""
    a, b = devices(tmp_path)
    b.path = tmp_path / "library" / "metadata.db"
    (b.path.parent / ".calnotes").mkdir(parents=True)
    a.do(AUTHORS + "INSERT INTO authors (name) VALUES ('Austen'), ('Byron'), ('Eliot')")
    b.do(AUTHORS + "INSERT INTO authors (name) VALUES ('Byron'), ('Austen'), ('Scott')")
    rows = "(1, 'authors', 'poet'), (2, 'authors', 'novelist'), (3, 'authors', 'lawyer'), (3, 'tags', 'a tag')"
    notes(b, f"{NOTES}; INSERT INTO notes (item, colname, doc) VALUES {rows}")
    a.adopt(catalog.load("calibre")[1]), b.receive_records(a), b.receive(a)
    return a, b


@pytest.mark.parametrize("dies_after", [None, *range(0, 40, 3)])
def test_companion_follows_a_merge(libraries, dies_after):
    _, b = libraries
    before = notes(b)
    b.is_caught_up = False
    b.adopt(existing=Existing.MERGE)
    b.is_caught_up, b.fuse = True, dies_after
    try:
        b.settle()
    except Killed:
        assert notes(b) == before
        b.restart()
    b.fuse = None
    assert agreed(libraries, "SELECT name FROM authors WHERE id <= 3") == [("Austen",), ("Byron",), ("Eliot",)]
    assert notes(b) == before == [("a tag", None), ("lawyer", "Scott"), ("novelist", "Austen"), ("poet", "Byron")]
    with pytest.raises(sqlite3.OperationalError, match="only_in_the_application"):  # its trigger is still there
        notes(b, "UPDATE notes SET doc = ''")


def test_companion_follows_a_row_that_both_devices_add(libraries):
    a, b = libraries
    b.adopt(existing=Existing.MERGE), sync(a, b)
    for device in libraries:
        device.do("INSERT INTO authors (name) VALUES ('Keats')"), device.settle()
    notes(b, f"INSERT INTO notes VALUES (9, {b.query('SELECT max(id) FROM authors')[0][0]}, 'authors', 'surgeon')")
    sync(a, b)
    assert ("surgeon", "Keats") in notes(b)


def test_rows_are_not_replaced_while_the_companion_refers_to_them(libraries):
    _, b = libraries
    with pytest.raises(UsageError, match=r"the notes in \.calnotes/notes\.db would belong to other rows"):
        b.adopt(existing=Existing.NEW)
    notes(b, "DELETE FROM notes"), b.adopt(existing=Existing.NEW)
    assert agreed(libraries, "SELECT count(*) FROM authors") == [(3,)]


def test_file_sync_tool_is_told_to_ignore_the_companion(libraries):
    _, b = libraries
    (b.path.parent / ".stfolder").mkdir()
    assert any("metadata.db-journal, .calnotes" in each for each in b.adopt(existing=Existing.MERGE).warnings)


def test_every_shipped_profile_lists_the_tables_that_it_was_tested_with():
    assert all(catalog.shipped_keys(each).tested_tables for each in catalog.shipped().values())


@pytest.mark.parametrize("name", ["", 'name = "mine"', 'name = "darktable"'])
@pytest.mark.parametrize(
    "line",
    [
        'lookup_tables = ["a"]',
        'tested_tables = ["a"]',
        'ignore = ["*.tmp"]',
        'companion = { file = "n.db", table = "n", column = "item", where = "1" }',
        "lookup_tables = 5",
    ],
)
def test_users_profile_is_refused_if_one_of_these_keys_would_have_no_effect(name, line, tmp_path):
    path = tmp_path / "mine.toml"
    path.write_text(f"{name}\n{line}\n")
    with pytest.raises(UsageError, match=f"line 2: '{line.split()[0]}' can be set only by a shipped profile"):
        catalog.load(path)


@pytest.mark.parametrize("name", catalog.shipped())
def test_copy_of_a_shipped_profile_may_keep_these_keys(name, tmp_path):
    profile, text = catalog.load(name)
    (tmp_path / "copy.toml").write_text(text)
    assert catalog.load(tmp_path / "copy.toml")[0] == profile
