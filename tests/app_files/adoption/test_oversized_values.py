"""A value that is too large to sync stays in its file without being read, and no checkout loses it."""

import tracemalloc

import pytest
from support.working_copies import adopted, agreed, devices, sync

from meshnode.app_files.sqlite import limits, tables
from meshnode.store.sqlite import oversized

pytestmark = pytest.mark.slow

LIMIT = 2_000_000
DOC = "CREATE TABLE doc (id TEXT PRIMARY KEY, name TEXT UNIQUE, seen INT, body ANY) STRICT"
FILM, OTHER_FILM = b"f" * (LIMIT + 1), b"g" * (LIMIT + 1)


@pytest.fixture(autouse=True)
def _lower_limit(monkeypatch):
    for module in (limits, tables, oversized):
        monkeypatch.setattr(module, "VALUE_BYTES", LIMIT)


def with_film(folder):
    """Return two devices, of which the second has the film in row 'k'."""
    a, b = adopted(folder, DOC, "INSERT INTO doc VALUES ('k', 'film', 0, 'small'), ('l', 'note', 0, NULL)")
    b.query("UPDATE doc SET body = ? WHERE id = 'k'", FILM)
    sync(a, b)
    return a, b


def has_film(device, film=FILM):
    return device.query("SELECT body = ? FROM doc WHERE id = 'k'", film) == [(1,)]


@pytest.mark.parametrize("body", ["zeroblob(20000000)", "printf('%.*c', 20000000, 'x')"], ids=["blob", "text"])
def test_neither_adoption_nor_any_edit_of_its_row_reads_it(body, tmp_path):
    a, b = devices(tmp_path)
    a.do(f"{DOC}; INSERT INTO doc VALUES ('k', 'film', 0, {body})")
    b.do(DOC)
    b.adopt()
    tracemalloc.start()
    try:
        a.adopt()
        a.do(f"INSERT INTO doc VALUES ('l', 'other', 0, {body}); UPDATE doc SET name = name || '!'")
        sync(a, b)
        b.do("UPDATE doc SET seen = 1")
        sync(a, b)
        assert a.check() == []
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 10_000_000
    assert a.bench.path.stat().st_size < LIMIT
    assert a.query("SELECT seen, length(body) FROM doc") == [(1, 20_000_000)] * 2
    assert b.query("SELECT name, body FROM doc ORDER BY id") == [("film!", None), ("other!", None)]
    assert [(each.cause, each.column) for each in a.copy.session.state.unsynced] == [("large-value", "body")]


@pytest.mark.parametrize("change", ["UPDATE doc SET body = 'theirs'", "DELETE FROM doc", "UPDATE doc SET id = 'm'"])
def test_it_becomes_a_conflict_if_sync_removes_it(change, tmp_path):
    a, b = with_film(tmp_path)
    a.do(f"{change} WHERE id = 'k'")
    agreed([a, b], "SELECT * FROM doc ORDER BY id")
    (conflict,) = b.conflicts()
    kept = conflict.detail.first.value
    assert (kept if conflict.column else kept["body"]) == FILM


def test_it_stays_if_its_row_is_inserted_again_to_swap_a_unique_value(tmp_path):
    a, b = with_film(tmp_path)
    a.do("BEGIN; UPDATE doc SET name = NULL; UPDATE doc SET name = iif(id = 'k', 'note', 'film'); END")
    assert agreed([a, b], "SELECT id FROM doc ORDER BY name") == [("l",), ("k",)]
    assert has_film(b)
    assert (b.conflicts(), b.check()) == ([], [])


def test_its_hidden_row_is_shown_again_with_the_latest_one(tmp_path):
    a, b = with_film(tmp_path)
    for name, film in (("first", FILM), ("second", OTHER_FILM)):
        a.query("UPDATE doc SET name = ? WHERE id = 'l'", name)
        a.settle()
        b.query("UPDATE doc SET name = ?, body = ? WHERE id = 'k'", name, film)
        assert agreed([a, b], "SELECT id FROM doc") == [("l",)]
        b.restart()
        a.do("UPDATE doc SET name = NULL WHERE id = 'l'")
        sync(a, b)
        assert has_film(b, film)


def test_a_smaller_value_syncs_again(tmp_path):
    a, b = with_film(tmp_path)
    b.do("UPDATE doc SET body = 'short' WHERE id = 'k'")
    assert agreed([a, b], "SELECT body FROM doc WHERE id = 'k'") == [("short",)]
    assert b.copy.session.state.unsynced == []


def test_a_number_that_equals_the_mark_syncs(tmp_path):
    a, b = with_film(tmp_path)
    b.query("UPDATE doc SET seen = ?", tables.OVERSIZED_MARK)
    assert agreed([a, b], "SELECT seen FROM doc") == [(tables.OVERSIZED_MARK,)] * 2
