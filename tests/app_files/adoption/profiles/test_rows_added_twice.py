"""`defaults`, `together` and `latest` in a row that two devices add, as when both fetch one article."""

import pytest
from support.working_copies import agreed, open_conflicts, sync, used_separately, with_profile

from meshnode.review.conflicts import grouping
from meshnode.review.conflicts.causes import Causes

pytestmark = pytest.mark.slow

COLUMNS = "read INTEGER, read_at INTEGER, stars INTEGER, amount INTEGER, unit TEXT, opened INTEGER"
BY_KEY = f"CREATE TABLE t (url TEXT PRIMARY KEY, {COLUMNS})"
BY_RULE = f"CREATE TABLE t (id INTEGER PRIMARY KEY, url TEXT, {COLUMNS})"
PROFILE = """[tables.t]
defaults = { read = 0, stars = 0, unit = "g" }
together = [["read", "read_at"], ["amount", "unit"]]
merge = { read_at = "latest", opened = "latest" }
"""
RULE = 'unique = [{ columns = ["url"], on_clash = "merge" }]'
ADD = "INSERT INTO t (url, read, stars, unit) VALUES ('u', 0, 0, 'g')"


@pytest.fixture(params=["early", "at once", "first signs late", "second signs late", "joining"])
def timing(request):
    return request.param


@pytest.fixture(params=[(BY_KEY, PROFILE), (BY_RULE, PROFILE + RULE)], ids=["key", "rule"])
def add_twice(request, tmp_path, timing):
    """Return a function with which two devices add the row, and make one edit each."""

    def add(*edits):
        if timing == "joining":
            return used_separately(tmp_path, *request.param, *(f"{ADD}; UPDATE t SET {each}" for each in edits))
        members = with_profile(tmp_path, *request.param)
        for device, edit in zip(members, edits, strict=True):
            device.do(ADD)
            if timing == "early":
                device.settle()
            device.do(f"UPDATE t SET {edit}")
        if timing.endswith("late"):
            late, other = members if timing.startswith("first") else members[::-1]
            other.settle()
            late.receive(other)
        return members

    return add


@pytest.mark.parametrize("order", [list, reversed])
def test_changed_values_beat_defaults(add_twice, order):
    members = add_twice(*order(["read = 1, read_at = 7", "stars = 3, opened = 9"]))
    assert agreed(members, "SELECT read, read_at, stars, opened FROM t") == [(1, 7, 3, 9)]
    assert open_conflicts(*members) == []


@pytest.mark.parametrize("order", [list, reversed])
@pytest.mark.parametrize("other", [(2, "kg"), (None, "kg"), (2, None)])
def test_two_versions_of_a_group_are_never_mixed(add_twice, order, other):
    members = add_twice(*order(["amount = 500", f"(amount, unit) = {other}".replace("None", "NULL")]))
    assert agreed(members, "SELECT amount, unit FROM t") in ([(500, "g")], [other])
    assert open_conflicts(*members)


@pytest.mark.parametrize("resets", [0, 1])
@pytest.mark.parametrize("signs_late", [False, True])
def test_an_edit_back_to_the_default_is_a_choice(tmp_path, resets, signs_late):
    members = with_profile(tmp_path, BY_KEY, PROFILE, f"{ADD}; UPDATE t SET stars = 1")
    members[1 - resets].do("UPDATE t SET stars = 5")
    members[resets].do("UPDATE t SET stars = 0")
    if signs_late:
        members[resets].settle()
        members[1 - resets].receive(members[resets])
    assert agreed(members, "SELECT stars FROM t") == [(0,)]
    assert open_conflicts(*members)


@pytest.mark.parametrize("stars", [(3, 0, 0), (0, 3, 0), (0, 0, 3), (3, 3, 0), (3, 4, 0), (3, 0, 4)])
def test_three_devices_conflict_only_over_changed_values(tmp_path, stars):
    members = with_profile(tmp_path, BY_KEY, PROFILE, count=3)
    for device, each in zip(members, stars, strict=True):
        device.do(f"{ADD}; UPDATE t SET stars = {each}")
    changed = set(stars) - {0}
    assert agreed(members, "SELECT stars FROM t")[0][0] in changed
    assert len(open_conflicts(*members)) == len(members) * (len(changed) - 1)


def test_an_edit_by_a_device_that_did_not_add_the_row_beats_a_default(tmp_path):
    a, b, c = members = with_profile(tmp_path, BY_KEY, PROFILE, count=3)
    a.do(ADD)
    sync(a, b)
    b.do("UPDATE t SET stars = 3")
    c.do(ADD)
    assert agreed(members, "SELECT stars FROM t") == [(3,)]
    assert open_conflicts(*members) == []


@pytest.mark.parametrize("is_paired", [False, True])
def test_equal_counts_of_merged_rows_keep_their_value_and_share_a_card(tmp_path, is_paired):
    schema = "CREATE TABLE pages (id INTEGER PRIMARY KEY, url TEXT, visits INTEGER)"
    profile = '[tables.pages]\nunique = [{ columns = ["url"], on_clash = "merge" }]\nmerge = { visits = "sum" }'
    rows = "INSERT INTO pages (url, visits) VALUES ('{}', 1), ('{}', 1), ('unvisited', 0)"
    scripts = rows.format("x", "y"), rows.format("y", "x")
    if is_paired:
        _, b = members = with_profile(tmp_path, schema, profile)
        for device, script in zip(members, scripts, strict=True):
            device.do(script), device.settle()
    else:
        _, b = members = used_separately(tmp_path, schema, profile, *scripts)
    assert agreed(members, "SELECT url, visits FROM pages ORDER BY url") == [("unvisited", 0), ("x", 1), ("y", 1)]
    membership, conflicts = b.bench.engine.context.membership, b.conflicts()
    card_ids = b.bench.read(lambda tx: grouping.card_ids(Causes(tx, membership), conflicts))
    assert (len(conflicts), len(set(card_ids))) == (2, 1)
