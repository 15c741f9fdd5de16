"""Histories on random schemas that once left three files unequal or invalid.

Each depends on the exact draws of this generator, so do not extend it. New random histories come from `tests/sim/apps`.
"""

import sqlite3
from contextlib import suppress
from random import Random

import pytest
from support.working_copies import Killed, adopted, sync

from meshnode.errors import UsageError

pytestmark = pytest.mark.slow

KEYS = {
    "rowid": "id INTEGER PRIMARY KEY",
    "autoincrement": "id INTEGER PRIMARY KEY AUTOINCREMENT",
    "text": "id TEXT NOT NULL PRIMARY KEY",
    "nocase": "id TEXT NOT NULL PRIMARY KEY COLLATE NOCASE",
}
UNIQUES = ("(u)", "(u COLLATE NOCASE)", "(u, lo)", "(u) WHERE lo < 3", "(lower(u))", "(r0, u)", "(w)")
ACTIONS = ("ON DELETE CASCADE", "ON DELETE SET NULL", "", "DEFERRABLE INITIALLY DEFERRED")


class Schema:
    """Tables t0, t1 and so on, and a junction table j. A trigger keeps a local count of the rows of t0."""

    def __init__(self, random):
        self.keys = [random.choice(list(KEYS)) for _ in range(random.randint(2, 4))]
        self.parents = [
            [random.randrange(len(self.keys) if random.random() < 0.2 else at + 1) for _ in "01"]
            for at in range(len(self.keys))
        ]
        statements = []
        for at, key in enumerate(self.keys):
            references = [
                f"r{no} REFERENCES t{parent} {random.choice(ACTIONS)}" for no, parent in enumerate(self.parents[at])
            ]
            check = ", CHECK (lo <= hi)" * (random.random() < 0.6)
            columns = (
                f"{KEYS[key]}, tag, u TEXT, w, lo INT NOT NULL DEFAULT 0, hi INT NOT NULL DEFAULT 9, span AS (hi - lo)"
            )
            statements.append(f"CREATE TABLE t{at} ({columns}, {', '.join(references)}{check})")
            for no, unique in enumerate(random.sample(UNIQUES, random.randint(0, 2))):
                statements.append(f"CREATE UNIQUE INDEX u{at}_{no} ON t{at} {unique}")
        statements += [
            f"CREATE TABLE j (a NOT NULL REFERENCES t0 {random.choice(ACTIONS[::2])},"
            " b NOT NULL REFERENCES t1 ON DELETE CASCADE, PRIMARY KEY (a, b))",
            "CREATE TABLE total (n); INSERT INTO total VALUES (0)",
            "CREATE TRIGGER added AFTER INSERT ON t0 BEGIN UPDATE total SET n = n + 1; END",
            "CREATE TRIGGER removed AFTER DELETE ON t0 BEGIN UPDATE total SET n = n - 1; END",
        ]
        self.sql = ";\n".join(statements)
        self.tables = [f"t{at}" for at in range(len(self.keys))]


class Workload:
    def __init__(self, random, schema):
        self.random, self.schema = random, schema
        self.inserted, self.count = {}, 0
        self.deleted = set()  # tags, and text keys, which name the same row on every device

    def transaction(self, device):
        with device.app() as db:
            before = self.tags(db)
            db.execute("BEGIN")
            for _ in range(self.random.randint(1, 5)):
                with suppress(sqlite3.IntegrityError):
                    db.execute(*self.statement(db))
            try:
                db.execute("COMMIT")
            except sqlite3.IntegrityError:
                db.execute("ROLLBACK")
            after = self.tags(db)
        self.inserted.update(after)
        self.deleted |= before.keys() - after.keys()
        self.deleted |= {row for row in before.values() if isinstance(row[1], str)} - set(after.values())

    def tags(self, db):
        """Return the table and id of each tagged row, by tag."""
        rows = ((table, row) for table in self.schema.tables for row in db.execute(f"SELECT tag, id FROM {table}"))
        return {tag: (table, key) for table, (tag, key) in rows if tag is not None}

    def statement(self, db):
        random, at = self.random, self.random.randrange(len(self.schema.keys))

        def some_id(table):
            ids = db.execute(f"SELECT id FROM t{table} ORDER BY id").fetchall()
            return random.choice(ids)[0] if ids else None

        def new_id():
            if self.schema.keys[at] in ("text", "nocase"):
                return random.choice("abcdefgABC")
            return random.randint(1, 4) if random.random() < 0.2 else None

        values = {
            "u": random.choice(["x", "y", "z", "X", None]),
            "w": random.choice([1, 2, 3, 1.0, None, None]),
            "lo": random.randint(0, 9),
            "hi": random.randint(0, 9),
            **{
                f"r{no}": some_id(parent) if random.random() < 0.6 else None
                for no, parent in enumerate(self.schema.parents[at])
            },
        }
        kind, column = random.random(), random.choice(list(values))
        if kind < 0.1:  # likely to equal a row on another device
            return f"INSERT INTO t{at} (id, u) VALUES (?, ?)", (new_id(), values["u"])
        if kind < 0.4:
            self.count += 1
            verb = "REPLACE" if at and random.random() < 0.2 else "INSERT"  # REPLACE skips the counting trigger
            row = (new_id(), f"<{self.count}>", *(values[name] for name in ("u", "w", "r0", "r1")))
            return f"{verb} INTO t{at} (id, tag, u, w, r0, r1) VALUES (?, ?, ?, ?, ?, ?)", row
        if kind < 0.5:
            return "INSERT INTO j VALUES (?, ?)", (some_id(0), some_id(1))
        if kind < 0.8:
            return f"UPDATE t{at} SET {column} = ? WHERE id = ?", (values[column], some_id(at))
        if kind < 0.83:
            return f"UPDATE t{at} SET id = coalesce(?, id) WHERE id = ?", (new_id(), some_id(at))
        if kind < 0.87:
            return "DELETE FROM j WHERE a = ?", (some_id(0),)
        return f"DELETE FROM t{at} WHERE id = ?", (some_id(at),)


def run(folder, seed, *, restores=False):
    random = Random(seed)
    schema = Schema(random)
    members = adopted(folder, schema.sql, count=3)
    workload, backups = Workload(random, schema), {}
    for _ in range(150):
        device, action = random.choice(members), random.random()
        if action < 0.45:
            workload.transaction(device)
        elif action < 0.65:
            device.receive(
                random.choice([each for each in members if each is not device]), random.choice([None, None, 1, 3])
            )
        elif action < 0.9:
            device.fuse = random.randrange(12) if random.random() < 0.4 else None
            try:
                device.settle()
            except Killed:
                device.restart()
            device.fuse = None
            assert device.query("PRAGMA foreign_key_check") == []
        elif action < 0.93:
            sync(*members)
        elif action < 0.96:
            device.settle()
            for conflict in device.conflicts()[:1]:
                with suppress(UsageError):  # it says which other conflict comes first
                    device.resolve(conflict, first=True)
        elif restores and device.number in backups:
            device.settle()
            device.put_back(backups.pop(device.number))
        else:
            backups[device.number] = device.back_up()
    sync(*members)
    check(members, schema, workload)


def conflict_values(device):
    return device.conflicts(everything=True), device.bench.sql("SELECT our_value, their_value FROM meshnode_conflicts")


def check(members, schema, workload):
    for table in (*schema.tables, "j"):
        first, *others = (repr(each.query(f"SELECT * FROM {table} ORDER BY 1, 2")) for each in members)
        assert others == [first, first], table
    for device in members:
        assert device.query("PRAGMA integrity_check") == [("ok",)]
        assert device.query("PRAGMA foreign_key_check") == []
        assert device.query("SELECT n FROM total") == device.query("SELECT count(*) FROM t0")
        events = len(device.own_log())
        device.restart()
        assert (device.settle(), len(device.own_log())) == ("", events)
    listed = repr([conflict_values(each) for each in members])
    with members[0].app() as db:
        shown = workload.tags(db)
    missing = {tag for tag, row in workload.inserted.items() if workload.deleted.isdisjoint((tag, row))} - shown.keys()
    assert {tag for tag in missing if tag not in listed} == set()


@pytest.mark.parametrize(
    ("seed", "options"),
    [(120, {}), (134, {"restores": True}), (150, {})],
    ids=["kill-after-replace", "cycle-with-a-hidden-member", "rows-that-follow-a-circle"],
)
def test_seeds_that_once_failed(seed, options, tmp_path):
    run(tmp_path, seed, **options)
