"""The preview names what syncing a file's rows would get wrong."""

import pytest
from support.working_copies import adopted, agreed, devices, sync

from meshnode.app_files.adoption.adopting import lifecycle, preview
from meshnode.app_files.adoption.profiles import catalog
from meshnode.store.tables.adopted_files import Existing

NOTES = "CREATE TABLE notes (id INTEGER PRIMARY KEY, body);"
KEYLESS = NOTES + "CREATE TABLE marks (name, place)"
KEY = 'tables.marks.key = ["name"]'


def view(device, profile=None, *, dry_run=True, **request):
    request = lifecycle.Request(profile=profile and catalog.parse(profile), **request)
    proposal = lifecycle.propose(device, device.path, None, request, is_store=False)
    return preview.describe(device, device.path, proposal, dry_run=dry_run)


def said(*arguments, **request):
    return "\n".join(view(*arguments, **request).warnings)


@pytest.fixture
def device(tmp_path):
    (made,) = devices(tmp_path, 1)
    made.do(NOTES + "INSERT INTO notes VALUES (1, 'a'); CREATE TABLE tags (name TEXT PRIMARY KEY)")
    return made


@pytest.mark.parametrize("dry_run", [True, False])
def test_only_a_search_index_that_no_trigger_fills_is_named(device, dry_run):
    device.do("""CREATE VIRTUAL TABLE lookup USING fts3 (body); CREATE VIRTUAL TABLE kept USING fts5 (body);
        CREATE VIRTUAL TABLE terms USING fts5vocab (kept, row);
        CREATE TRIGGER a AFTER INSERT ON notes BEGIN INSERT INTO Kept VALUES (new.body); END;
        CREATE TRIGGER b AFTER DELETE ON notes BEGIN DELETE FROM lookup; END""")
    (warning,) = (each for each in view(device, dry_run=dry_run).warnings if "search index" in each)
    assert "'lookup'" in warning


def test_ids_that_will_pass_32_bits_are_named(device):
    assert "ids in notes will pass 32 bits" in said(device)
    assert "32 bits" in " ".join(view(device, dry_run=False).warnings)
    for request in {"id_block": 1024}, {"own_numbers": True}, {"profile": 'tables.notes.ids = "dense"'}:
        assert "32 bits" not in said(device, **request)
    device.do("INSERT INTO notes VALUES (1700000000000, 'large already')")
    assert "32 bits" not in said(device)


@pytest.mark.slow
@pytest.mark.parametrize(("id_block", "passes"), [(None, True), (1024, False)])
def test_ids_pass_32_bits_within_20_alternating_inserts(id_block, passes, tmp_path):
    pair = adopted(tmp_path, NOTES, id_block=id_block)
    for device in pair * 10:
        device.do("INSERT INTO notes (body) VALUES (random())")
        sync(*pair)
    assert agreed(pair, "SELECT max(id) >= 1 << 31 FROM notes") == [(passes,)]


def test_ids_that_a_merge_will_change_are_named(device):
    assert "changes the ids in notes if" in said(device, existing=Existing.MERGE)
    assert "changes those ids" not in said(device, existing=Existing.NEW)


@pytest.mark.parametrize("version", [(3, 40, 1), (3, 44, 6), (3, 45, 0), (3, 50, 7), (3, 51, 2), (3, 51, 3)])
def test_a_sqlite_with_the_wal_reset_bug_is_named(device, monkeypatch, version):
    monkeypatch.setattr("sqlite3.sqlite_version_info", version)
    assert ("WAL-reset" in said(device)) == (version in [(3, 40, 1), (3, 45, 0), (3, 51, 2)])
    assert "WAL-reset" not in said(device, 'access = "when-closed"')


def test_the_whole_file_is_recommended_only_to_the_first_device_and_without_a_profile(tmp_path):
    a, b = devices(tmp_path)
    a.do(KEYLESS), b.do(KEYLESS)
    assert (view(a).whole_recommended, view(a, KEY).whole_recommended) == (True, False)
    a.adopt(), b.receive(a)
    assert (view(b).whole_recommended, list(view(b).local)) == (False, ["marks"])


def test_a_second_device_is_not_told_that_a_table_stays_local_which_the_meshs_profile_syncs(tmp_path):
    a, b = devices(tmp_path)
    a.do(KEYLESS), b.do(KEYLESS), a.adopt(profile=KEY)
    b.is_caught_up = False
    assert (view(b).local, "'marks' syncs only if another device has a profile" in said(b)) == ({}, True)
    b.receive(a)
    assert (view(b).local, view(b).tables, "marks" in said(b)) == ({}, ["marks", "notes"], False)
