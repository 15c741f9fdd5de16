"""Files that share tables come to share a profile, and follow changes to it."""

import pytest
from support.working_copies import adopted, agreed, devices, migrate, open_conflicts, sync

from meshnode.app_files.adoption.migrations import announce
from meshnode.app_files.adoption.profiles import catalog
from meshnode.engine.schema import merge_rules
from meshnode.errors import UsageError
from meshnode.model.schema_records import PublishedProfile

pytestmark = pytest.mark.slow

SCHEMA = """
CREATE TABLE notes (id INTEGER PRIMARY KEY, title TEXT, views INTEGER);
CREATE TABLE settings (name TEXT PRIMARY KEY, value);
CREATE TABLE windows (name TEXT PRIMARY KEY, width);
"""
NOTE = "INSERT INTO notes VALUES (1, 'first', 0);"
PROFILE = """
name = "notes"
recognize.tables = ["notes", "windows"]
new_if_empty = ["notes"]
tables.windows.local = true
tables.notes.merge.views = "sum"
"""


@pytest.fixture
def ship(monkeypatch):
    """Return a function that installs a release with the profile."""
    return lambda: monkeypatch.setattr(catalog, "shipped", lambda: {"notes": catalog.parse(PROFILE)})


def created(folder, count=2):
    made = devices(folder, count)
    for device in made:
        device.do(SCHEMA + "".join(f"INSERT INTO {t} VALUES ('x', {device.number});" for t in ("settings", "windows")))
    made[0].do(NOTE)
    return made


def connect(device, other):
    device.receive(other)
    device.is_caught_up = True


def names(*members):
    return [device.copy.session.options.profile.name for device in members]


def rules(device):
    session = device.copy.session
    return session.run(lambda workspace: {k: v for t in session.tables for k, v in workspace.merge_rules(t).items()})


@pytest.mark.parametrize("is_connected", [True, False])
def test_a_further_device_needs_no_flags(is_connected, tmp_path):
    a, b = created(tmp_path)
    a.adopt(profile=PROFILE)
    b.is_caught_up = False
    if is_connected:
        connect(b, a)
    b.adopt()
    connect(b, a)
    assert agreed([a, b], "SELECT title, value FROM notes, settings") == [("first", 1)]
    assert [each.query("SELECT width FROM windows") for each in (a, b)] == [[(1,)], [(2,)]]
    assert (names(b), rules(b), b.signed(), open_conflicts(a, b)) == (["notes"], {"views": "sum"}, [], [])


def test_a_new_file_that_is_used_while_it_waits_keeps_its_rows(tmp_path):
    a, b = created(tmp_path)
    a.adopt(profile=PROFILE, local=["settings"])
    connect(b, a)
    assert not b.adopt().is_undecided
    assert "not replaced until another device syncs 'settings'" in b.settle(strict=False)
    b.do("INSERT INTO notes (title) VALUES ('second')")
    a.adopt(tables=["settings"])
    connect(b, a)
    assert agreed([a, b], "SELECT title FROM notes ORDER BY 1") == [("first",), ("second",)]


def test_the_first_file_of_a_mesh_is_not_replaced(tmp_path):
    _, b = created(tmp_path)
    b.adopt(profile=PROFILE)
    assert b.signed() == [("settings", "x", {"value": 2})]


def test_a_shipped_profile_waits_until_the_user_asks(ship, tmp_path):
    a, b = created(tmp_path)
    a.adopt()
    ship()
    b.is_caught_up = False
    assert b.adopt().options.profile.name == "notes"
    connect(b, a)
    sync(a, b)
    assert "--profile notes" in a.adopt().warnings[0]
    assert names(a, b) == ["", ""]
    b.adopt(profile=PROFILE)
    sync(a, b)
    assert names(a, b) == ["notes", "notes"]


def test_turning_the_profile_off_holds_for_a_device_that_recognizes_the_file(ship, tmp_path):
    ship()
    a, b = created(tmp_path)
    a.adopt(profile="")
    b.is_caught_up = False
    b.adopt()
    connect(b, a)
    assert agreed([a, b], "SELECT width FROM windows") == [(1,)]


def test_the_latest_choice_wins_even_after_the_clock_was_set_back(tmp_path):
    a, b, c = adopted(tmp_path, SCHEMA, NOTE, count=3)
    a.adopt(profile='name = "earlier"')
    a.time.now_ms += 1000
    b.adopt(profile='name = "later"')
    sync(a, b, c)
    assert names(a, b, c) == ["later"] * 3
    c.time.now_ms -= 500
    c.adopt(profile='name = "last"')
    sync(a, b, c)
    assert names(a, b, c) == ["last"] * 3


def test_a_change_takes_effect_everywhere(tmp_path):
    a, b = adopted(tmp_path, SCHEMA, NOTE)
    a.adopt(profile=PROFILE)
    sync(a, b)
    for device in a, b:
        device.do(f"INSERT INTO windows VALUES ('w{device.number}', 1)")
    sync(a, b)
    assert (a.query("SELECT name FROM windows"), rules(b)) == ([("w1",)], {"views": "sum"})
    b.adopt(profile="")
    assert agreed([a, b], "SELECT name FROM windows ORDER BY 1") == [("w1",), ("w2",)]
    assert rules(a) == rules(b) == {}


def test_flags_and_later_merge_rules_override_the_profile(tmp_path):
    a, b = created(tmp_path)
    a.adopt(profile=PROFILE + "tables.settings.local = false")
    connect(b, a)
    b.adopt(local=["settings"])
    b.transact(lambda context, tx: merge_rules.declare(context, tx, "main", "notes", {"views": "latest"}))
    b.restart()
    sync(a, b)
    assert (b.query("SELECT value FROM settings"), rules(b)) == ([(2,)], {"views": "latest"})


def test_the_profile_follows_a_renamed_table_and_outlasts_a_release(tmp_path):
    (a,) = adopted(tmp_path, SCHEMA, NOTE, count=1, profile=PROFILE)
    migrate(a, "ALTER TABLE notes RENAME TO memos")
    assert a.copy.session.options.profile.table("memos").merge == {"views": "sum"}
    a.release()
    assert a.adopt().options.profile.name == "notes"


@pytest.mark.parametrize("line", ['tables.notes.ids = "own"', 'tables.log.key = ["text"]', ""])
def test_a_change_that_synced_rows_cannot_follow_is_refused(line, tmp_path):
    schema, profile = SCHEMA + "CREATE TABLE log (at, text)", 'tables.log.key = ["at"]\n'
    (a,) = adopted(tmp_path, schema, NOTE + "INSERT INTO log VALUES (1, 'x')", count=1, profile=profile)
    with pytest.raises(UsageError, match=r"nothing was changed: table .* already syncs"):
        a.adopt(profile=profile + line if "ids" in line else line)


def test_an_unrelated_flag_does_not_let_a_profile_change_the_ids(tmp_path):
    (a,) = adopted(tmp_path, SCHEMA, NOTE, count=1)
    with pytest.raises(UsageError, match="its ids cannot change"):
        a.adopt(profile='tables.notes.ids = "own"', id_block=1024)


def test_a_profile_from_a_later_release_pauses_the_file(tmp_path, monkeypatch):
    a, b = adopted(tmp_path, SCHEMA, NOTE)
    with monkeypatch.context() as patch:
        patch.setattr(announce, "published_form", lambda _: PublishedProfile('{"sharding":1}', True, a.time.now_ms))
        a.adopt(profile="")
    b.receive(a)
    assert "upgrade meshnode" in b.settle(strict=False)
    b.adopt(profile=PROFILE)
    assert b.settle() == ""
