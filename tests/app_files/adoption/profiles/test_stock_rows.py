"""The profile key `stock_rows`."""

import pytest
from support.working_copies import agreed, devices

NEW_FILE = "CREATE TABLE folders (name TEXT PRIMARY KEY, color); INSERT INTO folders (name) VALUES ('In'), ('Out');"
PROFILE = 'new_if_empty = ["folders"]\n[tables.folders]\nstock_rows = { name = ["In", "Out"], color = [""] }'


@pytest.mark.parametrize(
    ("use", "expected"),
    [
        ("", [("In", None)]),
        ("INSERT INTO folders (name) VALUES ('Work')", [("In", None), ("Out", None), ("Work", None)]),
        ("UPDATE folders SET color = 'red' WHERE name = 'Out'", [("In", None), ("Out", "red")]),
    ],
)
def test_file_is_new_only_while_it_has_nothing_but_stock_rows(tmp_path, use, expected):
    a, b = members = devices(tmp_path)
    a.do(NEW_FILE + "DELETE FROM folders WHERE name = 'Out'")
    a.adopt(profile=PROFILE)
    b.receive_records(a)
    b.receive(a)
    b.do(NEW_FILE + use)
    b.adopt()
    assert agreed(members, "SELECT * FROM folders ORDER BY name") == expected
