"""Carry the state of adoption over to a rebuilt store.

Up to database format 7, the store lived inside the adopted file. *Old* refers to that layout, in which the table
`meshnode_captured` queues the keys of rows that the application has written and the node has not signed yet.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import msgspec

from meshnode.engine.core.context import Context
from meshnode.features.integrity.check_state import UNREADABLE, mistyped
from meshnode.features.integrity.salvage_reader import Salvage, insert
from meshnode.store.sqlite import migrations
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files
from meshnode.store.tables.adopted_files import FileState, Position, Wait, decode_options
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.manifest import Manifest


def restore_files(context: Context, tx: Tx, source: Salvage, manifest: Manifest) -> None:
    """List the adopted files again, without their base rows, so that each is reconciled with the store."""
    stored = {row["no"]: row for row in source.rows(tx, "meshnode_files")}
    in_manifest = {row["no"]: row for row in manifest.rows.get("meshnode_files", ())}
    for no, row in (stored | in_manifest).items():  # the manifest is authenticated, so its path and options win
        state = _reset_state(stored.get(no, {}))
        # An entry with unreadable state that the manifest's list lacks is taken to be a product of the damage.
        is_garbage = not state and "meshnode_files" in manifest.rows and no not in in_manifest
        try:
            decode_options(row["options"])  # raises if they are damaged
            if type(row["path"]) is not str or is_garbage:
                raise ValueError("damaged entry")
        except UNREADABLE:
            source.damaged.add("meshnode_files")
            continue
        insert(tx, context.env.sqlite, "meshnode_files", row | {"state": state})


def _reset_state(row: dict[str, Any]) -> bytes | None:
    """Return a file's stored state, reset so that it is compared afresh, or None if it is unreadable.

    The user's answers and any pending erasure are kept. The file waits for a peer, because it may have rows that peers
    have yet to resend.
    """
    with suppress(*UNREADABLE):
        state = msgspec.msgpack.decode(row["state"], type=FileState)
        state.position = Position()
        state.planned = state.note = state.note_before_match = None
        state.problem = ""
        state.modified_ms = 0
        state.wait = Wait.NONE
        state.awaits_peer = True
        # The file may have synced rows that the rebuilt store lacks, so one peer may not be enough.
        state.was_ahead = True
        return msgspec.msgpack.encode(state)
    return None


def older_conflicts(tx: Tx, source: Salvage) -> Iterator[dict[str, Any]]:
    """Yield the conflicts that had a table of their own up to format 13, as rows of the ledger."""
    if ("table", "meshnode_file_conflicts") in source.schema:
        # `rows` takes the layout from a table of that name.
        columns = "id PRIMARY KEY, table_no, key, status, active, change, recorded_ms, detail"
        tx.execute(f"CREATE TEMP TABLE meshnode_file_conflicts ({columns}) WITHOUT ROWID")
        for row in source.rows(tx, "meshnode_file_conflicts"):
            yield row | migrations.detail_columns(row.get("detail")) | {"certain": 1, "watched": 0}


def restore_old_queue(context: Context, tx: Tx, source: Salvage) -> None:
    """Copy the queue of unsigned writes of a store that is inside an adopted file."""
    # The queue has one column per part of the longest key: k0, k1 and so on. A new one has only k0.
    for at in range(1, max((len(table.key) for table in _old_tables(context, tx)), default=1)):
        tx.execute(f"ALTER TABLE meshnode_captured ADD COLUMN k{at}")
    source.copy_rows(tx, context.env.sqlite, "meshnode_captured")
    tx.execute(f"DELETE FROM meshnode_captured WHERE {mistyped(tx, 'meshnode_captured')}")  # noqa: S608
    if not source.damaged.isdisjoint(("meshnode_log", "meshnode_rows")):
        # The store may lack rows. A non-null `looked` marks the first scan as unfinished, so the file waits for a peer.
        tx.execute("UPDATE meshnode_adopted SET looked = x''")


@contextmanager
def keeping_unsigned_rows(context: Context) -> Iterator[None]:
    """Preserve the rows with unsigned writes across a block that rewrites tables from the log, which lacks them."""
    with context.transaction() as tx:
        tables = _old_tables(context, tx) if adopted_files.has_old_adoption(tx) else []
        for table in tables:
            tx.execute(
                f"CREATE TEMP TABLE meshnode_kept_{table.no} AS SELECT {_columns(table)} FROM {table.quoted}"  # noqa: S608
                f" WHERE {_queued_condition(table)}"
            )
    yield
    with context.transaction() as tx:
        for table in tables:
            kept = f"temp.meshnode_kept_{table.no}"
            key = ", ".join(quote(column.name) for column in table.key)
            tx.execute(
                # Undo the block's writes to rows that the application had deleted (`gone`) or written.
                f"DELETE FROM {table.quoted} WHERE {_queued_condition(table, 'gone')}"  # noqa: S608
                f" OR ({key}) IN (SELECT {key} FROM {kept})"
            )
            sql = f"INSERT OR REPLACE INTO {table.quoted} ({_columns(table)}) SELECT * FROM {kept}"  # noqa: S608
            tx.execute(sql)
            tx.execute(f"DROP TABLE {kept}")


def _old_tables(context: Context, tx: Tx) -> list[ReplicatedTable]:
    numbers = [no for (no,) in tx.execute("SELECT table_no FROM meshnode_adopted").fetchall()]
    return [table for no in numbers if (table := context.destination(tx, context.tables.numbered(tx, no)))]


def _columns(table: ReplicatedTable) -> str:
    return ", ".join(map(quote, [*(column.name for column in table.key), *table.columns]))


def _queued_condition(table: ReplicatedTable, condition: str = "1") -> str:
    """Return an SQL condition for the rows of a table that have an unsigned write matching `condition`."""
    key = ", ".join(quote(each.name) for each in table.key)
    queued_key = ", ".join(f"k{at}" for at in range(len(table.key)))
    return f"({key}) IN (SELECT {queued_key} FROM meshnode_captured WHERE table_no = {table.no} AND {condition})"  # noqa: S608
