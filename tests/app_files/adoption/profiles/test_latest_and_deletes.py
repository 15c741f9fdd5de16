"""A write to `latest` columns alone, such as a feed's refresh, does not contest a delete."""

import pytest
from support.working_copies import agreed, open_conflicts, sync, with_profile

from meshnode.mesh.retention import eviction

pytestmark = pytest.mark.slow

SCHEMA = """CREATE TABLE feeds (url TEXT PRIMARY KEY, title TEXT, fetched INTEGER, note TEXT);
CREATE TABLE items (id TEXT PRIMARY KEY, feed TEXT REFERENCES feeds ON DELETE CASCADE)"""
PROFILE = 'tables.feeds.merge.fetched = "latest"'
ROWS = "INSERT INTO feeds VALUES ('u', 'News', 1, 'n')"
DELETE, REFRESH = "DELETE FROM feeds", "UPDATE feeds SET fetched = 2"


@pytest.mark.parametrize("order", [list, reversed])
@pytest.mark.parametrize("signs_late", [None, 0, 1])
def test_the_row_stays_deleted_without_a_conflict(tmp_path, order, signs_late):
    members = with_profile(tmp_path, SCHEMA, PROFILE, ROWS)
    for device, sql in zip(members, order([DELETE, REFRESH]), strict=True):
        device.do(sql)
    if signs_late is not None:
        members[1 - signs_late].settle()
        members[signs_late].receive(members[1 - signs_late])
    assert agreed(members, "SELECT * FROM feeds") == []
    assert open_conflicts(*members) == []
    members[0].do(ROWS)
    assert agreed(members, "SELECT * FROM feeds") == [("u", "News", 1, "n")]
    assert open_conflicts(*members) == []


@pytest.mark.parametrize(
    ("sql", "title"), [("UPDATE feeds SET title = 'Mine'", "Mine"), ("INSERT INTO items VALUES ('i', 'u')", "News")]
)
def test_a_further_edit_or_child_can_still_bring_the_row_back(tmp_path, sql, title):
    a, b, c = members = with_profile(tmp_path, SCHEMA, PROFILE, ROWS, count=3)
    a.do(DELETE)
    b.do(REFRESH)
    sync(a, b)
    c.do(sql)
    sync(*members)
    sweep = eviction.compaction(b.bench.engine.context, "main", "feeds")
    while sweep.step():
        pass
    sweep.finish()
    (conflict,) = b.conflicts()
    b.resolve(conflict, first=True)
    assert agreed(members, "SELECT * FROM feeds") == [("u", title, 2, "n")]
