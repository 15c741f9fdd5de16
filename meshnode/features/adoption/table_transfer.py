"""Copying the node's tables between SQLite files.

A copy is one transaction on the target and only reads the source. The caller must switch the config to the target
before dropping the originals, so that the config names a complete copy at all times.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from typing import Final

from meshnode.errors import StoreError
from meshnode.store.sqlite import meta, migrations
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.capture_triggers import is_trigger
from meshnode.store.tables.definition import quote

_COPIED_TABLES: Final = "adopted_with"
JOURNAL: Final = "adopted_journal"
"""The `meshnode_meta` key for the file's journal mode before adoption."""


def read_site(tx: Tx) -> bytes | None:
    """Return the site whose tables are in this file, or None."""
    if not migrations.is_present(tx):
        return None
    site = meta.read(tx, meta.SITE)
    return site if isinstance(site, bytes) else None


def copy_tables(tx: Tx, tables: Collection[str]) -> None:
    """Copy the node's internal tables and `tables` from `source`. Raises StoreError on a name clash."""
    for name in tables:
        if tx.execute("SELECT 1 FROM main.sqlite_master WHERE name = ? COLLATE NOCASE", (name,)).fetchone():
            raise StoreError(
                f"both databases have a table {name!r}, and the node's is replicated; rename or drop one of them first"
            )
    found = tx.execute(
        "SELECT type, name, tbl_name, sql FROM source.sqlite_master WHERE sql IS NOT NULL "
        "ORDER BY CASE type WHEN 'table' THEN 0 WHEN 'index' THEN 1 ELSE 2 END, rowid"
    ).fetchall()
    for kind, name, table, sql in found:
        if not (table in migrations.OWN or table in tables) or is_trigger(name):
            continue
        if kind == "table":
            tx.execute(sql)
            columns = ", ".join(
                quote(column)
                for (column,) in tx.execute(
                    "SELECT name FROM pragma_table_xinfo(?, 'source') WHERE hidden = 0", (name,)
                )
            )
            copied = f"INSERT INTO main.{quote(name)} ({columns}) SELECT {columns} FROM source.{quote(name)}"  # noqa: S608
            tx.execute(copied)
        elif kind in ("index", "trigger"):
            tx.execute(sql)
    meta.write(tx, _COPIED_TABLES, json.dumps(list(tables)))


def clear(tx: Tx) -> None:
    """Undo `copy_tables`."""
    if migrations.is_present(tx):
        for name in json.loads(meta.read(tx, _COPIED_TABLES) or "[]"):
            tx.execute(f"DROP TABLE IF EXISTS main.{quote(name)}")
    drop_node_tables(tx)


def drop_node_tables(tx: Tx) -> None:
    """Drop the node's internal tables and the capture triggers."""
    for (name,) in tx.execute("SELECT name FROM main.sqlite_master WHERE type = 'trigger'").fetchall():
        if is_trigger(name):
            tx.execute(f"DROP TRIGGER main.{quote(name)}")
    migrations.remove(tx)


def unregister(tx: Tx, tables: Collection[str]) -> None:
    """Unregister these tables. Their row clocks are kept, and later events for them are held."""
    tx.execute("DELETE FROM meshnode_captured")
    tx.execute("DELETE FROM meshnode_adopted")
    for name in tables:
        tx.execute(
            "UPDATE meshnode_tables SET registered = 0 WHERE CASE schema WHEN 'main' THEN name "
            "ELSE schema || '.' || name END = ?",
            (name,),
        )
