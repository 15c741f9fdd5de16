"""Store each table's last known shape and the progress of its rebuild after a schema change (SSP/1 §13.6).

An added column is rebuilt from the log, a dropped column loses its clocks, and a changed primary key makes a new table
(protocol §5). Storing the shape also reveals changes made while the node was stopped.
"""

from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from meshnode.errors import REPAIR_ADVICE, CorruptStateError
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.definition import Column, ReplicatedTable


class Shape(NamedTuple):
    """A table's columns, with the parts of their declarations that decide which values they accept."""

    key: list[tuple[str, str]]  # name, declaration
    columns: dict[str, tuple[str, str | None]]  # declared type, STRICT type
    aliases: tuple[tuple[str, str], ...] = ()  # a name in events, and the column that it stands for


class RebuildProgress(NamedTuple):
    """The progress of a rebuild, which visits the rows in key order and then reads the log backwards."""

    names: list[str] | None  # columns to rebuild from the log; None: all, because the key changed
    after: bytes | None  # rows are done up to this key; None: all of them
    top: int  # positions of the log above this one are done
    whole: bool = False  # first recompute the row states from the log
    replay: bool = False  # after the rows, merge in every logged event again, whichever columns it sets


_encode = msgspec.msgpack.Encoder().encode
_shape = msgspec.msgpack.Decoder(Shape).decode
_progress = msgspec.msgpack.Decoder(RebuildProgress).decode


def shape_of(destination: ReplicatedTable) -> Shape:
    return Shape(
        [(column.name, _key_declaration(destination, column)) for column in destination.key],
        {column.name: _declaration(column) for column in destination.columns.values()},
        tuple(sorted(destination.aliases.items())),
    )


def changed_columns(old: Shape, new: Shape) -> list[str] | None:
    """Return the columns that were added, redeclared or lost an alias, or None if the primary key changed."""
    if old.key != new.key:
        return None
    # An alias is another name by which events set a column. Without it, those events no longer count for the column.
    lost_alias = {column for _, column in set(old.aliases) - set(new.aliases)}
    return [
        name for name, declaration in new.columns.items() if old.columns.get(name) != declaration or name in lost_alias
    ]


def renamed_column(old: Shape, new: Shape) -> tuple[str, str] | None:
    """Return a column's old and new name, if that is the only difference between the columns."""
    if old.key != new.key or list(old.columns.values()) != list(new.columns.values()):
        return None
    pairs = [pair for pair in zip(old.columns, new.columns, strict=True) if pair[0] != pair[1]]
    return pairs[0] if len(pairs) == 1 else None


def read(tx: Tx, table_no: int) -> tuple[Shape | None, RebuildProgress | None]:
    """Return a table's stored shape and rebuild progress."""
    shape, progress = tx.execute("SELECT shape, progress FROM meshnode_tables WHERE no = ?", (table_no,)).fetchone()
    try:
        return (None if shape is None else _shape(shape)), (None if progress is None else _progress(progress))
    except msgspec.DecodeError as error:
        raise CorruptStateError(
            f"the saved column list of a table cannot be read from the database: {error}; {REPAIR_ADVICE}"
        ) from error


def write_shape(tx: Tx, table_no: int, shape: Shape) -> None:
    tx.execute("UPDATE meshnode_tables SET shape = ? WHERE no = ?", (_encode(shape), table_no))


def write_progress(tx: Tx, table_no: int, progress: RebuildProgress | None) -> None:
    """Save the rebuild progress. None marks the rebuild as finished."""
    stored = None if progress is None else _encode(progress)
    tx.execute("UPDATE meshnode_tables SET progress = ? WHERE no = ?", (stored, table_no))


def recompute_later(tx: Tx, table_no: int, top: int) -> None:
    """Schedule recomputing the row states of a table whose events were purged while it was unusable (protocol §9).

    `top` is the end of the log, from which the rebuild reads backwards.
    """
    progress = read(tx, table_no)[1] or RebuildProgress([], b"", top)
    write_progress(tx, table_no, progress._replace(after=b"", top=top, whole=True))


def replay_later(tx: Tx, table_no: int, top: int) -> None:
    """Schedule replaying the log after a horizon is dropped, since older events count again (SSP/1 §13.5)."""
    progress = read(tx, table_no)[1] or RebuildProgress([], None, top)
    write_progress(tx, table_no, progress._replace(top=top, replay=True))


def compare_later(tx: Tx, table_no: int, top: int) -> None:
    """Schedule a row comparison for an unusable table, whose changes go unnoticed until it is usable again.

    `top` is the end of the log. A rebuild in progress keeps its own log position, and restarts at the first row.
    """
    stored, progress = read(tx, table_no)
    if stored is not None:  # without a stored shape, there is nothing to compare with
        write_progress(tx, table_no, (progress or RebuildProgress([], b"", top))._replace(after=b""))


def unfinished(tx: Tx) -> list[int]:
    return [no for (no,) in tx.execute("SELECT no FROM meshnode_tables WHERE progress IS NOT NULL ORDER BY no")]


def has_ignored(tx: Tx, table_no: int) -> bool:
    """Return whether an event has had a column that the table did not accept."""
    return tx.execute("SELECT 1 FROM meshnode_ignored WHERE table_no = ?", (table_no,)).fetchone() is not None


def forget_ignored(tx: Tx, table_no: int, names: Sequence[str] | None) -> None:
    """Clear the ignored-column counts for columns that now exist, or for all columns if `names` is None."""
    if names is None:
        tx.execute("DELETE FROM meshnode_ignored WHERE table_no = ?", (table_no,))
        return
    tx.executemany(
        "DELETE FROM meshnode_ignored WHERE table_no = ? AND column_name = ?", [(table_no, name) for name in names]
    )


def _key_declaration(destination: ReplicatedTable, column: Column) -> str:
    """Describe a key column, including ROWID and STRICT because they restrict the keys that it accepts."""
    kinds = [*(["ROWID"] if destination.rowid_key else []), *(["STRICT"] if destination.strict else [])]
    return " ".join([column.declared.upper(), *kinds])


def _declaration(column: Column) -> tuple[str, str | None]:
    return column.declared.upper(), column.strict
