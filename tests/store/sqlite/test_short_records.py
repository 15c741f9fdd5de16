"""The short records of format 15 read back exactly, survive damage to their layouts, and replace those of format 14."""

import logging
import random
import sqlite3
import zlib
from contextlib import closing

import pytest
from msgspec.structs import astuple, fields, replace
from support.damage import execute
from support.older_formats import BACK_TO_FORMAT_14, lengthen
from support.working_copies import Killed, adopted, agreed, migrate, open_conflicts

from meshnode.app_files.adoption.state import base_rows
from meshnode.app_files.adoption.state.base_rows import Action, BaseRow, Hidden, Unsigned
from meshnode.codec import cbor
from meshnode.errors import CorruptStateError
from meshnode.recovery.integrity.check_state import state_faults
from meshnode.store.sqlite import layouts, migrations, shortening, stored_bases, stored_keys
from meshnode.store.sqlite.database import Database, Tx, UnreadableText, no_fault
from meshnode.store.tables import row_states
from meshnode.store.tables.pending_rows import RowId

SCHEMA = """CREATE TABLE tag (id INTEGER PRIMARY KEY, name TEXT UNIQUE);
CREATE TABLE note (no INTEGER PRIMARY KEY, tag REFERENCES tag, title, body)"""
ROWS = """INSERT INTO tag (name) VALUES ('home'), ('work');
INSERT INTO note (tag, title, body) VALUES (1, 'a', 1.5), (2, 'b', x'00'), (1, 'c', NULL)"""
NOTES = "SELECT * FROM note ORDER BY no"
RECORDS = {"base": "row", "rows": "state", "claims": "row_key"}
CLOCK, LATER = bytes(range(32)), bytes(range(1, 33))
SETTLED = BaseRow(
    {"id": 1, "a": 1.0, "b": UnreadableText(b"\xff"), "c": b"\xff", "d": None},
    [b"claim"],
    [(2, b"parent")],
    CLOCK,
    other_clocks={"id": b""},
    usual_clock=CLOCK,
)
OTHER_VALUES = {
    "values": {"d": 1, "id": 2},
    "claims": [],
    "parents": [],
    "order": b"",
    "hidden": Hidden.UNIQUE,
    "kept": {"e": "default"},
    "mapped": {"a": 2},
    "unsigned": Unsigned(Action.UPDATE),
    "rival": b"",
    "problem": "invalid",
    "revived": True,
    "outdated": ["a"],
    "aliases": [b"alias"],
    "disturbed": True,
    "merged": True,
    "local": {"f": 1},
    "other_clocks": {"a": LATER, "id": b"", "dropped": CLOCK},
    "usual_clock": b"",
    "unconverted": ["a"],
}


@pytest.fixture
def tx():
    with closing(sqlite3.connect(":memory:")) as connection:
        migrations.migrate(tx := Tx(connection, no_fault))
        yield tx


def stored_again(tx, base):
    base_rows.replace(tx, RowId(1, b"key"), None, base)
    tx.cache.clear()
    return base_rows.get(tx, RowId(1, b"key"))


def records(device):
    return {name: device.bench.sql(f"SELECT * FROM meshnode_{name}") for name in RECORDS}


def decoded(device):
    def read(tx):
        tables = [no for (no,) in tx.execute("SELECT table_no FROM meshnode_file_tables")]
        return [(base_rows.page(tx, no, b"", 99), row_states.page(tx, no, b"", 99)) for no in tables]

    return device.bench.read(read)


def back_to_format_14(device):
    lengthen(device.bench.path)
    execute(
        device.bench.path, ";".join([*BACK_TO_FORMAT_14, "UPDATE meshnode_meta SET value = 14 WHERE name = 'format'"])
    )


@pytest.mark.parametrize("name", [each.name for each in fields(BaseRow)])
def test_every_field_of_a_base_row_is_kept(tx, name):
    base = replace(SETTLED, **{name: OTHER_VALUES[name]})
    found = stored_again(tx, base)
    assert found == base
    assert [(name, type(each)) for name, each in found.values.items()] == [
        (name, type(each)) for name, each in base.values.items()
    ]


@pytest.mark.parametrize("count", range(1, len(fields(BaseRow)) + 1))
def test_a_row_with_the_fields_of_any_release_is_shortened(tx, count):
    full = stored_bases.encode(astuple(SETTLED)[:count])
    short = stored_bases.shorten(layouts.References(tx), full)
    assert stored_bases.is_short(short)
    assert base_rows.read(tx, short) == base_rows.read(tx, full)


def test_short_keys_expand_exactly_and_keep_their_order():
    chooser = random.Random(1)
    for name in ("id", "number"):
        pairs = [(chooser.choice([7, 300, -1, "id:meshnode-token"]), chooser.getrandbits(bits)) for bits in range(63)]
        keys = sorted(cbor.encode({name: number, f"{name}:meshnode-token": token}) for number, token in pairs)
        short = [stored_keys.shorten(key) for key in keys]
        assert (short, list(map(stored_keys.expand, short))) == (sorted(short), keys)
        assert all(len(each) < len(key) for each, key in zip(short, keys, strict=True))
    for text in ("plain", ":meshnode-token", "a:meshnode-token!", ":meshnode-token" + "x" * 300):
        key = cbor.encode({"id": text})
        assert stored_keys.expand(stored_keys.shorten(key)) == key


def test_rows_are_stored_in_full_once_there_are_too_many_layouts(tx, monkeypatch):
    monkeypatch.setattr(layouts, "MOST_LAYOUTS", 2)
    for name in "abcd":
        assert stored_again(tx, BaseRow({name: 1})) == BaseRow({name: 1})
    assert len(layouts.read_all(tx)) == 2


def test_a_layout_with_the_checksum_of_another_is_refused(tx):
    first, second = b"plumless", b"buckeroo"
    assert zlib.crc32(first) == zlib.crc32(second)
    references = layouts.References(tx)
    assert (layouts.get(tx, references[first]), references[second]) == (first, b"")


def test_a_layout_that_was_rolled_back_is_stored_again(tx):
    with pytest.raises(Killed), tx.savepoint():  # noqa: PT012
        base_rows.replace(tx, RowId(1, b"key"), None, SETTLED)
        raise Killed
    assert stored_again(tx, SETTLED) == SETTLED


def test_settled_rows_are_short_on_both_devices_and_their_layouts_hold_no_value(tmp_path):
    for device in adopted(tmp_path, SCHEMA, ROWS):
        for table, column in {**RECORDS, "changes": "change"}.items():
            assert device.bench.sql(f"SELECT min({column} < x'03') FROM meshnode_{table}") == [(1,)], table
        assert device.bench.sql("SELECT max(instr(layout, 'home')) FROM meshnode_layouts") == [(0,)]


def test_values_keep_their_columns_through_migrations(tmp_path):
    two = adopted(tmp_path, SCHEMA, ROWS)
    steps = (
        "ALTER TABLE note ADD COLUMN stars DEFAULT 3",
        "ALTER TABLE note DROP COLUMN title",
        "ALTER TABLE note RENAME COLUMN body TO content",
    )
    for version, step in enumerate(steps, 1):
        for device in two:
            migrate(device, step, version)
    two[1].do("UPDATE note SET stars = 5 WHERE no = 2")
    assert agreed(two, NOTES) == [(1, 1, 1.5, 3), (2, 2, b"\0", 5), (3, 1, None, 3)]
    assert [*open_conflicts(*two), *two[0].check(), *two[1].check()] == []


@pytest.mark.parametrize("table", layouts.TABLES)
@pytest.mark.parametrize(
    "damage", ["DELETE FROM {}", "UPDATE {} SET layout = CAST(replace(layout, 'title', 'titlf') AS BLOB)"]
)
def test_a_damaged_copy_of_a_layout_is_reported_and_harms_no_row(tmp_path, table, damage):
    a, b = adopted(tmp_path, SCHEMA, ROWS)
    before = decoded(a)
    assert a.bench.read(state_faults, sqlite3) == []
    a.bench.sql(damage.format(table))
    a.restart()
    assert decoded(a) == before
    assert ["column names" in each for each in a.bench.read(state_faults, sqlite3)] == [True]
    a.do("UPDATE note SET title = 'new' WHERE no = 1")
    assert agreed([a, b], "SELECT title FROM note ORDER BY no") == [("new",), ("b",), ("c",)]


def test_a_record_without_an_intact_layout_is_an_error(tmp_path):
    (a,) = adopted(tmp_path, SCHEMA, ROWS, count=1)
    for table in layouts.TABLES:
        a.bench.sql(f"UPDATE {table} SET layout = CAST(layout || 'x' AS BLOB)")
    row = RowId(*a.bench.sql("SELECT table_no, key FROM meshnode_base")[0])
    for read in (lambda tx: base_rows.get(tx, row), lambda tx: row_states.get(tx, *row)):
        with pytest.raises(CorruptStateError, match="cannot be read"):
            a.bench.read(read)


@pytest.fixture
def old(tmp_path, monkeypatch):
    """Return two devices with edited, deleted and hidden rows, and the first one's records before it got format 14."""
    monkeypatch.setattr(shortening, "PAGE_ROWS", 3)
    a, b = adopted(tmp_path, SCHEMA, ROWS)
    a.do("UPDATE note SET title = 'edited' WHERE no = 1; DELETE FROM note WHERE no = 2")
    for number, device in enumerate((a, b)):
        device.do(f"UPDATE tag SET name = 'same' WHERE id = {number + 1}")
    agreed([a, b], NOTES)
    before = records(a)
    back_to_format_14(a)
    assert records(a) != before
    return a, b, before


def test_the_migration_yields_the_records_that_new_rows_get(old, monkeypatch, caplog):
    a, b, before = old
    monkeypatch.setattr(shortening, "REPORT_ROWS", 6)
    with caplog.at_level(logging.WARNING, "meshnode.storage"):
        a.restart()
    assert records(a) == before
    assert len({each.getMessage() for each in caplog.records if "upgrading" in each.getMessage()}) > 2
    b.do("DELETE FROM note; DELETE FROM tag")
    assert (agreed([a, b], NOTES), a.check()) == ([], [])


def test_a_migration_that_dies_at_any_statement_changes_nothing_and_starts_again(old):
    a, _, before = old
    full, remaining = records(a), []

    def fault(_point):
        if remaining and remaining.pop():
            raise Killed

    with closing(Database(a.bench.path, sqlite=sqlite3, fault=fault)) as database:
        for steps in range(1000):
            try:
                with database.transaction() as tx:
                    remaining[:] = [True, *[False] * steps]
                    migrations.migrate(tx)
                break
            except Killed:
                assert records(a) == full
    assert (steps > 30, records(a)) == (True, before)


@pytest.mark.parametrize("damage", ["x'c1'", "x'90'", "x'9101'", "'text'", "7"])
def test_the_migration_passes_over_a_damaged_record(old, damage):
    a, _, before = old
    for table in ("base", "rows"):
        first = f"SELECT table_no, key FROM meshnode_{table} LIMIT 1"
        execute(
            a.bench.path, f"UPDATE meshnode_{table} SET {RECORDS[table]} = {damage} WHERE (table_no, key) = ({first})"
        )
    damaged = records(a)
    with closing(sqlite3.connect(a.bench.path)) as db, db:
        migrations.migrate(Tx(db, no_fault))
    for table in ("base", "rows"):
        assert records(a)[table] == [damaged[table][0], *before[table][1:]]
