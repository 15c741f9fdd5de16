"""The catalog reports a table as unchanged only if no schema change affected it."""

import sqlite3
from contextlib import closing, suppress

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from support.schema_changes import DISTURBING, FTS, STATEMENTS, TWIN, UNRELATED, T

from meshnode.store.sqlite.database import Tx, no_fault
from meshnode.store.tables.catalog import Catalog, read_now, same_tables


def prepared(t_last: bool) -> sqlite3.Connection:
    """Create `t` among other tables, with a rowid gap and a marker row."""
    connection = sqlite3.connect(":memory:", isolation_level=None)
    creates = ["CREATE TABLE gap (x)", TWIN, T, "CREATE TABLE other (x)", FTS.format("words")]
    if t_last:
        creates.append(creates.pop(2))
    for statement in [*creates, "DROP TABLE gap", "INSERT INTO t VALUES ('mark', 'kept', 'kept')"]:
        connection.execute(statement)
    return connection


def catalog_of(connection: sqlite3.Connection) -> Catalog:
    return read_now(Tx(connection, no_fault))


def is_intact(connection: sqlite3.Connection) -> bool:
    try:
        return connection.execute("SELECT id, a, b FROM t WHERE id = 'mark'").fetchall() == [("mark", "kept", "kept")]
    except sqlite3.OperationalError:
        return False


def test_an_identical_catalog_reports_every_table_unchanged() -> None:
    with closing(prepared(t_last=False)) as connection:
        assert is_intact(connection)
        assert {"t", "twin", "other"} <= same_tables(catalog_of(connection), catalog_of(connection))


@pytest.mark.parametrize("t_last", [False, True])
@pytest.mark.parametrize("change", UNRELATED)
def test_unrelated_schema_changes_leave_a_table_unchanged(change: str, t_last: bool) -> None:
    with closing(prepared(t_last)) as connection:
        before = catalog_of(connection)
        for statement in UNRELATED[change]:
            connection.execute(statement)
        assert "t" in same_tables(before, catalog_of(connection))


@pytest.mark.parametrize("t_last", [False, True])
@pytest.mark.parametrize("change", DISTURBING)
def test_replacing_a_table_or_column_is_detected(change: str, t_last: bool) -> None:
    with closing(prepared(t_last)) as connection:
        before = catalog_of(connection)
        for statement in DISTURBING[change]:
            connection.execute(statement)
        assert not is_intact(connection)
        assert "t" not in same_tables(before, catalog_of(connection))


@pytest.mark.slow
@settings(max_examples=400, deadline=None)
@given(
    st.lists(st.sampled_from(STATEMENTS), max_size=4), st.lists(st.sampled_from(STATEMENTS), max_size=7), st.booleans()
)
@example([], ["ALTER TABLE t RENAME TO tmp", T, "DROP TABLE tmp"], True)
@example(["VACUUM"], ["DROP TABLE t", 'ALTER TABLE twin RENAME TO "t"', "VACUUM", "CREATE TABLE x (y)"], True)
def test_a_changed_table_is_never_reported_as_unchanged(first: list[str], then: list[str], t_last: bool) -> None:
    """Any statements that remove the marker row must make the table count as changed."""
    with closing(prepared(t_last)) as connection:
        for statement in first:
            with suppress(sqlite3.Error):
                connection.execute(statement)
        if not is_intact(connection):
            return
        before = catalog_of(connection)
        for statement in then:
            with suppress(sqlite3.Error):
                connection.execute(statement)
        assert is_intact(connection) or "t" not in same_tables(before, catalog_of(connection))


def test_an_older_or_unknown_catalog_proves_nothing() -> None:
    with closing(prepared(t_last=False)) as connection:
        now = catalog_of(connection)
        assert same_tables(None, now) == frozenset()
        assert same_tables(now._replace(version=now.version + 1), now) == frozenset()
