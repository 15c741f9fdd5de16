"""Make devices choose different integer keys.

Ids are divided into blocks, which belong to 256 slots in turn, and each member has a slot. SQLite continues above the
largest id it has seen, so a device that receives another's rows must move on to its own next block.
"""

import sqlite3
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from meshnode.app_files.sqlite.app_file import has_table, read_row, rows_if_present
from meshnode.app_files.sqlite.tables import AppTable
from meshnode.model.membership import Membership
from meshnode.store.tables.definition import quote

SLOTS: Final = 256
LAST_ID: Final = 2**63 - 1
_HIGHEST: Final = 2**62  # above this, ids are random or hashed, and the sequence would soon run out


class IdBlocks(msgspec.Struct, frozen=True):
    """The blocks of one device."""

    slot: int
    size: int

    def owns(self, row_id: int) -> bool:
        return row_id // self.size % SLOTS == self.slot

    def next_block(self, row_id: int) -> int:
        block = row_id // self.size + 1
        return (block + (self.slot - block) % SLOTS) * self.size


def slot_of(membership: Membership, site: bytes) -> int:
    """Return a member's slot. Members that know each other have different slots, and the first member has slot 0.

    The first choice comes from the site id, so that members who join unaware of each other rarely clash.
    """
    taken: set[int] = set()
    # Retired members choose last, so that they displace no active one.
    for member in sorted(membership.members(), key=lambda each: (each.cutoff is not None, each.admitted_at, each.site)):
        preferred = member.site[0] if taken else 0
        slot = next(
            (each % SLOTS for each in range(preferred, preferred + SLOTS) if each % SLOTS not in taken), preferred
        )
        if member.site == site:
            return slot
        taken.add(slot)
    return site[0]  # not a member


def largest_id(db: sqlite3.Connection, table: AppTable) -> int:
    """Return the id above which SQLite numbers the table's next row."""
    return _largest_ids(db, [table], _sequences(db))[0]


def _sequences(db: sqlite3.Connection) -> list[tuple[str, object]]:
    return rows_if_present(db, "SELECT name, seq FROM sqlite_sequence")


def _largest_ids(
    db: sqlite3.Connection, tables: Sequence[AppTable], sequences: Iterable[tuple[str, object]]
) -> list[int]:
    """Return `largest_id` of each table, in one query however many there are."""
    queries = (f"((SELECT max({quote(each.key[0].name)}) FROM {each.quoted}))" for each in tables)  # noqa: S608
    found = db.execute(f"VALUES {', '.join(queries)}").fetchall() if tables else []
    largest = {
        table.name: max(0, each) if type(each) is int else 0 for table, (each,) in zip(tables, found, strict=True)
    }
    # With AUTOINCREMENT, SQLite also remembers the largest id that the table has ever had.
    for name, sequence in sequences:
        if name in largest and type(sequence) is int:
            largest[name] = max(largest[name], sequence)
    return list(largest.values())


def can_number(largest: int) -> bool:
    """Return whether a table has room for blocks above its largest id."""
    return largest < _HIGHEST


def has_overflowed(db: sqlite3.Connection, table: AppTable, blocks: IdBlocks) -> bool:
    """Return whether the application has counted its way out of this device's block."""
    next_id = largest_id(db, table) + 1
    if blocks.owns(next_id) or not can_number(next_id):  # near the largest integer, blocks no longer apply
        return False
    # If the previous block's last id is unused, the application has jumped here with an id of its own choice.
    end_of_block = next_id // blocks.size * blocks.size - 1
    return bool(db.execute(f"SELECT 1 FROM {table.quoted} WHERE {table.key_condition}", (end_of_block,)).fetchall())  # noqa: S608


def raised_sequence(db: sqlite3.Connection, table: AppTable, blocks: IdBlocks) -> int | None:
    """Return the table's sequence if it is above every id and just below a block, as `raise_sequences` leaves it."""
    largest = largest_id(db, table)
    return largest if largest and (largest + 1) % blocks.size == 0 and not read_row(db, table, [largest]) else None


def reset_sequence(db: sqlite3.Connection, table: AppTable) -> None:
    db.execute("DELETE FROM sqlite_sequence WHERE name = ?", (table.name,))


def raise_sequences(db: sqlite3.Connection, tables: Sequence[tuple[AppTable, int]], blocks: IdBlocks) -> None:
    """Make each table's next id one of this device's, and higher than the largest that the store knows for it."""
    if not tables:
        return
    sequences = _sequences(db)
    if not sequences and not has_table(db, "sqlite_sequence"):
        return  # no table has got AUTOINCREMENT, for example because its ids were too large
    # Compare with the stored sequence. Without one, SQLite reuses the last row's id despite AUTOINCREMENT.
    stored = dict(sequences)
    in_file = _largest_ids(db, [table for table, _ in tables], sequences)
    for (table, known), current in zip(tables, in_file, strict=True):
        largest = max(current, known)
        sequence = largest if blocks.owns(largest + 1) else blocks.next_block(largest) - 1
        # Near the largest integer, there is no next block.
        if sequence != stored.get(table.name, 0) and can_number(largest):
            reset_sequence(db, table)
            db.execute("INSERT INTO sqlite_sequence VALUES (?, ?)", (table.name, sequence))
