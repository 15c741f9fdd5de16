"""An edit that crossed a key change ends up under the new key, however late it was signed."""

import pytest
from support.working_copies import agreed, open_conflicts, sync, with_profile

from meshnode.engine.conflicts import conflict_store


@pytest.mark.parametrize("is_signed", [True, False], ids=["signed in time", "signed after the key change arrived"])
def test_an_edit_of_the_only_column_does_not_keep_the_old_key(tmp_path, is_signed):
    schema, rows = "CREATE TABLE tags (name TEXT PRIMARY KEY, color)", "INSERT INTO tags VALUES ('old', 'red')"
    a, b = with_profile(tmp_path, schema, None, rows)
    a.do("UPDATE tags SET name = 'new'")
    a.settle()
    b.do("UPDATE tags SET color = 'blue'")
    if is_signed:
        b.settle()
    b.receive(a)
    sync(a, b)
    b.resolve(*b.bench.read(conflict_store.open_deletes), first=True)
    assert agreed([a, b], "SELECT * FROM tags") == [("new", "blue")]
    assert open_conflicts(a, b) == []
