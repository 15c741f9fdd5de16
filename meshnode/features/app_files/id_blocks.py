"""Make devices choose different integer keys.

Ids are divided into blocks, which belong to 256 slots in turn, and each member has a slot. SQLite continues above the
largest id it has seen, so a device that receives another's rows must move on to its own next block.
"""

from __future__ import annotations

import sqlite3
from typing import Final

import msgspec

from meshnode.features.app_files.app_file import read_row, rows_if_present
from meshnode.features.app_files.tables import AppTable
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
    ((largest,),) = db.execute(f"SELECT max({quote(table.key[0].name)}) FROM {table.quoted}").fetchall()  # noqa: S608
    # With AUTOINCREMENT, SQLite also remembers the largest id that the table has ever had.
    sequence = rows_if_present(db, "SELECT seq FROM sqlite_sequence WHERE name = ?", (table.name,))
    return max(each for each in (0, largest, *(row[0] for row in sequence)) if type(each) is int)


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
    """Return the table's sequence if it is above every id and just below a block, as `raise_sequence` leaves it."""
    largest = largest_id(db, table)
    return largest if largest and (largest + 1) % blocks.size == 0 and not read_row(db, table, [largest]) else None


def reset_sequence(db: sqlite3.Connection, table: AppTable) -> None:
    db.execute("DELETE FROM sqlite_sequence WHERE name = ?", (table.name,))


def raise_sequence(db: sqlite3.Connection, table: AppTable, blocks: IdBlocks, largest_known: int) -> None:
    """Make the table's next id one of this device's, and higher than any that the store knows."""
    current = largest_id(db, table)
    largest = max(current, largest_known)
    sequence = largest if blocks.owns(largest + 1) else blocks.next_block(largest) - 1
    if sequence != current and can_number(largest):  # near the largest integer, there is no next block
        reset_sequence(db, table)
        db.execute("INSERT INTO sqlite_sequence VALUES (?, ?)", (table.name, sequence))
