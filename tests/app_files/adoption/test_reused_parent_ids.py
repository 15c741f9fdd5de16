"""A link that follows a merged parent stays the same row when the application uses that parent's id again."""

import pytest
from support.working_copies import agreed, listed, with_profile

pytestmark = pytest.mark.slow

SCHEMA = """CREATE TABLE tag (id INTEGER PRIMARY KEY, u TEXT, name TEXT);
CREATE TABLE link (x INT REFERENCES tag, y INT, v TEXT, zoom INT, PRIMARY KEY (x, y));
CREATE TABLE remark (id TEXT PRIMARY KEY, x INT, y INT, FOREIGN KEY (x, y) REFERENCES link);
CREATE TABLE line (x INT, y INT, no INT, PRIMARY KEY (x, y, no), FOREIGN KEY (x, y) REFERENCES link)"""
PROFILE = """[tables.tag]
unique = [{ columns = ["u"], on_clash = "merge" }]
[tables.link]
local_columns = ["zoom"]
"""
REUSE = "INSERT INTO tag VALUES (1, NULL, 'new'); INSERT INTO link (x, y, v) VALUES (1, 4, 'of new')"
LINKS = "SELECT x, y, v FROM link ORDER BY x"


def do(device, sql):
    device.do(sql)
    device.settle()


def with_merged_tag(tmp_path, children=""):
    """Merge tag 1 into tag 9, so that the files show the link (1, 4) as (9, 4)."""
    both = a, b = with_profile(tmp_path, SCHEMA, PROFILE)
    do(a, "INSERT INTO tag VALUES (9, 'x', 'merged')")
    do(b, f"INSERT INTO tag VALUES (1, 'x', NULL); INSERT INTO link VALUES (1, 4, 'of merged', 77); {children}")
    assert agreed(both, LINKS) == [(9, 4, "of merged")]
    return both


def test_the_link_keeps_its_children_and_local_values(tmp_path):
    both = a, b = with_merged_tag(tmp_path, "INSERT INTO remark VALUES ('r', 1, 4); INSERT INTO line VALUES (1, 4, 1)")
    do(a, REUSE)
    assert agreed(both, LINKS) == [(1, 4, "of new"), (9, 4, "of merged")]
    assert agreed(both, "SELECT x FROM remark UNION ALL SELECT x FROM line") == [(9,), (9,)]
    assert b.query("SELECT x, zoom FROM link ORDER BY x") == [(1, None), (9, 77)]
    assert listed(both) == []


@pytest.mark.parametrize(
    ("statement", "remaining"),
    [
        ("DELETE FROM link", []),
        ("UPDATE link SET v = 'edited'", [(9, 4, "edited")]),
        ("UPDATE link SET y = 5", [(9, 5, "of merged")]),
    ],
)
def test_the_same_transaction_may_change_the_link(tmp_path, statement, remaining):
    both = a, _ = with_merged_tag(tmp_path)
    do(a, f"{REUSE}; {statement} WHERE x = 9")
    assert agreed(both, LINKS) == [(1, 4, "of new"), *remaining]
    assert listed(both) == []


def test_a_concurrent_edit_of_the_link_is_listed(tmp_path):
    both = a, b = with_merged_tag(tmp_path)
    do(b, "UPDATE link SET v = 'edited'")
    do(a, REUSE)
    assert agreed(both, LINKS) == [(9, 4, "of merged")]
    assert {each.ours.value["v"] for each in listed(both)} == {"of new", "edited"}  # two parents' links have one key
