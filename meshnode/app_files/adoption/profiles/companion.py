"""Keep the ids right in a *companion*: a second database that does not sync, and refers to the file's rows."""

import os
import sqlite3
from collections.abc import Sequence
from pathlib import Path

from meshnode.app_files.adoption.profiles import catalog
from meshnode.app_files.adoption.profiles.catalog import Companion
from meshnode.app_files.sqlite import checkout_schema
from meshnode.app_files.sqlite.tables import AppTable
from meshnode.app_files.sqlite.writer import Edit
from meshnode.errors import UsageError
from meshnode.model.profiles import Profile
from meshnode.util.sqlite_uri import sqlite_uri


def follow_ids(db: sqlite3.Connection, edits: Sequence[Edit], synced: Sequence[AppTable], profile: Profile) -> None:
    """Repeat a checkout's changes of id in the companion. Both files commit together, unless one is in WAL mode."""
    rows = ((each.table, each.before or each.predecessor, each.after or each.successor) for each in edits)
    ids = [(t.name, t.key_of(old)[0], t.key_of(new)[0]) for t, old, new in rows if t.rowid_key and old and new]
    if (moves := [(name, old, new) for name, old, new in ids if old != new]) and (found := _attach(db, profile)):
        checkout_schema.load(db, synced)  # without the companion's triggers, which may need the application's code
        sql = f"UPDATE OR IGNORE companion.{found.table} SET {found.column} = :new WHERE {found.column} = :old"  # noqa: S608
        # Rows wait under negated ids, so that two can swap. One that a UNIQUE index refuses gets its old id back.
        steps = [((name, old, -old), (name, -old, new), (name, -old, old)) for name, old, new in moves]
        for step in zip(*steps, strict=True):
            values = ({"table": name, "old": old, "new": new} for name, old, new in step)
            db.executemany(f"{sql} AND {found.where}", values)


def check_replaceable(db: sqlite3.Connection, profile: Profile) -> None:
    """Raise UsageError if the companion has rows, because the mesh's rows would take the ids that they refer to."""
    if (found := _attach(db, profile)) and db.execute(f"SELECT 1 FROM companion.{found.table} LIMIT 1").fetchall():  # noqa: S608
        raise UsageError(
            f"nothing was adopted, because the {found.table} in {found.file} would belong to other rows after "
            "`--existing replace`: use `--existing merge` (or `copy`, for a copy of the mesh's data), or move that "
            "file away first"
        )


def _attach(db: sqlite3.Connection, profile: Profile) -> Companion | None:
    """Attach the profile's companion and return it, or None if this version of the application has none."""
    found = catalog.shipped_keys(profile).companion
    files = dict(db.execute("SELECT name, CAST(file AS BLOB) FROM pragma_database_list"))
    if found is None or not (path := Path(os.fsdecode(files["main"])).parent / found.file).is_file():
        return None
    if "companion" not in files:
        db.execute("ATTACH ? AS companion", (sqlite_uri(path, "rw"),))
    return found if db.execute("SELECT 1 FROM pragma_table_info(?, 'companion')", (found.table,)).fetchall() else None
