"""Rows are handled a page at a time, with the same result as one at a time."""

import random
import sqlite3
from collections import Counter
from contextlib import suppress

import pytest
from support.working_copies import Killed, adopted, agreed, sync, with_profile

from meshnode.app_files.adoption.authoring import cycles, signing
from meshnode.app_files.adoption.authoring.signed_rows import SignedRows
from meshnode.app_files.adoption.capturing import base_page
from meshnode.app_files.adoption.capturing.capture import Capture
from meshnode.app_files.adoption.rounds import reading
from meshnode.app_files.adoption.showing import batches, visibility
from meshnode.app_files.adoption.state import shown_parents
from meshnode.app_files.sqlite import write_order
from meshnode.engine.apply import local_writes
from meshnode.store.sqlite.database import Tx

SHOP = """
CREATE TABLE tag (name TEXT COLLATE NOCASE PRIMARY KEY, code UNIQUE);
CREATE TABLE item (id INTEGER PRIMARY KEY, code UNIQUE, note DEFAULT 'none',
    up REFERENCES item ON DELETE SET NULL ON UPDATE CASCADE, tag_code REFERENCES tag (code) ON UPDATE CASCADE);
CREATE TABLE link (item REFERENCES item ON DELETE CASCADE ON UPDATE CASCADE,
    tag REFERENCES tag ON DELETE CASCADE ON UPDATE CASCADE, note, PRIMARY KEY (item, tag));
CREATE TABLE detail (item INTEGER PRIMARY KEY REFERENCES item ON DELETE CASCADE ON UPDATE CASCADE, note);
CREATE TRIGGER stamp AFTER INSERT ON link BEGIN
    UPDATE link SET note = 'stamped' WHERE item = new.item AND tag = new.tag;
END
"""
TABLES = ("tag", "item", "link", "detail")
STORE = ("base", "claims", "unsigned", "pending", "rows", "undo")


def write_randomly(device, choices):
    """Write mostly new rows. Some reuse a key or a unique value, or name a parent that is missing or comes later."""

    def pick(sql, *others):
        return choices.choice([*(value for (value,) in db.execute(f"{sql} ORDER BY 1")), *others])

    with device.app(foreign_keys=choices.random() < 0.7) as db:
        for _ in range(choices.randint(3, 16)):
            device.time.now_ms += choices.choice([0, 0, 1, 150])
            name, code = f"{choices.choice('aA')}{choices.randrange(20)}", choices.randrange(60)
            item, tag = pick("SELECT id FROM item", None, choices.randrange(9)), pick("SELECT name FROM tag", name)
            tag_code, free_id = pick("SELECT code FROM tag", None), choices.choice([None, None, choices.randrange(9)])
            inserts = [
                ("INSERT INTO tag VALUES (?, ?)", name, code),
                (
                    "INSERT INTO item VALUES (?, ?, ?, ?, ?)",
                    free_id,
                    code,
                    choices.choice([None, name]),
                    item,
                    tag_code,
                ),
                ("INSERT INTO item (up) VALUES (?)", item),
                ("INSERT INTO item (up) VALUES ((SELECT max(id) + 2 FROM item)), (NULL)",),
                ("INSERT INTO link VALUES (?, ?, NULL)", item or 0, tag),
                ("INSERT INTO detail VALUES (?, ?)", item or 0, name),
            ]
            others = [
                ("REPLACE INTO tag VALUES (?, ?)", name, code),
                ("REPLACE INTO item (code) VALUES (?)", pick("SELECT code FROM item WHERE code", code)),
                ("UPDATE item SET note = ?, code = ? WHERE id = ?", name, code, item),
                ("UPDATE tag SET name = ? WHERE name = ?", name, tag),
                ("DELETE FROM item WHERE id = ?", item),
                ("DELETE FROM tag WHERE name = ?", tag),
            ]
            sql, *values = choices.choice(inserts if choices.random() < 0.8 else others)
            with suppress(sqlite3.IntegrityError):
                db.execute(sql, values)


def history(folder, seed):
    """Return what two devices' files and stores have after each step of a random history."""
    folder.mkdir()
    choices, members, seen = random.Random(seed), with_profile(folder, SHOP, None), []
    for _ in range(10):
        device = choices.choice(members)
        write_randomly(device, choices)
        sync(*members) if choices.random() < 0.4 else device.settle()
        for each in members:
            seen += [each.query(f"SELECT * FROM {table} ORDER BY 1, 2") for table in TABLES]
            seen += [each.bench.sql(f"SELECT * FROM meshnode_{table} ORDER BY 1, 2, 3") for table in STORE]
            seen += [[event.rank for _, event in each.own_log()], [conflict.id for conflict in each.conflicts()]]
    return seen


@pytest.fixture
def small_pages(monkeypatch):
    for module, name in ((reading, "PAGE_ROWS"), (signing, "PAGE_ROWS"), (batches, "BATCH_ROWS")):
        monkeypatch.setattr(module, name, 4)
    monkeypatch.setattr(local_writes, "BATCH_EVENTS", 3)


@pytest.mark.parametrize("seed", range(4))
def test_pages_give_the_same_stores_and_files_as_single_rows(seed, tmp_path, monkeypatch, small_pages):
    outcomes = Counter()

    def count(owner, name):
        shortcut = getattr(owner, name)

        def counted(*arguments):
            result = shortcut(*arguments)
            outcomes[name, bool(result)] += 1
            return result

        monkeypatch.setattr(owner, name, counted)

    count(visibility, "_all_shown")
    short = history(tmp_path / "short", seed)
    assert len(outcomes) == 2  # it was both taken and declined

    monkeypatch.setattr(Capture, "_load_page", lambda *_: None)
    monkeypatch.setattr(base_page, "_ROWS", 1)
    monkeypatch.setattr(visibility, "_all_shown", lambda _: None)
    monkeypatch.setattr(shown_parents, "holders", lambda *_: ())
    monkeypatch.setattr(SignedRows, "expect", lambda *_: None)
    assert history(tmp_path / "general", seed) == short


@pytest.mark.parametrize("seed", range(2))
def test_inserts_are_left_in_their_order_only_if_the_planner_would(seed, tmp_path, monkeypatch):
    plan, has_parents_first, outcomes = write_order.plan, write_order._has_parents_first, set()

    def plan_both_ways(edits, relations):
        inserts = [edit for edit in edits if not edit.before]
        steps = [write_order.Step(at, None, edit.after) for at, edit in enumerate(inserts)]
        outcomes.add(is_in_order := has_parents_first(inserts, steps))
        assert is_in_order == (write_order._Planner(inserts, relations).run() == steps) or not relations
        return plan(edits, relations)

    monkeypatch.setattr(write_order, "plan", plan_both_ways)
    history(tmp_path / "history", seed)
    assert outcomes == {True, False}


def import_rows(device, count):
    with device.app() as db:
        db.execute("BEGIN")
        for n in range(count):
            db.execute("INSERT INTO tag VALUES (?, ?)", (f"t{n}", n))
            item = db.execute("INSERT INTO item (code, tag_code) VALUES (?, ?)", (n, n)).lastrowid
            db.execute("INSERT INTO link VALUES (?, ?, NULL)", (item, f"t{n}"))
        db.execute("COMMIT")


def record_statements(monkeypatch):
    statements = []
    for name in ("execute", "executemany"):
        run = getattr(Tx, name)
        monkeypatch.setattr(Tx, name, lambda tx, sql, *rest, run=run: statements.append(sql) or run(tx, sql, *rest))
    return statements


def test_a_new_row_costs_no_statements_of_its_own(tmp_path, monkeypatch):
    a, b = adopted(tmp_path, SHOP)
    statements = record_statements(monkeypatch)
    import_rows(a, 500)
    a.settle()
    b.receive(a)
    b.settle()
    assert b.query("SELECT count(*) FROM link") == [(500,)]
    assert max(Counter(statements).values()) < 100


def test_an_edit_costs_its_author_only_the_lookup_of_its_old_value(tmp_path, monkeypatch):
    a, _ = adopted(
        tmp_path, SHOP + "; CREATE TABLE stock (id INTEGER PRIMARY KEY, tag REFERENCES tag, code UNIQUE, note)"
    )
    import_rows(a, 500)
    a.do("INSERT INTO stock (tag, code) SELECT name, code FROM tag")
    a.settle()
    statements = record_statements(monkeypatch)
    a.do("UPDATE stock SET note = 'edited'")
    a.settle()
    assert [sql.split(" WHERE")[0] for sql, count in Counter(statements).items() if count > 100] == [
        'SELECT "note" FROM main."stock"'
    ]
    assert len(a.signed()) == 2500


def test_a_kill_at_any_commit_of_an_import_loses_and_repeats_nothing(tmp_path, small_pages):
    for moment in range(100):
        (folder := tmp_path / str(moment)).mkdir()
        members = a, b = adopted(folder, SHOP)
        import_rows(a, 5)
        a.fuse = moment
        try:
            a.settle()
            break
        except Killed:
            assert len(a.signed()) in (0, 15)
            a.restart()
        a.settle()
        b.receive(a, limit=14)
        b.settle()
        assert b.query("SELECT count(*) FROM tag") == [(0,)]
        assert agreed(members, "SELECT count(*) FROM link JOIN item ON id = item JOIN tag ON name = tag") == [(5,)]
        assert (len(a.signed()), b.signed(), a.check(), b.check()) == (15, [], [], [])
    assert 12 < moment < 99


def test_adopting_a_linked_list_does_not_walk_it_for_every_page(tmp_path, monkeypatch):
    visited, parent_of = [], cycles._Parents.of
    monkeypatch.setattr(cycles._Parents, "of", lambda self, key: visited.append(key) or parent_of(self, key))
    monkeypatch.setattr(signing, "PAGE_ROWS", 10)
    rows = ", ".join(f"({at}, nullif({at + 1}, 101))" for at in range(1, 101))
    schema = "CREATE TABLE t (id INTEGER PRIMARY KEY, next INT REFERENCES t)"
    with_profile(tmp_path, schema, None, f"INSERT INTO t VALUES {rows}", count=1)
    assert len(visited) <= 100
