"""Three devices upgrade at random times while their users type values that are all different.

Afterwards the files are equal, each price has been converted exactly once, and each typed value is shown, was knowingly
replaced, or became a conflict.
"""

import os
from random import Random

import pytest
from support.working_copies import Killed, adopted, sync

from meshnode.codec import cbor

SEED, CASES = os.environ.get("MESHNODE_SEED", "0"), int(os.environ.get("MESHNODE_CASES", "1"))
SCALE = 1000
MIGRATIONS = (
    "CREATE TABLE new__t (id {key} PRIMARY KEY, price, body, state NOT NULL);"
    "INSERT INTO new__t SELECT *, 'draft' FROM t; DROP TABLE t; ALTER TABLE new__t RENAME TO t",
    f"UPDATE t SET price = price * {SCALE}",
    "ALTER TABLE t RENAME body TO content",
    "ALTER TABLE t RENAME TO u",
)


class Application:
    """The users of all devices. A typed number is below SCALE, and stands for itself in any column and version."""

    def __init__(self, random, key):
        self.random, self.key = random, key
        self.typed, self.replaced = set(), set()

    def version(self, device):
        return device.query("PRAGMA user_version")[0][0]

    def upgrade(self, device):
        if (version := self.version(device)) < len(MIGRATIONS):
            sql = MIGRATIONS[version].format(key=self.key)
            device.do(f"BEGIN; {sql}; PRAGMA user_version = {version + 1}; COMMIT")

    def write(self, device):
        random, version = self.random, self.version(device)
        table = "u" if version > 3 else "t"
        columns = ["price", "content" if version > 2 else "body", *(["state"] if version else [])]
        rows, kind = device.query(f"SELECT id, {', '.join(columns)} FROM {table} ORDER BY id"), random.random()
        if kind < 0.25 or not rows:
            values = [self._type(name, version) for name in columns]
            key = None if self.key == "INTEGER" else f"k{len(self.typed)}"
            device.query(f"INSERT INTO {table} VALUES (?{', ?' * len(values)})", key, *values)
            return
        key, *old = random.choice(rows)
        if kind < 0.35:
            device.query(f"DELETE FROM {table} WHERE id = ?", key)
            self.replaced |= numbers(old)
        else:
            at = random.randrange(len(columns))
            device.query(f"UPDATE {table} SET {columns[at]} = ? WHERE id = ?", self._type(columns[at], version), key)
            self.replaced |= numbers(old[at])

    def _type(self, column, version):
        self.typed.add(number := len(self.typed) + 1)
        return f"<{number}>" if column != "price" else number * SCALE if version > 1 else number


def numbers(value):
    """Return the typed numbers in a cell, a row or a list of them."""
    if isinstance(value, dict):
        return numbers([each for name, each in value.items() if name != "id"])
    if isinstance(value, list | tuple):
        return {number for each in value for number in numbers(each)}
    if isinstance(value, int):
        return {value // SCALE if value % SCALE == 0 else value}
    return {int(value[1:-1])} if isinstance(value, str) and value.startswith("<") else set()


def run(folder, seed):
    random = Random(seed)
    app = Application(random, random.choice(["INTEGER", "TEXT"]))
    members = adopted(folder, f"CREATE TABLE t (id {app.key} PRIMARY KEY, price, body)", count=3)
    for _ in range(120):
        device, action = random.choice(members), random.random()
        device.time.now_ms += random.choice([0, 0, 5000])
        if action < 0.35:
            app.write(device)
        elif action < 0.43:
            app.upgrade(device)
            if random.random() < 0.5:
                device.settle()
            else:
                device.restart()  # it was stopped, and will find the migration together with later typing
        elif action < 0.65:
            device.receive(
                random.choice([each for each in members if each is not device]), random.choice([None, None, 2])
            )
        elif action < 0.95:
            device.fuse = random.randrange(20) if random.random() < 0.2 else None
            try:
                device.settle()
            except Killed:
                device.restart()
            device.fuse = None
        else:
            sync(*members)
    for device in members:
        for _ in MIGRATIONS:
            app.upgrade(device)
        sync(*members)
    check(members, app)


def check(members, app):
    first, *others = (device.query("SELECT price, content, state, id FROM u ORDER BY id") for device in members)
    assert others == [first, first]
    # A migration cannot convert a row that a conflict hides from it, or that its author has deleted.
    contested = {
        cbor.decode_untrusted(each.row[1])["id"]
        for device in members
        for each in device.conflicts(everything=True)
        if each.detail.column is None
    }
    assert [row for row in first if row[0] >= SCALE**2 or (row[0] % SCALE and row[3] not in contested)] == []
    kept = numbers([row[:3] for row in first])
    for device in members:
        conflicts = device.bench.sql("SELECT our_value, their_value FROM meshnode_conflicts")
        kept |= numbers([cbor.decode_untrusted(each) for pair in conflicts for each in pair])
        kept |= numbers([(each.detail.first.value, each.detail.second.value) for each in device.conflicts()])
    assert app.typed - app.replaced - kept == set()


@pytest.mark.parametrize("case", [0, *(pytest.param(each, marks=pytest.mark.slow) for each in range(1, 8 * CASES))])
def test_no_typed_value_is_lost_or_converted_twice(case, tmp_path):
    run(tmp_path, f"{SEED} {case}")
