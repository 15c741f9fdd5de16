"""The cost of a decision does not grow with the number of other conflicts."""

import pytest
from support.working_copies import adopted, agreed, sync

from meshnode.store.log import event_log

pytestmark = pytest.mark.slow

SCHEMA = """
    CREATE TABLE list (id TEXT PRIMARY KEY, name);
    CREATE TABLE item (id TEXT PRIMARY KEY, list REFERENCES list ON DELETE CASCADE)"""


def events_read_to_restore_one(folder, lists, monkeypatch):
    """Delete each list with its item in a transaction of its own, all within a second, and keep one of them."""
    folder.mkdir()
    rows = "".join(f"INSERT INTO list VALUES ({n}, ''); INSERT INTO item VALUES ({n}, '{n}');" for n in range(lists))
    a, b = adopted(folder, SCHEMA, rows)
    for n in range(lists):
        a.do(f"BEGIN; DELETE FROM item WHERE id = '{n}'; DELETE FROM list WHERE id = '{n}'; END")
        a.settle()
    b.do("UPDATE list SET name = 'edited'")
    sync(a, b)
    conflict, read, read_row = a.listed()[0], [], event_log.read_row
    with monkeypatch.context() as counting:
        counting.setattr(event_log, "read_row", lambda tx, position: read.append(position) or read_row(tx, position))
        a.resolve(conflict, first=conflict.ours.is_write)
    assert agreed([a, b], "SELECT name FROM list JOIN item ON list.id = item.list") == [("edited",)]
    return len(read)


def test_restoring_a_row_reads_no_delete_of_another_transaction(tmp_path, monkeypatch):
    few, many = (events_read_to_restore_one(tmp_path / str(lists), lists, monkeypatch) for lists in (2, 20))
    assert few == many > 0
