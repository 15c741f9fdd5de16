"""Comparing a date with a time is right or refused, in conditions and in queries."""

from dataclasses import dataclass
from datetime import UTC, date, datetime

import pytest
from support.own_database import sql

from meshnode import Where
from meshnode.errors import UsageError
from meshnode.testing import BlockingLocalMesh

pytestmark = pytest.mark.slow

DAY, NOON = date(2026, 3, 5), datetime(2026, 3, 5, 12, tzinfo=UTC)


@dataclass
class Visit:
    id: int
    at: datetime
    day: date


@pytest.fixture(scope="module")
def node():
    with BlockingLocalMesh("desk") as (node,):
        node.table("visits", Visit).create(key="id").upsert(Visit(1, NOON, DAY))
        yield node


@pytest.fixture
def db(tmp_path):
    with BlockingLocalMesh("desk") as (node,):
        db = node.database(tmp_path / "a.db")
        sql(
            db,
            "CREATE TABLE sales (id INTEGER PRIMARY KEY, at, unix)",
            "CREATE TABLE days (id INTEGER PRIMARY KEY, at)",
        )
        yield db


@pytest.mark.parametrize(
    "condition",
    [
        ("at <= ?", DAY),
        ("at >= ?", DAY),  # the day would begin in UTC
        ("? = visits.AT", DAY),
        ("day >= ?", NOON),
        ("id > 0 AND at NOT BETWEEN ? AND ?", NOON, DAY),
        ("day IN (?, ?)", DAY, NOON),
        ("(coalesce(at, NULL) < coalesce(?, NULL))", DAY),
        ("(at, id) > (?, ?)", DAY, 0),
        ("date(at) = ?", NOON),
        ("datetime(at) >= ?", NOON),
        ("julianday(at) > ?", DAY),
        ("(SELECT max(at) FROM visits) <= ?", DAY),
    ],
    ids=lambda each: each[0],
)
def test_a_comparison_of_different_forms_is_refused(node, condition):
    text, *values = condition
    for table in node.table("visits", Visit), node.table("visits"):
        for run in table.count, table.delete_where:
            with pytest.raises(UsageError, match="cannot compare"):
                run(Where(*condition))
    with pytest.raises(UsageError, match="cannot compare"):
        node.query(f"SELECT id FROM visits WHERE {text}", values)


@pytest.mark.parametrize(
    "condition",
    [
        ("at = ? AND day = ?", NOON, DAY),
        ("at BETWEEN ? AND ? AND id IN (?, 1)", NOON, NOON, 0),
        ("(at, id) > (?, ?)", NOON, 0),
        ("date(at) = ?", DAY),
        ("day = date(?)", NOON),
        ("substr(at, 1, 10) = ?", DAY),
        ("id > julianday(?) - julianday(at)", DAY),
    ],
    ids=lambda each: each[0],
)
def test_a_comparison_of_like_forms_runs(node, condition):
    text, *values = condition
    assert node.table("visits", Visit).count(Where(*condition)) == 1
    assert node.query(f"SELECT id FROM visits WHERE {text}", values) == [{"id": 1}]


def test_a_mapping_and_an_alias_are_checked_too(node):
    with pytest.raises(UsageError, match="cannot compare"):
        node.table("visits").count({"at": DAY})
    with pytest.raises(UsageError, match="cannot compare"):
        node.query("SELECT * FROM (SELECT at AS moment FROM visits) WHERE moment <= :day", {"day": DAY})


def test_an_application_s_columns_are_judged_by_their_values(db):
    results = db.live("SELECT id FROM sales WHERE at <= ?", [DAY])
    assert next(results) == []
    sql(
        db,
        "INSERT INTO sales VALUES (1, '2026-03-05 12:00:00', 1772712000)",
        "INSERT INTO days VALUES (1, '2026-03-05')",
    )
    with pytest.raises(UsageError, match="has times without a zone"):
        next(results)
    with pytest.raises(UsageError, match="has numbers"):
        db.query("SELECT id FROM sales WHERE unix < ?", [DAY])
    joined = "SELECT id FROM sales AS s JOIN days d USING (id) WHERE"
    with pytest.raises(UsageError, match=r"cannot compare s\.at"):
        db.query(f"{joined} s.at BETWEEN ? AND ?", [DAY, DAY])
    assert db.query(f"{joined} d.at = ? AND s.at >= ? AND ? > s.at", [DAY, DAY, date(2026, 3, 6)]) == [{"id": 1}]
