"""Local triggers see a checkout in an order that an application could have written, so local totals stay right."""

import os
import random
import sqlite3
from contextlib import suppress
from itertools import product

import pytest
from support.working_copies import adopted, agreed, sync, with_profile

from meshnode.app_files.adoption.showing import batches
from meshnode.errors import MeshError

pytestmark = pytest.mark.slow

SEED = int(os.environ.get("MESHNODE_SEED", "0"))
CASES = int(os.environ.get("MESHNODE_CASES", "1"))

# Accounts form a tree, and may pin an entry. Entries refer to an account by `{by}`, and have tags. The triggers assume
# that a parent exists, except during the cascade of its key change.
LEDGER = """
CREATE TABLE accounts (
    id {id} PRIMARY KEY NOT NULL, code TEXT NOT NULL UNIQUE, name TEXT NOT NULL {unique},
    parent {id} REFERENCES accounts ON UPDATE CASCADE, pinned TEXT REFERENCES entries (uid) ON UPDATE CASCADE);
CREATE TABLE entries (
    uid TEXT NOT NULL UNIQUE, account {type} NOT NULL REFERENCES accounts ({by}) ON UPDATE CASCADE,
    place INTEGER NOT NULL, cents INTEGER, memo TEXT, {entry_key});
CREATE TABLE tags (
    account {type}, place INTEGER, tag TEXT, PRIMARY KEY (account, place, tag),
    FOREIGN KEY (account, place) REFERENCES entries (account, place) ON UPDATE CASCADE);

CREATE TABLE balances (account {type} PRIMARY KEY {balance_parent}, cents INTEGER);
CREATE TABLE branches (account {id} PRIMARY KEY, children INTEGER);
CREATE TABLE usage (uid TEXT PRIMARY KEY, pins INTEGER, tags INTEGER);
CREATE TABLE documents (number INTEGER PRIMARY KEY, uid TEXT UNIQUE);
CREATE VIRTUAL TABLE search USING fts5 (name, memo, content = '');

CREATE TRIGGER opened AFTER INSERT ON accounts BEGIN
    INSERT INTO balances VALUES (new.{by}, 0);
    INSERT INTO branches VALUES (new.id, 0);
    UPDATE branches SET children = children + 1 WHERE account = new.parent;
    UPDATE usage SET pins = pins + 1 WHERE uid = new.pinned;
END;
CREATE TRIGGER closed AFTER DELETE ON accounts BEGIN
    {close_balance}
    DELETE FROM branches WHERE account = old.id;
    UPDATE branches SET children = children - 1 WHERE account = old.parent;
    UPDATE usage SET pins = pins - 1 WHERE uid = old.pinned;
END;
CREATE TRIGGER rekeyed AFTER UPDATE OF id, code ON accounts BEGIN
    {move_balance}
    UPDATE branches SET account = new.id, children = (SELECT count(*) FROM accounts WHERE parent = new.id)
    WHERE account = old.id AND new.id <> old.id;
END;
CREATE TRIGGER regrouped AFTER UPDATE OF parent ON accounts
WHEN old.parent IS NULL OR old.parent IN (SELECT id FROM accounts) BEGIN
    UPDATE branches SET children = children - 1 WHERE account = old.parent;
    UPDATE branches SET children = children + 1 WHERE account = new.parent;
END;
CREATE TRIGGER repinned AFTER UPDATE OF pinned ON accounts
WHEN old.pinned IS NULL OR old.pinned IN (SELECT uid FROM entries) BEGIN
    UPDATE usage SET pins = pins - 1 WHERE uid = old.pinned;
    UPDATE usage SET pins = pins + 1 WHERE uid = new.pinned;
END;
CREATE TRIGGER renamed AFTER UPDATE OF name ON accounts BEGIN
    INSERT INTO search (search, rowid, name, memo)
    SELECT 'delete', number, old.name, memo FROM entries JOIN documents USING (uid) WHERE account = new.{by};
    INSERT INTO search (rowid, name, memo)
    SELECT number, new.name, memo FROM entries JOIN documents USING (uid) WHERE account = new.{by};
END;

CREATE TRIGGER entered AFTER INSERT ON entries BEGIN
    INSERT INTO usage VALUES (new.uid, 0, 0);
    INSERT INTO documents (uid) VALUES (new.uid);
    {add}
END;
CREATE TRIGGER removed AFTER DELETE ON entries BEGIN
    {subtract}
    DELETE FROM usage WHERE uid = old.uid;
    DELETE FROM documents WHERE uid = old.uid;
END;
CREATE TRIGGER edited AFTER UPDATE ON entries WHEN old.account IN (SELECT {by} FROM accounts) BEGIN
    {subtract}
    UPDATE usage SET uid = new.uid WHERE uid = old.uid;
    UPDATE documents SET uid = new.uid WHERE uid = old.uid;
    {add}
END;

CREATE TRIGGER tagged AFTER INSERT ON tags BEGIN {count_tags} END;
CREATE TRIGGER untagged AFTER DELETE ON tags BEGIN {uncount_tags} END;
CREATE TRIGGER retagged AFTER UPDATE ON tags
WHEN (old.account, old.place) IN (SELECT account, place FROM entries) BEGIN {uncount_tags} {count_tags} END
"""
PROFILE = """name = "ledger"
tables.balances.local = true
tables.branches.local = true
tables.usage.local = true
tables.documents.local = true
"""
NO_REFERENCES = """tables.balances.references.account = ""
tables.branches.references.account = ""
"""
INDEX = """
    UPDATE balances SET cents = cents {sign} {row}.cents WHERE account = {row}.account;
    INSERT INTO search (search, rowid, name, memo) VALUES ({command},
        (SELECT number FROM documents WHERE uid = {row}.uid),
        (SELECT name FROM accounts WHERE {by} = {row}.account), {row}.memo);"""
COUNT_TAGS = """UPDATE usage SET tags = tags {sign} 1
    WHERE uid = (SELECT uid FROM entries WHERE (account, place) = ({row}.account, {row}.place));"""
WORDS = ["cash", "bank", "rent", "food", "fuel", "gift", "loan", "fees"]


class Ledger:
    """A random variant of the schema, and random statements for it."""

    def __init__(self, seed, *, may_have_local_children=True):
        self.random = pick = random.Random(seed)
        self.id, self.by = pick.choice(["INTEGER", "TEXT"]), pick.choice(["id", "code"])
        # A foreign key maintains the rows of `balances`, or else the triggers do.
        is_child = pick.random() < 0.5 and may_have_local_children
        self.schema = LEDGER.format(
            id=self.id,
            by=self.by,
            type=self.id if self.by == "id" else "TEXT",
            unique=pick.choice(["", "UNIQUE"]),
            entry_key=pick.choice(["PRIMARY KEY (account, place)", "id INTEGER PRIMARY KEY, UNIQUE (account, place)"]),
            balance_parent=f"REFERENCES accounts ({self.by}) ON UPDATE CASCADE ON DELETE CASCADE" * is_child,
            close_balance=f"DELETE FROM balances WHERE account = old.{self.by};" * (not is_child),
            move_balance=f"UPDATE balances SET account = new.{self.by} WHERE account = old.{self.by};" * (not is_child),
            add=INDEX.format(sign="+", row="new", command="NULL", by=self.by),
            subtract=INDEX.format(sign="-", row="old", command="'delete'", by=self.by),
            count_tags=COUNT_TAGS.format(sign="+", row="new"),
            uncount_tags=COUNT_TAGS.format(sign="-", row="old"),
        )

    def transact(self, device, statements):
        with device.app() as db:
            db.execute("BEGIN")
            for _ in range(statements):
                db.execute("SAVEPOINT action")
                try:
                    for sql in self._action(db):
                        db.execute(sql)
                except sqlite3.IntegrityError:
                    db.execute("ROLLBACK TO action")
            db.execute("COMMIT")

    def _action(self, db):
        """Return statements. Values come from small sets, so that they are often freed and used again."""
        pick, by = self.random, self.by

        def existing(column, table):
            return pick.choice(db.execute(f"SELECT quote({column}) FROM {table} ORDER BY 1").fetchall() or [("0",)])[0]

        account, other = (f"(SELECT {{}} FROM accounts WHERE id = {existing('id', 'accounts')})" for _ in range(2))
        one, two = (db.execute(f"SELECT quote({each.format('id')})").fetchone()[0] for each in (account, other))
        source, target = account.format(by), other.format(by)
        entry, key, place = existing("uid", "entries"), pick.randrange(1, 9), pick.randrange(6)
        name, code, uid = f"'{pick.choice(WORDS)}'", f"'c{pick.randrange(8)}'", f"'u{pick.randrange(10**9)}'"
        column = pick.choice([*(fresh := {"id": key, "code": code, "name": name})])
        mine, theirs = db.execute(f"SELECT quote({account.format(column)}), quote({other.format(column)})").fetchone()
        opening = f"INSERT INTO accounts VALUES ({key}, {code}, {name}, {pick.choice([two, 'NULL'])}, NULL)"
        entering = (
            f"INSERT INTO entries (uid, account, place, cents, memo) VALUES ({uid}, {source}, {place}, {key}, {name})"
        )
        closing = [
            f"UPDATE entries SET account = {target}, place = place + {10 * key} WHERE account = {source}",
            f"UPDATE accounts SET parent = NULL WHERE parent = {one}",
            f"DELETE FROM accounts WHERE id = {one}",
        ]
        values = db.execute(f"SELECT quote(id), quote(code), quote(name) FROM accounts WHERE id = {one}").fetchone()
        reused = [pick.choice(pair) for pair in zip(values or (key, code, name), (key, code, name), strict=True)]
        return pick.choice(
            [
                [opening],
                [
                    opening,
                    f"UPDATE entries SET account = {key if by == 'id' else code} WHERE uid = {entry}",
                ],
                [entering],
                [entering, f"UPDATE accounts SET pinned = {uid} WHERE id = {one}"],
                [f"INSERT INTO tags SELECT account, place, {name} FROM entries WHERE uid = {entry}"],
                [f"DELETE FROM tags WHERE tag = {name}"],
                [f"UPDATE entries SET account = {target}, place = {place} WHERE uid = {entry}"],
                [f"UPDATE entries SET cents = {key}, memo = {name} WHERE uid = {entry}"],
                [
                    f"UPDATE entries SET place = {each} WHERE account = {source}"
                    for each in ("-1 - place", "place + 99", "(place + 1) % 3")
                ],
                [f"UPDATE accounts SET {column} = {fresh[column]} WHERE id = {one}"],
                [f"UPDATE accounts SET parent = {two} WHERE id = {one}"],
                [
                    f"UPDATE accounts SET {column} = {new} WHERE {column} = {old}"
                    for old, new in ((mine, 99), (theirs, mine), (99, theirs))
                ],
                [
                    f"UPDATE accounts SET pinned = NULL WHERE pinned = {entry}",
                    "DELETE FROM tags"
                    f" WHERE (account, place) = (SELECT account, place FROM entries WHERE uid = {entry})",
                    f"DELETE FROM entries WHERE uid = {entry}",
                ],
                closing,
                [
                    *closing,
                    f"INSERT INTO accounts VALUES ({', '.join(map(str, reused))}, NULL, NULL)",
                    f"UPDATE entries SET account = {reused[by == 'code']}, place = place % 10"
                    f" WHERE account = {target} AND place >= 10",
                ],
            ]
        )

    def check(self, device):
        """Compare what the triggers have kept with a rebuild from the device's rows."""
        by = self.by
        rebuilds = {
            "balances": f"SELECT {by}, (SELECT total(cents) FROM entries WHERE account = a.{by}) FROM accounts AS a",
            "branches": "SELECT id, (SELECT count(*) FROM accounts WHERE parent = a.id) FROM accounts AS a",
            "usage": """SELECT uid, (SELECT count(*) FROM accounts WHERE pinned = uid),
                (SELECT count(*) FROM tags WHERE (account, place) = (e.account, e.place)) FROM entries AS e""",
        }
        with device.app() as db:
            for table, rebuild in rebuilds.items():
                assert set(db.execute(f"SELECT * FROM {table}")) == set(db.execute(rebuild)), table
            db.execute("CREATE VIRTUAL TABLE temp.terms USING fts5vocab (main, search, instance)")
            rows = f"""SELECT number, name, memo
                FROM entries JOIN documents USING (uid) JOIN accounts AS a ON a.{by} = account"""
            terms = {
                (number, *each)
                for number, *words in db.execute(rows)
                for each in zip(("name", "memo"), words, strict=True)
            }
            assert set(db.execute("SELECT doc, col, term FROM terms")) == terms
            assert db.execute("PRAGMA foreign_key_check").fetchall() == []


@pytest.mark.parametrize("seed", range(SEED * 1000, SEED * 1000 + 8 * CASES))
def test_totals_and_indexes_equal_a_rebuild_after_random_transactions(seed, tmp_path, monkeypatch):
    ledger = Ledger(seed)
    monkeypatch.setattr(batches, "BATCH_ROWS", ledger.random.choice([3, 2048]))
    *members, late = with_profile(tmp_path, ledger.schema, PROFILE, count=3)
    for _ in range(8):
        author = ledger.random.choice(members)
        for _ in range(ledger.random.choice([1, 1, 3])):  # several changesets may share a checkout
            ledger.transact(author, ledger.random.choice([2, 6, 15]))
            author.settle()
        ledger.check(author)
        sync(*members)
        for device in members:
            ledger.check(device)
    for table in ("accounts", "entries", "tags"):
        agreed([*members, late], f"SELECT * FROM {table} ORDER BY 1, 2, 3")
    ledger.check(late)


@pytest.mark.parametrize("seed", range(SEED * 1000, SEED * 1000 + 3 * CASES))
def test_they_also_do_after_concurrent_transactions_and_decisions(seed, tmp_path, monkeypatch):
    ledger = Ledger(seed, may_have_local_children=False)  # those stay while their parent is hidden
    members = with_profile(tmp_path, ledger.schema, PROFILE + NO_REFERENCES)
    ledger.transact(members[0], 30)
    for _ in range(4):
        sync(*members)
        for device in members:
            ledger.check(device)
            ledger.transact(device, 5)
        sync(*members)
        device = ledger.random.choice(members)
        for conflict in device.conflicts()[:1]:
            with suppress(MeshError):  # some choices are not possible
                device.resolve(conflict, first=ledger.random.random() < 0.5)
        ledger.check(device)


# --- Single cases

TOTALS = """
CREATE TABLE accounts (id INTEGER PRIMARY KEY, name TEXT UNIQUE);
CREATE TABLE entries (id INTEGER PRIMARY KEY, account INTEGER NOT NULL REFERENCES accounts, cents INTEGER);
CREATE TABLE balances (account INTEGER PRIMARY KEY REFERENCES accounts ON DELETE CASCADE, cents INTEGER);
CREATE TRIGGER opened AFTER INSERT ON accounts BEGIN INSERT INTO balances VALUES (new.id, 0); END;
CREATE TRIGGER entered AFTER INSERT ON entries BEGIN
    UPDATE balances SET cents = cents + new.cents WHERE account = new.account;
END;
CREATE TRIGGER removed AFTER DELETE ON entries BEGIN
    UPDATE balances SET cents = cents - old.cents WHERE account = old.account;
END;
CREATE TRIGGER moved AFTER UPDATE ON entries BEGIN
    UPDATE balances SET cents = cents - old.cents WHERE account = old.account;
    UPDATE balances SET cents = cents + new.cents WHERE account = new.account;
END
"""
ACCOUNTS = "INSERT INTO accounts VALUES (1, 'cash'), (2, 'bank'); INSERT INTO entries VALUES (1, 1, 500), (2, 2, 70)"
BALANCES = "SELECT name, cents FROM balances LEFT JOIN accounts ON id = account ORDER BY name"


@pytest.mark.parametrize(
    "script",
    [
        "INSERT INTO accounts VALUES (3, 'new'); UPDATE entries SET account = 3",
        "INSERT INTO accounts VALUES (3, 'new'); UPDATE entries SET account = 3 WHERE id = 1;"
        "DELETE FROM accounts WHERE id = 1; UPDATE accounts SET name = 'cash' WHERE id = 3",
        "UPDATE accounts SET name = name || '2'; UPDATE accounts SET name = iif(id = 1, 'bank', 'cash')",
        "UPDATE entries SET account = 2; DELETE FROM accounts WHERE id = 1; UPDATE accounts SET name = 'old';"
        "INSERT INTO accounts VALUES (1, 'bank'); UPDATE entries SET account = 1 WHERE id = 1",
    ],
    ids=["new parent", "name reused", "names swapped", "key reused"],
)
def test_a_total_follows_rows_that_move(script, tmp_path):
    a, b = adopted(tmp_path, TOTALS, ACCOUNTS, local=["balances"])
    a.do(f"BEGIN; {script}; COMMIT")
    assert sum(cents for _, cents in agreed([a, b], BALANCES)) == 570
    assert b.conflicts() == []


def test_a_total_follows_a_renumbered_parent(tmp_path):
    a, b = with_profile(tmp_path, TOTALS, 'name = "app"\ntables.balances.local = true\ntables.accounts.ids = "dense"')
    for device, name in ((a, "cash"), (b, "bank")):
        device.do(
            f"INSERT INTO accounts (name) VALUES ('{name}'); INSERT INTO entries VALUES (NULL, 1, {device.number})"
        )
    assert agreed([a, b], BALANCES) == [("bank", 2), ("cash", 1)]


@pytest.mark.parametrize("action", ["ON UPDATE CASCADE", "DEFERRABLE INITIALLY DEFERRED"])
def test_triggers_see_the_same_rows_during_a_key_change(action, tmp_path):
    seen = """INSERT INTO log SELECT '{} {}', (SELECT group_concat(url) FROM shows),
        (SELECT group_concat(show) FROM episodes), (SELECT group_concat(show) FROM downloads)"""
    schema = f"""CREATE TABLE shows (url TEXT PRIMARY KEY NOT NULL);
        CREATE TABLE log (event, shows, episodes, downloads);
        CREATE TABLE episodes (show TEXT NOT NULL REFERENCES shows {action}, n INTEGER NOT NULL, PRIMARY KEY (show, n));
        CREATE TABLE downloads (show REFERENCES shows ON UPDATE CASCADE)"""
    for time, table in product(("BEFORE", "AFTER"), ("shows", "episodes")):
        schema += f"; CREATE TRIGGER {time}_{table} {time} UPDATE ON {table} BEGIN {seen.format(time, table)}; END"
    rows = "INSERT INTO shows VALUES ('old'); INSERT INTO episodes VALUES ('old', 1), ('old', 2)"
    a, b = adopted(tmp_path, schema, rows, local=["log", "downloads"])
    for device in (a, b):
        device.do("INSERT INTO downloads VALUES ('old')")
    a.do("BEGIN; UPDATE shows SET url = 'new'; UPDATE episodes SET show = 'new' WHERE show = 'old'; COMMIT")
    assert len(agreed([a, b], "SELECT * FROM log ORDER BY rowid")) == 6


def test_a_long_chain_of_rows_is_written_from_its_root(tmp_path):
    schema = """CREATE TABLE t (id INTEGER PRIMARY KEY, parent REFERENCES t);
        CREATE TABLE depths (id PRIMARY KEY, depth);
        CREATE TRIGGER added AFTER INSERT ON t BEGIN
            INSERT INTO depths VALUES (new.id, coalesce((SELECT depth + 1 FROM depths WHERE id = new.parent), 1));
        END"""
    a, b = adopted(tmp_path, schema, local=["depths"])
    a.do("""WITH n (i) AS (SELECT 1100 UNION ALL SELECT i - 1 FROM n WHERE i > 1)
        INSERT INTO t SELECT i, nullif(i + 1, 1101) FROM n""")
    sync(a)
    b.receive(a)
    b.settle()
    assert b.query("SELECT max(depth) FROM depths") == [(1100,)]


def test_values_are_swapped_although_a_trigger_rejects_a_temporary_one(tmp_path):
    schema = """CREATE TABLE t (id INTEGER PRIMARY KEY, doc TEXT UNIQUE); CREATE TABLE log (n NOT NULL);
        CREATE TRIGGER edited AFTER UPDATE ON t BEGIN INSERT INTO log VALUES (json_extract(new.doc, '$[0]')); END"""
    a, b = adopted(tmp_path, schema, "INSERT INTO t VALUES (1, '[1]'), (2, '[2]')", local=["log"])
    a.do("UPDATE t SET doc = json_array(id + 5); UPDATE t SET doc = json_array(3 - id)")
    assert (agreed([a, b], "SELECT doc FROM t ORDER BY id"), b.conflicts()) == ([("[2]",), ("[1]",)], [])


def test_rows_that_swap_values_by_a_delete_and_an_insert_keep_their_rowids(tmp_path):
    schema = """CREATE TABLE t (name TEXT NOT NULL UNIQUE, place INTEGER UNIQUE); CREATE TABLE log (name);
        CREATE TRIGGER edited AFTER UPDATE ON t WHEN new.place < 0 BEGIN INSERT INTO log VALUES (json('{')); END"""
    profile = 'name = "app"\ntables.log.local = true\ntables.t.key = ["name"]'
    a, b = with_profile(tmp_path, schema, profile, "INSERT INTO t VALUES ('a', 1), ('b', 2)")
    before = b.query("SELECT rowid, name FROM t ORDER BY 1")
    a.do("UPDATE t SET place = place + 5; UPDATE t SET place = 8 - place; INSERT INTO t VALUES ('c', 3)")
    assert agreed([a, b], "SELECT name FROM t ORDER BY place") == [("b",), ("a",), ("c",)]
    assert b.query("SELECT rowid, name FROM t ORDER BY 1")[:2] == before


@pytest.mark.parametrize("parent", ["old", "new"])
def test_a_rekeyed_row_refers_to_the_key_that_its_author_left_there(parent, tmp_path):
    schema = """CREATE TABLE t (id TEXT PRIMARY KEY, name, parent REFERENCES t); CREATE TABLE log (id);
        CREATE TRIGGER added AFTER INSERT ON t BEGIN INSERT INTO log VALUES (new.id); END"""
    a, b = adopted(tmp_path, schema, "INSERT INTO t VALUES ('old', 'x', NULL)", local=["log"])
    a.do(f"UPDATE t SET id = 'new', parent = '{parent}'", foreign_keys=False)
    assert agreed([a, b], "SELECT id, parent FROM t") == [("new", parent)]
