"""Statements that turn a current database into one of an earlier format."""

import re
import sqlite3
from contextlib import closing

from meshnode.app_files.adoption.state import base_rows
from meshnode.store.log import changes
from meshnode.store.sqlite import layouts, stored_bases, stored_keys, stored_states
from meshnode.store.sqlite.database import Tx, no_fault
from meshnode.store.sqlite.formats import MIGRATIONS

_DROPPED_IN_17 = "taken", "repeats", "old_members", "conflicts_possible"
BACK_TO_FORMAT_17 = ("DROP TABLE meshnode_base_value_uses", "DROP TABLE meshnode_base_values")
BACK_TO_FORMAT_16 = (
    *BACK_TO_FORMAT_17,
    "DROP TABLE meshnode_moved_ids",
    *(
        each
        for each in "".join(MIGRATIONS[:16]).split(";\n")
        if any(re.search(rf"CREATE (TABLE|INDEX) meshnode_{name} ", each) for name in _DROPPED_IN_17)
    ),
)
BACK_TO_FORMAT_14 = (  # with adopted files, `lengthen` first
    *BACK_TO_FORMAT_16,
    "ALTER TABLE meshnode_changesets DROP COLUMN sender",
    *(f"DROP TABLE {name}" for name in layouts.TABLES),
)

_IN_14 = "key", "active", "waiting", "rival", "joined", "site", "open"
BACK_TO_FORMAT_13 = (
    *BACK_TO_FORMAT_14,
    *(each for each in "".join(MIGRATIONS[:13]).split(";\n") if "meshnode_file_conflicts" in each),
    "INSERT INTO meshnode_file_conflicts SELECT id, table_no, key, status, active, change, recorded_ms, detail"
    " FROM meshnode_conflicts WHERE detail NOT NULL",
    "DROP TRIGGER meshnode_conflicts_removed",
    "DELETE FROM meshnode_conflicts WHERE detail NOT NULL",
    *(f"DROP INDEX meshnode_conflicts_{name}" for name in _IN_14),
    *(f"ALTER TABLE meshnode_conflicts DROP COLUMN {name}" for name in ("detail", "rival", "active", "joined")),
    "CREATE INDEX meshnode_conflicts_site ON meshnode_conflicts (their_no, status, no) WHERE derived = 0",
    "CREATE INDEX meshnode_conflicts_open ON meshnode_conflicts (no, certain) WHERE status = 'open'",
    "DROP TRIGGER meshnode_log_untracked",
    "DROP TABLE meshnode_large_events",
    "ALTER TABLE meshnode_log_rows RENAME TO meshnode_ordered_rows",
    "CREATE TABLE meshnode_log_rows (range_no INTEGER NOT NULL, row_hash INTEGER NOT NULL, position INTEGER NOT NULL,"
    " PRIMARY KEY (range_no, row_hash, position)) WITHOUT ROWID",
    "INSERT INTO meshnode_log_rows SELECT range_no, row_hash, position FROM meshnode_ordered_rows",
    "DROP TABLE meshnode_ordered_rows",
)
BACK_TO_FORMAT_11 = (
    *BACK_TO_FORMAT_13,
    "DROP TABLE meshnode_heads",
    "DROP TABLE meshnode_merges",
    "DROP TABLE meshnode_old_members",
    "DROP INDEX meshnode_conflicts_derived",
    "DROP INDEX meshnode_conflicts_site",
    "CREATE INDEX meshnode_conflicts_site ON meshnode_conflicts (their_no, status, no)",
    "ALTER TABLE meshnode_conflicts DROP COLUMN derived",
    "ALTER TABLE meshnode_conflicts DROP COLUMN cells",
    "ALTER TABLE meshnode_invites DROP COLUMN role",
)


def lengthen(path):
    """Replace every short record by its full form, as up to format 14."""
    with closing(sqlite3.connect(path)) as db, db:
        tx = Tx(db, no_fault)
        layouts.read_all(tx)
        for table, column, full in (
            ("base", "row", lambda stored: stored_bases.encode(base_rows.read(tx, stored))),
            ("rows", "state", lambda stored: stored_states.expand(tx, stored)),
            ("claims", "row_key", stored_keys.expand),
            ("changes", "change", lambda stored: stored_bases.encode(changes.unpack(stored))),
        ):
            db.create_function(f"full_{table}", 1, full)
            db.execute(f"UPDATE meshnode_{table} SET {column} = full_{table}({column}) WHERE {column} < x'03'")
