"""Dense ids, and the rule `renumber`."""

import random
import sqlite3
from contextlib import closing

import pytest
from support.damage import execute
from support.nodes import loopback
from support.working_copies import agreed, contested, devices, open_conflicts, sync, used_separately, with_profile

from meshnode import Node
from meshnode.app_files.adoption.authoring import signing
from meshnode.app_files.adoption.showing import batches, visibility
from meshnode.errors import UsageError
from meshnode.store.log import event_log

pytestmark = pytest.mark.slow

SHELL = """CREATE TABLE run (id INTEGER PRIMARY KEY {}, name TEXT, remark TEXT);
CREATE TABLE line (run INT, no INT, text TEXT, PRIMARY KEY (run, no));
CREATE TABLE window (run INT, text)"""
DENSE = """tables.run.ids = "dense"
tables.line.references = { run = "run" }
tables.window.references = { run = "run" }"""
WIKI = "CREATE TABLE page ({} name TEXT, version INT, text TEXT, time INT {})"
VERSIONS = """[tables.page]
unique = [{ columns = ["name", "version"], on_clash = "renumber" }]
merge = { time = "latest" }"""
WIKIS = {
    "key": WIKI.format("", ", UNIQUE (name, version)"),
    "declared": WIKI.format("id INTEGER PRIMARY KEY,", ", UNIQUE (version, name)"),
    "undeclared": WIKI.format("id INTEGER PRIMARY KEY,", ""),
}
PAGES = "SELECT version, text FROM page ORDER BY 1"
every_wiki = pytest.mark.parametrize("schema", WIKIS.values(), ids=WIKIS)


def start(*names):
    return "".join(
        f"""INSERT INTO run (name) VALUES ('{name}'); INSERT INTO line SELECT max(id), 1, '{name}' FROM run;
        INSERT INTO window SELECT max(id), '{name}' FROM run;"""
        for name in names
    )


def save(*texts):
    return "".join(f"INSERT INTO page (name, version, text) SELECT 'p', count(*) + 1, '{x}' FROM page;" for x in texts)


def check_children(device):
    runs = set(device.query("SELECT id, name FROM run"))
    assert set(device.query("SELECT run, text FROM line")) == runs
    assert set(device.query("SELECT run, text FROM window")) <= runs


def runs(members):
    """Sync, check that the ids have no gaps and that all is in its place, and return the names in order."""
    found = dict(agreed(members, "SELECT id, name FROM run ORDER BY 1"))
    assert [*found] == [*range(1, len(found) + 1)]
    assert not open_conflicts(*members)
    for device in members:
        check_children(device)
    return [*found.values()]


@pytest.fixture
def three(tmp_path):
    return with_profile(tmp_path, SHELL.format(""), DENSE, start("first"), count=3)


def test_newer_rows_move_in_order_with_their_children(three):
    a, b, c = three
    a.do(start("a")), b.do(start("b1", "b2", "b3")), c.do(start("c"))
    names = runs(three)
    assert names[:2] == ["first", "a"]
    assert [each for each in names[2:] if each != "c"] == ["b1", "b2", "b3"]
    assert not a.query("SELECT 1 FROM sqlite_master WHERE sql LIKE '%AUTOINCREMENT%'")


@pytest.mark.parametrize("seed", range(4))
def test_any_order_of_inserts_and_delivery_leaves_no_gap(three, seed):
    rng, count = random.Random(seed), 1
    for step in range(24):
        one, other = rng.sample(three, 2)
        if rng.random() < 0.6:
            one.do(start(f"{one.number}-{step:02}"))
            count += 1
        else:
            other.settle(), one.receive(other), one.settle(), check_children(one)
    names = runs(three)
    assert len(set(names)) == len(names) == count
    assert sorted(names, key=lambda name: name[0]) == sorted(names)


def test_equal_rows_with_one_id_are_two_rows(three):
    for device in three:
        device.do(start("same"))
    assert runs(three) == ["first", "same", "same", "same"]


def test_largest_id_is_used_again(three):
    a, b, _ = three
    a.do("DELETE FROM run; DELETE FROM line; DELETE FROM window;" + start("again", "a")), b.do(start("b"))
    assert runs(three) == ["again", "a", "b"]


def test_id_that_is_a_time_moves_by_one(three):
    a, b, _ = three
    a.do("INSERT INTO run (id, name) VALUES (1700000000000, 'a'), (1700000009000, 'later')")
    b.do("INSERT INTO run (id, name) VALUES (1700000000000, 'b'), (1700000005000, 'stays')")
    found = agreed(three, "SELECT id % 10000, name FROM run WHERE id > 1 ORDER BY 1")
    assert found == [(0, "a"), (1, "b"), (5000, "stays"), (9000, "later")]


def test_user_can_move_the_row_of_an_absent_author(three):
    a, b, _ = three
    a.do(start("a")), b.do(start("b")), b.settle(), a.receive(b), a.settle()
    a.resolve(next(each for each in a.conflicts() if each.detail.kind == "id"), first=True)
    assert a.query("SELECT id FROM run WHERE name = 'b'") == [(3,)]
    assert runs(three) == ["first", "a", "b"]


def test_first_contact_appends_the_rows_in_order(tmp_path):
    two = used_separately(tmp_path, SHELL.format(""), DENSE, start(*"ab"), start(*"vwxyz"))
    assert runs(two) == [*"abvwxyz"]


def test_first_contact_shifts_several_batches_at_linear_cost(tmp_path, monkeypatch):
    def rows_decided(count):
        (folder := tmp_path / str(count)).mkdir()
        names = [f"b{at}" for at in range(count)]
        sizes.clear()
        assert runs(used_separately(folder, SHELL.format(""), DENSE, start("a"), start(*names))) == ["a", *names]
        return sum(sizes)

    sizes, decide = [], visibility.decide
    monkeypatch.setattr(visibility, "decide", lambda world: sizes.append(len(world.rows)) or decide(world))
    monkeypatch.setattr(batches, "BATCH_ROWS", 8), monkeypatch.setattr(signing, "PAGE_ROWS", 8)
    assert rows_decided(80) < 5 * rows_decided(20)


@pytest.mark.parametrize("keyword", ["", "AUTOINCREMENT"])
def test_profile_that_arrives_after_adoption_takes_back_the_blocks(tmp_path, keyword):
    a, b = two = devices(tmp_path)
    a.do(f"{SHELL.format(keyword)}; {start('first')}"), b.do(SHELL.format(keyword))
    b.adopt(), a.adopt(profile=DENSE), sync(a, b)
    a.do(start("a")), b.do(start("b"))
    assert runs(two) == ["first", "a", "b"]
    assert ("AUTOINCREMENT" in agreed(two, "SELECT sql FROM sqlite_master WHERE name = 'run'")[0][0]) == bool(keyword)


def test_key_that_syncs_without_a_token_must_start_over(tmp_path):
    a, b = two = with_profile(tmp_path, SHELL.format(""), None, start("first"))
    with pytest.raises(UsageError, match=r"'line'.*--schema"):
        a.adopt(profile=DENSE)
    for device in two:
        device.release(), device.adopt(profile=DENSE, schema="second")
    sync(a, b), a.do(start("a")), b.do(start("b"))
    assert runs(two) == ["first", "a", "b"]


def test_restored_file_finds_its_moved_rows(three):
    a, b, _ = three
    a.do(start("a")), b.do(start("b")), b.settle()
    backup = b.back_up()
    sync(*three), b.put_back(backup)
    assert runs(three) == ["first", "a", "b"]


def test_restored_file_inserts_a_key_that_a_moved_row_has_left(three):
    a, b, _ = three
    a.do("INSERT INTO run (name) VALUES ('a')"), b.do(start("b")), sync(*three)
    backup = a.back_up()
    b.do("UPDATE run SET remark = 'later'"), sync(*three), a.put_back(backup)
    a.do("INSERT INTO line VALUES (2, 1, 'a')")
    assert agreed(three, "SELECT run, text FROM line ORDER BY 1") == [(1, "first"), (2, "a"), (3, "b")]


@every_wiki
def test_later_versions_get_the_next_numbers(tmp_path, schema):
    a, b, c = three = with_profile(tmp_path, schema, VERSIONS, save("first"), count=3)
    a.do(save("a")), b.do(save("b1", "b2")), c.do(save("c"))
    assert agreed(three, PAGES) == [*enumerate(["first", "a", "b1", "c", "b2"], 1)]
    assert not open_conflicts(*three)


@every_wiki
def test_first_contact_renumbers_versions(tmp_path, schema):
    two = used_separately(tmp_path, schema, VERSIONS, save("stock", "a"), save("stock", "b1", "b2"))
    assert agreed(two, PAGES) == [*enumerate(["stock", "a", "b1", "b2"], 1)]
    assert not open_conflicts(*two)


def test_rows_with_one_key_that_differ_only_in_their_times_are_one(tmp_path):
    rows = save("stock") + "UPDATE page SET time = {}"
    two = used_separately(tmp_path, WIKIS["key"], VERSIONS, rows.format(1), rows.format(2))
    two[1].do("UPDATE page SET text = 'edited'")
    assert agreed(two, PAGES) == [(1, "edited")]


async def test_api_finds_a_row_by_a_renumbered_key_without_its_token(tmp_path):
    file, profile, key = tmp_path / "wiki.db", tmp_path / "wiki.toml", {"name": "p", "version": 1}
    execute(file, f"{WIKIS['key']}; {save('first')}"), profile.write_text(VERSIONS)
    async with Node(tmp_path / "home", config=loopback()) as node:
        await node.adopt_file(file, profile=profile)
        await node.put("page", key, {"text": "edited"})
        await node.put("page", {**key, "version": 2}, {"text": "second"})
        assert (await node.get("page", key)).columns["text"] == "edited"
        assert "first" in str(await node.history("page", key))
        await node.forget("page", key)
    with closing(sqlite3.connect(file)) as db:
        assert db.execute(PAGES).fetchall() == [(2, "second")]


def test_number_that_a_check_refuses_leaves_the_row_hidden(tmp_path):
    a, b = two = with_profile(tmp_path, WIKI.format("id INTEGER PRIMARY KEY,", ", CHECK (version < 2)"), VERSIONS)
    a.do(save("a")), b.do(save("b"))
    assert agreed(two, PAGES) == [(1, "a")]
    assert [each.detail.first.value["text"] for each in open_conflicts(a, b)] == ["b", "b"]


def choose_all(device, *, prefer_row):
    """Decide each of a device's conflicts between a row and a delete."""
    while listed := device.listed():
        device.resolve(listed[0], first=listed[0].ours.is_write is prefer_row)


@pytest.mark.parametrize("when", ["before the move", "after the move", "after the move has arrived"])
@pytest.mark.parametrize("deletes", [False, True], ids=["edit", "delete"])
def test_write_that_the_move_missed_is_a_conflict_whose_choice_reaches_the_row(three, when, deletes):
    a, b, c = three
    a.do(start("a")), b.do(start("b")), sync(b, c)
    if when != "before the move":
        sync(a, b)
    if when == "after the move has arrived":
        c.receive(b)
    if deletes:
        c.do("DELETE FROM run WHERE id = 2; DELETE FROM line WHERE run = 2")
    else:
        c.do("UPDATE run SET name = 'c' WHERE id = 2; UPDATE line SET text = 'c' WHERE run = 2")
    c.settle(), b.do("DELETE FROM window"), sync(a, b)
    assert agreed(three, "SELECT name FROM run ORDER BY id") == [("first",), ("a",), ("b",)]
    assert len(c.listed()) == 2
    choose_all(c, prefer_row=not deletes)
    assert runs(three) == ["first", "a", *([] if deletes else ["c"])]


def test_missed_edit_can_be_applied_to_the_row_after_compaction(three):
    a, b, c = three
    a.do(start("a")), b.do(start("b")), sync(b, c), sync(a, b)
    c.do("UPDATE run SET name = 'c' WHERE id = 2"), c.settle()
    c.receive(a), c.receive(b)
    # Of the move's two deletes, compaction keeps only the last.
    first_delete = next(event for _, event in b.own_log() if event.columns is None)
    positions = [at for (at,) in c.bench.sql("SELECT position FROM meshnode_log")]
    c.transact(lambda _, tx: event_log.remove(tx, [x for x in positions if event_log.read_row(tx, x) == first_delete]))
    sync(*three), choose_all(c, prefer_row=True)
    assert agreed(three, "SELECT name FROM run ORDER BY id") == [("first",), ("a",), ("c",)]


def test_applying_a_missed_edit_conflicts_with_an_edit_of_the_moved_row(three):
    a, b, c = three
    a.do(start("a")), b.do("INSERT INTO run (name) VALUES ('b')"), sync(b, c), sync(a, b)
    a.do("UPDATE run SET remark = 'a' WHERE id = 3"), c.do("UPDATE run SET remark = 'c' WHERE id = 2"), sync(*three)
    (missed,) = c.listed()
    c.resolve(missed, first=missed.ours.is_write)
    assert agreed(three, "SELECT remark FROM run WHERE id > 2") == [("c",)]
    assert contested(three) == {"a", "c"}
