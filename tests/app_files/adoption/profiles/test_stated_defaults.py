"""The profile key `defaults`."""

import pytest
from support.working_copies import agreed, open_conflicts, sync, used_separately, with_profile

pytestmark = pytest.mark.slow

SCHEMA = "CREATE TABLE articles (id INTEGER PRIMARY KEY, guid TEXT, unread INTEGER)"
PROFILE = '[tables.articles]\nunique = [{ columns = ["guid"], on_clash = "merge" }]\ndefaults = { unread = 1 }'
FETCH = "INSERT INTO articles (guid, unread) VALUES ('news', 1);"
READ = "UPDATE articles SET unread = 0;"
UNREAD = "SELECT unread FROM articles"

either_reads = pytest.mark.parametrize("scripts", [(FETCH + READ, FETCH), (FETCH, FETCH + READ)], ids=["a", "b"])


@either_reads
def test_changed_value_beats_the_default_when_rows_merge(tmp_path, scripts):
    members = with_profile(tmp_path, SCHEMA, PROFILE)
    for device, script in zip(members, scripts, strict=True):
        device.do(script)
    assert agreed(members, UNREAD) == [(0,)]

    members[0].do("UPDATE articles SET unread = 1")
    assert agreed(members, UNREAD) == [(1,)]
    assert open_conflicts(*members) == []


@either_reads
def test_changed_value_beats_the_default_when_a_file_joins(tmp_path, scripts):
    members = used_separately(tmp_path, SCHEMA, PROFILE, *scripts)
    assert agreed(members, UNREAD) == [(0,)]
    assert open_conflicts(*members) == []


@pytest.mark.parametrize("default", ["0.5", "1"])
def test_changed_value_beats_the_default_of_a_real_column(tmp_path, default):
    members = with_profile(tmp_path, SCHEMA.replace("unread INTEGER", "unread REAL"), PROFILE.replace("1", default))
    fetch = FETCH.replace("1", default)
    for device, script in zip(members, (fetch + READ, fetch), strict=True):
        device.do(script)
    assert agreed(members, UNREAD) == [(0.0,)]
    assert open_conflicts(*members) == []


def test_restored_file_does_not_undo_a_return_to_the_default(tmp_path):
    a, b = members = with_profile(tmp_path, SCHEMA, PROFILE, FETCH + READ)
    backup = b.back_up()
    a.do("UPDATE articles SET unread = 1")
    sync(a, b)
    b.put_back(backup)
    assert agreed(members, UNREAD) == [(1,)]


CARDS = """
[tables.cards]
unique = [{ columns = ["note"], on_clash = "merge" }]
together = [["stage", "due"]]
defaults = { stage = 0 }
merge = { stage = "latest", due = "latest" }
"""


@pytest.mark.parametrize("key", ["same", "other"])
@pytest.mark.parametrize("is_signed", [True, False])
def test_a_later_insert_does_not_reset_columns_that_list_no_conflict(tmp_path, key, is_signed):
    a, b = members = with_profile(tmp_path, "CREATE TABLE cards (id TEXT PRIMARY KEY, note, stage, due)", CARDS)
    a.do("INSERT INTO cards VALUES ('same', 'n', 0, 1); UPDATE cards SET stage = 2, due = 300")
    a.settle()
    b.do(f"INSERT INTO cards VALUES ('{key}', 'n', 0, 7)")
    if not is_signed:
        b.receive(a)
    assert agreed(members, "SELECT stage, due FROM cards") == [(2, 300)]
    b.do("UPDATE cards SET stage = 0, due = 8")
    assert agreed(members, "SELECT stage, due FROM cards") == [(0, 8)]
    assert open_conflicts(*members) == []
