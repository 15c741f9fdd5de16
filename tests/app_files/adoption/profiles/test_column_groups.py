"""The profile key `together`."""

import pytest
from support.working_copies import agreed, open_conflicts, with_profile

from meshnode.app_files.adoption.profiles import catalog
from meshnode.errors import UsageError

pytestmark = pytest.mark.slow

SCHEMA = "CREATE TABLE stock (id INTEGER PRIMARY KEY, name TEXT, amount INTEGER, unit TEXT)"
ROWS = "INSERT INTO stock VALUES (1, 'flour', 500, 'g')"
PROFILE = '[tables.stock]\ntogether = [["amount", "unit"]]\n'
EDITS = {"amount = 2, unit = 'kg'": (2, "kg"), "amount = 750": (750, "g")}


@pytest.mark.parametrize("order", [list, reversed])
@pytest.mark.parametrize("signs_late", [None, 0, 1])
@pytest.mark.parametrize("rules", ["", 'merge = { amount = "latest", unit = "latest" }'], ids=["no rule", "latest"])
def test_later_edit_sets_the_whole_group(tmp_path, order, signs_late, rules):
    members = with_profile(tmp_path, SCHEMA, PROFILE + rules, ROWS)
    for device, edit in zip(members, order(EDITS), strict=True):
        device.do(f"UPDATE stock SET {edit}")
    if signs_late is not None:  # the other device's event arrives first
        members[1 - signs_late].settle()
        members[signs_late].receive(members[1 - signs_late])

    assert agreed(members, "SELECT amount, unit FROM stock") == [EDITS[edit]]
    assert bool(open_conflicts(*members)) == (not rules)


def test_edit_outside_the_group_merges(tmp_path):
    a, b = members = with_profile(tmp_path, SCHEMA, PROFILE, ROWS)
    a.do("UPDATE stock SET amount = 750")
    b.do("UPDATE stock SET name = 'rye'")
    assert agreed(members, "SELECT name, amount, unit FROM stock") == [("rye", 750, "g")]
    assert open_conflicts(a, b) == []


@pytest.mark.parametrize(
    ("profile", "message"),
    [
        (PROFILE + 'merge = { amount = "sum" }', "merges by itself"),
        ('[tables.stock]\ntogether = [["amount", "unit"], ["unit", "name"]]', "listed twice"),
    ],
)
def test_impossible_group_is_refused(profile, message):
    with pytest.raises(UsageError, match=message):
        catalog.parse(profile)
