"""The signed statements of feature `schema`: a member's table definitions, file versions and history cuts.

They describe their signer's tables only. A mesh's view of a table is derived from the statements of all members.
"""

from __future__ import annotations

import re
from enum import StrEnum
from typing import Any, Final, Generic, NamedTuple, TypeAlias, TypeVar

import msgspec

from meshnode.model.hlc import ZERO, Hlc

STEP_BYTES: Final = 6
MAX_STEPS: Final = 2048
ORIGIN_BYTES: Final = 8
MAX_ORIGINS: Final = 256
MAX_SQL_BYTES: Final = 64 * 1024  # for one run-time table
MAX_REVISION: Final = 2**63 - 1
CHECKSUM_MASK: Final = 2**48 - 1
PAUSES_TABLE: Final = (":meshnode", "pauses")  # the pseudo table whose history cut lists its signer's pauses
_TYPE: Final = re.compile(r"[A-Za-z][A-Za-z0-9_ ]{0,63}(?:\([0-9]{1,9}(?:, ?[0-9]{1,9})?\))?\Z")
_CONSTRAINTS: Final = frozenset(
    ("AS", "CHECK", "COLLATE", "CONSTRAINT", "DEFAULT", "GENERATED", "NOT", "NULL", "PRIMARY", "REFERENCES", "UNIQUE")
)


class MergeRule(StrEnum):
    TEXT = "text"
    SUM = "sum"
    SET = "set"
    JSON = "json"
    LATEST = "latest"


class ColumnDefinition(msgspec.Struct, frozen=True, omit_defaults=True):
    """One column. Only the tables of adopted files have the fields from `not_null` to `rewritten_by`."""

    name: str
    type: str = ""
    former_names: tuple[str, ...] = ()  # events may name the column by any of these
    not_null: bool = False
    default: Any = None  # a column value, never an expression
    filler: Any = None  # the value that a migration gave to the existing rows when it added the column
    rewritten_by: tuple[bytes, ...] = ()  # the ids of the versions whose migrations rewrote its values
    merge: str = ""  # a `MergeRule`; any other name, such as that of a later release, means none
    merge_revision: int = 0  # the declaration with the highest revision, and then name, holds
    swept_by: tuple[bytes, ...] = ()  # the versions that changed it by one factor, or in one statement for all rows
    filled_ms: int = 0  # a later event has the filler because a user chose it
    filled_all: bool = False  # every row had the filler
    renamed_from: str = ""  # the column whose values it took over. Unlike `former_names`, this redirects no event


class ForeignKey(msgspec.Struct, frozen=True):
    """A reference from an adopted table to another table of its file."""

    columns: tuple[str, ...]
    parent: str
    parent_columns: tuple[str, ...]
    on_delete: str


class PublishedProfile(msgspec.Struct, frozen=True, omit_defaults=True):
    """The application profile of a file. It is text here, so that one from a later release can still be relayed."""

    json: str
    by_user: bool = False  # otherwise a node recognized the application
    at_ms: int = 0  # when it was chosen


class SchemaObject(msgspec.Struct, frozen=True, array_like=True):
    """A table, index, trigger or view, and the statement that creates it."""

    name: str
    sql: str

    @property
    def size(self) -> int:
        return len(self.name.encode()) + len(self.sql.encode())


class Creation(msgspec.Struct, frozen=True, omit_defaults=True):
    """How a table came about that the application made at run time (profile §21.6)."""

    origins: tuple[bytes, ...] = ()  # ids of the table's creation; tables that share one are the same table
    dropped: tuple[bytes, ...] = ()  # the origins of the signer's earlier tables with this name
    objects: tuple[SchemaObject, ...] = ()  # the table comes first


class FileTable(msgspec.Struct, frozen=True, omit_defaults=True):
    """How an adopted file has a table."""

    file: int  # the signer's number for the file, as in `VersionChange`
    name: str  # differs from the replicated name once the application has renamed the table
    rowid_key: bool = False
    uniques: tuple[tuple[str, ...], ...] = ()
    references: tuple[ForeignKey, ...] = ()
    # Each column that the user was asked about, with the table that it refers to or "".
    answers: tuple[tuple[str, str], ...] = ()
    marks_key_changes: bool = False  # a delete without the mark of profile §4.7 is not a key change
    choices: tuple[bytes, ...] = ()  # the UNIQUE clashes that a user has decided, oldest first
    profile: PublishedProfile | None = None  # in one of the file's tables
    creation: Creation | None = None  # if the profile's `create` covers the table
    harmless: tuple[bytes, ...] = ()  # the conflicts with a migration's result that lose no edit, oldest first
    key_collations: tuple[tuple[str, str], ...] = ()  # by column, except BINARY; a reference may use any equal text


class TableDefinition(msgspec.Struct, frozen=True, omit_defaults=True):
    """A table as its signer has it. It replaces the signer's earlier definitions of the table.

    The names are those in events, so a token-keyed table has its token and reference cells too (profile §5.10).
    """

    schema: str
    table: str
    key: tuple[ColumnDefinition, ...]
    columns: tuple[ColumnDefinition, ...]
    file: FileTable | None = None
    removed: bool = False  # the signer no longer has the table
    by_sql: bool = False  # the signer's application created the table with its own SQL
    raw: bool = False  # the table's class at the signer; `publish` fills it in
    issued: Hlc = ZERO


class FileVersion(msgspec.Struct, frozen=True):
    """The migrations that have run on a file."""

    number: int = 0  # PRAGMA user_version
    steps: tuple[bytes, ...] = ()  # sorted hashes of the migration names in the file's ledgers
    label: str = ""  # for people; it plays no part in comparisons


class VersionChange(msgspec.Struct, frozen=True, omit_defaults=True):
    """Says that the events which a file's tables get from now on are written at this version."""

    file: int
    version: FileVersion | None  # None if the user has turned version checks off
    after: Hlc  # the signer's clock before the first such event
    migrated: bool  # the file was migrated from its previous version, rather than adopted or replaced
    until_ms: int = 0  # the events up to this time were captured together with the migration
    exact: bool = False  # the node saw the migration run, and found no sign of other writes in those events
    issued: Hlc = ZERO
    created: tuple[str, ...] = ()  # the tables that the file got together with the events up to `until_ms`
    dropped: tuple[str, ...] = ()  # the tables of earlier `created` lists that it no longer has
    waits_for: tuple[bytes, ...] = ()  # in an announcement, the members that cannot read ancestry (profile §27.2)
    ends: tuple[bytes, Hlc] | None = None  # the signer and `issued` of an announcement whose signer was downgraded


class AuthorSum(msgspec.Struct, frozen=True, array_like=True):
    """A summary of one author's events in a table, up to the clock `newest`."""

    site: bytes
    newest: Hlc
    events: int
    checksum: int | None  # None if the signer lost events that it could not count


class Pause(NamedTuple):
    """Two clocks between which a site's store has never had an event of its own (profile §27.8)."""

    after: Hlc
    before: Hlc

    @property
    def length_ms(self) -> int:
        return self.before.physical - self.after.physical


class HistoryCut(msgspec.Struct, frozen=True):
    """Says that the signer may send a table without some of these events. It replaces its earlier cuts of the table."""

    schema: str
    table: str
    authors: tuple[AuthorSum, ...] = ()  # every event that the signer has held, whether it keeps it or not
    until_ms: int = 0  # superseded events up to this time may be left out
    erased_ms: int = 0  # up to this time, so may events that rows depend on
    raw: bool = False  # the table's class at the signer is `raw`
    issued: Hlc = ZERO
    pauses: tuple[Pause, ...] | msgspec.UnsetType = msgspec.UNSET  # only in the cut of PAUSES_TABLE


SchemaBody: TypeAlias = TableDefinition | VersionChange | HistoryCut

B = TypeVar("B", bound=SchemaBody)


class Published(NamedTuple, Generic[B]):
    """A verified statement and its signer."""

    site: bytes
    body: B


def is_type_name(declared: str) -> bool:
    """Return whether text is empty or a plain SQLite type, and so is safe in a CREATE TABLE statement."""
    return not declared or (_TYPE.match(declared) is not None and _CONSTRAINTS.isdisjoint(declared.upper().split()))
