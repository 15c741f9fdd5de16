"""Find the tables that a schema change certainly left alone, so that their rows need no rescan (SSP/1 §13.6).

Dropping and recreating a table or column may leave no trace in `sqlite_master`, but every schema statement increments
`schema_version`. This module computes the fewest statements that explain the visible differences. If enough statements
remain unexplained to hide a drop and a recreate, no table counts as unchanged.
"""

from typing import Final, NamedTuple

import msgspec

from meshnode.codec.digest import blake3_256
from meshnode.errors import REPAIR_ADVICE, CorruptStateError
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

type Objects = dict[str, tuple[int, bytes]]
"""Maps an object's type and name to its rowid in `sqlite_master` and a digest of its definition."""

_SEEN: Final = "catalog"
_TABLE: Final = "table "
_MIN_HIDDEN_STATEMENTS: Final = 2  # the fewest statements that can hide a change: DROP and CREATE, or two ALTERs
_DIGEST_BYTES: Final = 8


class Catalog(NamedTuple):
    """A snapshot of the schema, excluding SQLite's internal objects."""

    version: int
    objects: Objects


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Catalog).decode


def read_now(tx: Tx) -> Catalog:
    found = tx.fetch_all(
        "SELECT rowid, CASE WHEN type = 'table' AND rootpage = 0 THEN 'virtual' ELSE type END, name, tbl_name, sql "
        "FROM main.sqlite_master WHERE name NOT LIKE 'sqlite#_%' ESCAPE '#'"
    )
    objects = {f"{kind} {name}": (row, _digest(table, sql)) for row, kind, name, table, sql in found}
    return Catalog(version_now(tx), objects)


def version_now(tx: Tx) -> int:
    return int(tx.execute("PRAGMA main.schema_version").fetchone()[0])


def read_seen(tx: Tx) -> Catalog | None:
    stored = meta.read(tx, _SEEN)
    try:
        return None if stored is None else _decode(stored)
    except msgspec.DecodeError as error:
        raise CorruptStateError(
            f"the saved schema snapshot cannot be read from the database: {error}; {REPAIR_ADVICE}"
        ) from error


def write_seen(tx: Tx, catalog: Catalog) -> None:
    """Record that all tables were checked against this catalog."""
    meta.write(tx, _SEEN, _encode(catalog))


def same_tables(before: Catalog | None, now: Catalog) -> frozenset[str]:
    """Return the names of the tables that were certainly neither recreated nor altered."""
    # Without an earlier snapshot, or if the version went back, the statements in between cannot be counted.
    if before is None or now.version < before.version:
        return frozenset()
    if now.version - before.version - _statements(before.objects, now.objects) >= _MIN_HIDDEN_STATEMENTS:
        return frozenset()
    # A recreated table has another row in `sqlite_master`, but so may any table after VACUUM.
    vacuumed = _is_renumbered(before.objects, now.objects)
    same = []
    for name, (rowid, digest) in _tables(before.objects).items():
        new_rowid, new_digest = now.objects.get(name, (None, None))
        if new_digest == digest and (vacuumed or new_rowid == rowid):
            same.append(name.removeprefix(_TABLE))
    return frozenset(same)


def _statements(before: Objects, now: Objects) -> int:
    """Return the fewest statements that could turn `before` into `now`, allowing for renames."""
    added, removed = now.keys() - before.keys(), before.keys() - now.keys()
    created = max(len(added) - len(removed), 0)
    common = before.keys() & now.keys()
    # All other differences count as one, since a single DROP or RENAME can affect many objects.
    differs = len(added) > created or bool(removed) or any(before[name] != now[name] for name in common)
    # VACUUM only lowers rowids, so a table with a higher one was recreated. That takes a second statement, unless the
    # old table still exists under a new name that is already counted.
    recreated = not added and any(now[name][0] > row for name, (row, _) in _tables(before).items() if name in common)
    return created + differs + recreated


def _is_renumbered(before: Objects, now: Objects) -> bool:
    """Return whether VACUUM explains the tables' rowids: none is missing or higher, and their order is the same."""
    old = _tables(before)
    if not old.keys() <= now.keys() or any(now[name][0] > row for name, (row, _) in old.items()):
        return False
    return sorted(old, key=lambda name: old[name][0]) == sorted(old, key=lambda name: now[name][0])


def _tables(objects: Objects) -> Objects:
    return {name: each for name, each in objects.items() if name.startswith(_TABLE)}


def _digest(table: str, sql: str | None) -> bytes:
    return blake3_256(f"{table}\0{sql}".encode())[:_DIGEST_BYTES]
