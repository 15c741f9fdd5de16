"""Statements that turn a current database into one of an earlier format."""

from meshnode.store.sqlite.formats import MIGRATIONS

_IN_14 = "key", "active", "waiting", "rival", "joined", "site", "open"
BACK_TO_FORMAT_13 = (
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
