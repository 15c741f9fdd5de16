"""A row's parents and children are those that SQLite's foreign keys find."""

import pytest
from support.working_copies import adopted

from meshnode.store.tables import queries
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.row_family import RowFamily

SCHEMA = """CREATE TABLE parent (id INTEGER PRIMARY KEY, name TEXT);
CREATE TABLE child (id INTEGER PRIMARY KEY, parent_id REFERENCES parent)"""


def only_row(tx, name):
    table = queries.Table(tx, "main", name)
    (row,) = table.every()
    return RowId(table.destination.no, row.key_bytes)


@pytest.mark.parametrize(("key", "value"), [(7, "7"), (-7, "-7"), (-7, -7.0)])
def test_text_and_floats_refer_to_an_integer_key(tmp_path, key, value):
    rows = f"INSERT INTO parent VALUES ({key}, 'a'); INSERT INTO child VALUES (1, {value!r})"
    (device,) = adopted(tmp_path, SCHEMA, rows, count=1)

    def check(tx):
        family, parent, child = RowFamily(tx), only_row(tx, "parent"), only_row(tx, "child")
        assert [row for _, row in family.parents(child)] == [parent]
        assert list(family.children([parent])) == [child]

    device.bench.read(check)


def test_non_ascii_digits_do_not_refer_to_an_integer_key(tmp_path):
    (device,) = adopted(tmp_path, SCHEMA, "INSERT INTO parent VALUES (7, 'a'); INSERT INTO child VALUES (1, 7)", 1)
    cells = {"parent_id": "\N{FULLWIDTH DIGIT SEVEN}"}
    assert device.bench.read(lambda tx: list(RowFamily(tx).parents(only_row(tx, "child"), cells))) == []
