"""The state of one database on one device, from what this device knows about it. No I/O.

This is the only place that decides whether something is up to date. A *database* is an adopted file, one that only
other devices have added, or the node's store, which stands for its own tables and for all that it relays.

`conditions` yields everything that keeps a copy from being plainly up to date, so that none hides another. A copy
without any is up to date. No field of the evidence has a default, and each has a value for "not known" that yields a
condition: silence is never success.

Suppose that `desk` has saved a row, and this is its evidence about `lap`:

| What has happened                  | Contact | Delivered | Report  | Conditions   |
|------------------------------------|---------|-----------|---------|--------------|
| The row is on its way              | DIRECT  | No        | current | EXCHANGING   |
| `lap` is switched off first        | NONE    | No        | current | AWAY         |
| It returns, and confirms the row   | DIRECT  | Yes       | current |              |
| Its application locks the file     | DIRECT  | Yes       | open    | LOCKED_THERE |
| The lock ends, and it is off again | NONE    | Yes       | current | ABSENT       |

`evidence.py` collects the evidence, and `verdicts.py` says what each condition means for each indicator.
"""

from collections.abc import Iterator
from enum import Enum, StrEnum, auto
from typing import Final

from msgspec import Struct

from meshnode.api import states
from meshnode.model.schema_records import DatabaseState, LeftBehind


class Condition(StrEnum):
    # Of this device's copy
    FAILED = auto()
    PAUSED = auto()
    LACKS_TABLE = auto()
    FILE_CONFLICT = auto()
    IN_USE = auto()
    AWAITS_DATA = auto()
    WORKING = auto()
    NOT_FOLLOWED = auto()
    OUTDATED = auto()
    VERSIONS_DIFFER = auto()
    AWAITS_UPGRADE = auto()
    AWAITS_TABLE = auto()
    READER_WAITS = auto()
    ROWS_LEFT = auto()
    TABLES_LEFT = auto()

    # Of the exchange with another device
    NEEDS_UPGRADE = auto()
    STALLED = auto()
    ROWS_DIFFER = auto()
    TABLES_DIFFER = auto()
    EXCHANGING = auto()
    ARRIVING = auto()
    FOLDER_UNREAD = auto()
    IN_FOLDER = auto()
    AWAY = auto()
    UNCONFIRMED = auto()
    ABSENT = auto()

    # Of another device's copy
    PAUSED_THERE = auto()
    CONFLICT_THERE = auto()
    OTHER_MODE = auto()
    UNSENT_THERE = auto()
    SIGNING_THERE = auto()
    MUST_CLOSE_THERE = auto()
    LOCKED_THERE = auto()
    BEHIND_THERE = auto()
    ROWS_LEFT_THERE = auto()
    UNKNOWN_THERE = auto()
    TABLES_LEFT_THERE = auto()
    OPEN_THERE = auto()
    WAS_BEHIND = auto()
    RELEASED_THERE = auto()
    NOT_ADDED_THERE = auto()


class Contact(Enum):
    DIRECT = auto()
    RELAYED = auto()  # a connected member is connected to it now
    NONE = auto()
    UNKNOWN = auto()  # the node runs in an application without a control socket


class Folder(Enum):
    """What the sync folder holds from or for a device that is not connected."""

    NOTHING = auto()
    UNREAD = auto()  # it has not been read yet, or cannot be
    INCOMING = auto()
    OUTGOING = auto()  # all that the device lacks


class OwnCopy(Struct, frozen=True, kw_only=True):
    """The evidence about a database on this device."""

    own_state: str  # how the file stood to the store when its last round ended
    is_running: bool
    has_failed: bool  # its task has raised an exception, and has not worked since
    has_unread_writes: bool  # or the file has not been checked for them
    has_unsigned_rows: bool
    has_unwritten_rows: bool
    is_reader: bool
    is_outdated: bool  # another device is known to have a newer version of the application
    differs_in_version: bool  # in a way that an upgrade here can end
    awaits_upgrade: bool  # on another device
    lacks_tables: bool  # that have rows in another device's copy
    left_behind: LeftBehind


class Exchange(Struct, frozen=True, kw_only=True):
    """The evidence about the changes between this device and another. They are not counted by database."""

    contact: Contact
    is_delivered: bool  # each side has confirmed all that the other is known to have
    is_refused: bool  # its meshnode is too old
    is_stalled: bool
    tables_differ: bool  # so that delivered changes cannot be applied
    rows_differ: bool  # in the last comparison, and resending did not help
    folder: Folder


class OtherCopy(Struct, frozen=True, kw_only=True):
    """The evidence about a database on another device."""

    exchange: Exchange
    report: DatabaseState  # that device's own, corrected by what has been published since
    is_whole: bool
    is_open: bool
    left_behind: LeftBehind


_OWN_STATES: Final = {
    states.PAUSED: Condition.PAUSED,
    states.INCOMPLETE: Condition.LACKS_TABLE,
    states.CONFLICT: Condition.FILE_CONFLICT,
    states.IN_USE: Condition.IN_USE,
}
_REPORTS: Final = {
    DatabaseState.PAUSED: Condition.PAUSED_THERE,
    DatabaseState.CONFLICT: Condition.CONFLICT_THERE,
    DatabaseState.OTHER_MODE: Condition.OTHER_MODE,
}


def conditions(evidence: OwnCopy | OtherCopy) -> Iterator[Condition]:
    """Yield all that keeps a copy of a database from being plainly up to date."""
    if isinstance(evidence, OwnCopy):
        yield from _of_own_copy(evidence)
    elif evidence.report is DatabaseState.NOT_ADDED:
        yield Condition.NOT_ADDED_THERE
    elif evidence.report is DatabaseState.RELEASED:
        yield Condition.RELEASED_THERE
    else:
        yield from _of_exchange(evidence.exchange)
        yield from _of_other_copy(evidence)


def _of_own_copy(copy: OwnCopy) -> Iterator[Condition]:
    # Rows that wait for an upgrade, or that a reader may not send, are no work that the node could finish.
    is_held_by_versions = copy.differs_in_version or copy.awaits_upgrade
    has_rows_to_handle = copy.has_unwritten_rows or (copy.has_unsigned_rows and not copy.is_reader)
    if copy.has_failed:
        yield Condition.FAILED
    if copy.own_state != states.UP_TO_DATE:
        yield _OWN_STATES.get(copy.own_state, Condition.AWAITS_DATA)
    elif copy.has_unread_writes or (has_rows_to_handle and not is_held_by_versions):
        yield Condition.WORKING
    if not copy.is_running:
        yield Condition.NOT_FOLLOWED
    if copy.differs_in_version:
        yield Condition.OUTDATED if copy.is_outdated else Condition.VERSIONS_DIFFER
    if copy.awaits_upgrade:
        yield Condition.AWAITS_UPGRADE
    if copy.lacks_tables and not is_held_by_versions:
        yield Condition.AWAITS_TABLE
    if copy.left_behind is LeftBehind.ROWS:
        yield Condition.ROWS_LEFT
    elif copy.is_reader and copy.has_unsigned_rows:
        yield Condition.READER_WAITS
    if copy.left_behind is LeftBehind.TABLES:
        yield Condition.TABLES_LEFT


def _of_exchange(exchange: Exchange) -> Iterator[Condition]:
    if exchange.is_refused:  # it is not merely away, and its return would not help
        yield Condition.NEEDS_UPGRADE
        return
    if exchange.is_stalled:
        yield Condition.STALLED
    if exchange.rows_differ:
        yield Condition.ROWS_DIFFER
    if exchange.tables_differ:
        yield Condition.TABLES_DIFFER
    if exchange.folder is Folder.INCOMING:
        yield Condition.ARRIVING
    if exchange.folder is Folder.UNREAD:
        yield Condition.FOLDER_UNREAD
    if exchange.is_delivered:
        if exchange.contact is not Contact.DIRECT:  # a confirmation does not expire, but says nothing of later changes
            yield Condition.ABSENT
    elif exchange.contact in (Contact.DIRECT, Contact.RELAYED):
        yield Condition.EXCHANGING
    elif exchange.folder is Folder.OUTGOING:
        yield Condition.IN_FOLDER
    else:
        yield Condition.AWAY if exchange.contact is Contact.NONE else Condition.UNCONFIRMED


def _of_other_copy(copy: OtherCopy) -> Iterator[Condition]:
    is_connected = copy.exchange.contact is Contact.DIRECT
    if copy.report is DatabaseState.OPEN:
        # A file that syncs by rows is reported as open only while that keeps its node from reading and writing it.
        yield Condition.LOCKED_THERE if is_connected and not copy.is_whole else Condition.OPEN_THERE
    elif copy.report is DatabaseState.BEHIND and not is_connected:
        yield Condition.WAS_BEHIND  # a device that has received the changes puts them into its file by itself
    elif copy.report is DatabaseState.BEHIND:
        yield Condition.MUST_CLOSE_THERE if copy.is_open else Condition.BEHIND_THERE
    elif copy.report is DatabaseState.UNSENT:
        yield Condition.UNSENT_THERE if copy.is_whole else Condition.SIGNING_THERE
    elif copy.report is not DatabaseState.CURRENT:
        yield _REPORTS.get(copy.report, Condition.UNKNOWN_THERE)
    if copy.left_behind is LeftBehind.ROWS:
        yield Condition.ROWS_LEFT_THERE
    if copy.left_behind is LeftBehind.TABLES:
        yield Condition.TABLES_LEFT_THERE
