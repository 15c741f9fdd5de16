"""Floats and numeric text are stored alike under every SQLite, and what earlier releases stored stays valid."""

import sqlite3
from contextlib import closing
from decimal import Decimal

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshnode.store.tables.affinity import Affinity, reads_as_number
from meshnode.store.tables.conversion import convert, float_text, sqlite_may_store

NUMERIC = [Affinity.INTEGER, Affinity.REAL, Affinity.NUMERIC]
floats = st.floats(allow_nan=False, allow_infinity=False)
numeric_looking = st.from_regex(r"\A[ \t\v]?[+-]?[0-9]{0,20}\.?[0-9]{0,4}([eE][+-]?[0-9]{1,2})?[ \x00x_]?\Z")


def stored(value, affinity):
    with closing(sqlite3.connect(":memory:")) as db:
        db.execute(f"CREATE TABLE t (v {affinity})")
        db.execute("INSERT INTO t VALUES (?)", (value,))
        return db.execute("SELECT v FROM t").fetchone()[0]


def test_floats_are_written_as_sqlite_3_40_writes_them():
    texts = {
        0.1 + 0.2: "0.3",
        -0.0: "0.0",
        100.0: "100.0",
        -1 / 3: "-0.333333333333333",
        1e14: "100000000000000.0",
        1e15: "1.0e+15",
        999999999999999.9: "1.0e+15",
        123456789012344.5: "123456789012345.0",
        1e-4: "0.0001",
        1e-5: "1.0e-05",
        5e-324: "4.94065645841247e-324",
        1.7976931348623157e308: "1.79769313486232e+308",
    }
    assert {value: float_text(value) for value in texts} == texts


@settings(deadline=None, derandomize=True)
@given(floats)
def test_a_float_has_the_notation_and_the_digits_of_sqlite(value):
    ours, theirs = float_text(value), stored(value, Affinity.TEXT)
    assert abs(Decimal(ours) - Decimal(value)) <= abs(Decimal(value)) * Decimal("5e-15")
    assert ours == theirs or sqlite_may_store(value, Affinity.TEXT, theirs)


@settings(deadline=None, derandomize=True)
@given(numeric_looking | floats.map(repr), st.sampled_from(NUMERIC))
def test_text_becomes_the_number_that_sqlite_reads(text, affinity):
    ours, theirs = stored(convert(text, affinity), affinity), stored(text, affinity)
    assert repr(ours) == repr(theirs) or (ours != theirs and sqlite_may_store(text, affinity, theirs))


@pytest.mark.parametrize(
    ("value", "affinity", "valid", "invalid"),
    [
        (0.1 + 0.2, Affinity.TEXT, ["0.3", "0.30000000000000004"], ["0.3000000000001", 0.3, "x", None]),
        ("0.3", Affinity.REAL, [0.3, 0.1 + 0.2], [0.31, "0.3", None]),
        ("9007199254740993", Affinity.INTEGER, [2**53 + 1], [2**53]),
        ("12\0x", Affinity.NUMERIC, [12, "12\0x"], [13, "12"]),
        ("0.3", Affinity.TEXT, [], ["0.30000000000000004"]),
    ],
)
def test_only_another_conversion_of_the_same_value_is_valid(value, affinity, valid, invalid):
    assert [each for each in valid + invalid if sqlite_may_store(value, affinity, each)] == valid


def test_long_runs_of_digits():
    assert not reads_as_number("0" * 1_000_000 + "x")
    assert [convert("0" * 100_000 + end, Affinity.NUMERIC) for end in ("7", "7.5")] == [7, 7.5]
