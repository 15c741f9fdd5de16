"""The list of adopted files, with the options and the position of each."""

import re
from enum import IntEnum, StrEnum
from functools import cached_property, lru_cache
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from meshnode.errors import REPAIR_ADVICE, CorruptStateError
from meshnode.limits import ID_BLOCK
from meshnode.model.collations import Collation
from meshnode.model.declarations import Declarations
from meshnode.model.fingerprint import Match
from meshnode.model.policy import TableClass
from meshnode.model.problems import WRONG_ORDER, Problem
from meshnode.model.profiles import ChosenProfile, Profile, TableProfile, overlay
from meshnode.model.schema_records import FileId, FileVersion
from meshnode.model.unsynced import Cause
from meshnode.store.sqlite.database import Queryable, Tx

_TRIGGER: Final = re.compile("meshnode_capture_[0-9]+_(insert|update|move|delete)")
OLD_JOURNAL: Final = "adopted_journal"
"""The key in `meshnode_meta` for the journal mode of a file that was adopted up to format 7."""

CAPTURED_BEFORE: Final = "captured_before"
"""The key in `meshnode_meta` for the latest time of such a file's unsigned writes, if it came from a backup."""


class Existing(StrEnum):
    """How the rows that a file already has relate to the mesh's."""

    ASK = "ask"
    COPY = "copy"  # an older copy: one id means one row
    MERGE = "merge"  # an unrelated database: one id may mean two rows
    NEW = "replace"  # a new database, whose rows give way to the mesh's
    EDITED = "released"  # a copy that was written without capture triggers
    UNIDENTIFIED = "replaced"  # a file at a known path, with nothing to show that it is the one that synced
    CURRENT = "current"  # the file that the store was just moved out of


class Question(StrEnum):
    """What the user must decide before a file can sync."""

    NONE = ""
    NAME = "name"  # whether a similar database in the mesh is the same application's
    EXISTING = "existing"  # what the file's rows are to the mesh's
    ROOT = "root"  # what to do about a merge that would give the mesh a second root row
    REFERENCES = "references"  # which tables some columns refer to
    MISSING = "missing"  # what becomes of the rows that a rebuild left out
    TABLE = "table"  # whether two run-time tables with one name are the same
    FOLDER = "folder"  # where this device has the files under one of the profile's roots


class Wait(StrEnum):
    """What a file waits for, if its problem is one that ends without the user."""

    NONE = ""
    PEER = "peer"
    MEMBERS = "members"
    CHANGESET = "changeset"
    CONTENT = "content"
    LOCK = "lock"  # the application's
    CLOSE = "close"  # the application must close the file
    MIGRATION = "migration"  # the application must complete its migration


class Queue(IntEnum):
    """When an unsigned row is signed."""

    FOUND = 0  # existing rows, a page at a time
    WRITTEN = 1  # captured writes, all in one changeset
    DEFERRED = 2  # once this device may write, and the store has the row's large values, or the whole of its key change
    WAITING = 3  # once the file has the version at which the store's row was written


class Missing(StrEnum):
    """What to do if a table rebuild left most rows out."""

    ASK = "ask"
    DELETE = "delete"
    RESTORE = "restore"


class LocalName(NamedTuple):
    """A table or column that the user, the program or the profile has stated to be local."""

    table: str
    column: str = ""

    @property
    def text(self) -> str:
        return f"{self.table}.{self.column}" if self.column else self.table


class TableLayout(msgspec.Struct, frozen=True, omit_defaults=True):
    """A table as it was last seen. Each local part has an *origin*: its own name, or one that it may have had."""

    columns: tuple[str, ...] = ()
    # Its row in `sqlite_master`, its root page, and whether it has capture triggers. A rename keeps all three.
    place: tuple[int, int, bool] | None = None
    origin: LocalName | None = None  # if the whole table is local
    column_origins: dict[str, LocalName] = {}


class FileOptions(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """What the user chose at adoption, and what `release` must restore."""

    schema: str = "main"
    joins_at: Match | None = None  # the least match with which it joins a database; None if the user has named it
    tables: list[str] = []  # by their names in the file
    whole: bool = False  # tables that the application adds sync too
    chosen: ChosenProfile = ChosenProfile()
    flags: Profile = Profile()  # what was stated on this device alone; it overrides the chosen profile
    roots: dict[str, str] = {}  # this device's folder for each root in the profile's `paths`
    accepted: tuple[str, ...] = ()  # the patterns in the profile's `create` that this device's user has accepted
    renamed: dict[str, str] = {}  # the replicated names of the tables that the application has renamed
    stated_renames: dict[str, str] = {}  # by the user, from `table` or `table.column` to its new name or to ""
    own: bool = False  # the application opens the file with `node.database`
    declared: Declarations | None = None  # what it passed there
    layout: dict[str, TableLayout] = {}  # all the file's tables, if it has anything local
    sections: dict[str, TableProfile] = {}  # what those two mean for the present tables; it overrides `flags`
    was_empty: bool = False  # the file gets the tables of other members' files
    check_versions: bool = True
    table_class: TableClass | None = None  # the class of the tables that the application adds
    created: list[str] = []  # the tables that `table add` created in the file
    journal_mode: str = "wal"  # as it was before adoption; empty if the node leaves it to the application
    primary: bool = False  # the file shows the tables of `table add`, and serves `query` and `open_database`
    nullable_keys: bool = False  # a UNIQUE index without NOT NULL can be a key; off in files of earlier releases
    ledgers: list[str] | None = None  # of migration tools; None in files of earlier releases, where names decide

    @cached_property
    def profile(self) -> Profile:
        chosen = self.chosen.profile.with_renamed_tables(self._unknown_to_profile)
        return overlay(overlay(chosen, self.flags), Profile(tables=self.sections))

    @property
    def id_block(self) -> int:
        """How many integer keys this device reserves at a time: as declared, or in the profile, or the default."""
        return (self.declared and self.declared.id_block) or self.profile.id_block or ID_BLOCK

    @property
    def _unknown_to_profile(self) -> dict[str, str]:
        """The table renames, from old name to new, for which the chosen profile has no section under the new name."""
        return {old: new for new, old in self.renamed.items() if new not in self.chosen.profile.tables}


@lru_cache(maxsize=32)  # every round reads them
def decode_options(data: bytes) -> FileOptions:
    """Read stored options. Raises msgspec.DecodeError or TypeError."""
    return msgspec.msgpack.decode(data, type=FileOptions)


class Position(msgspec.Struct, frozen=True, array_like=True):
    """Identifies the last checkout. The file has a copy, which a restore or a power failure can set back."""

    file_id: bytes = b""
    count: int = 0
    random: bytes = b""


class RuntimeTable(msgspec.Struct, frozen=True, omit_defaults=True):
    """A table name that the profile's `create` covers. The first two fields are those of `Creation`."""

    origins: tuple[bytes, ...] = ()
    dropped: tuple[bytes, ...] = ()
    objects: list[str] = []  # every schema object that the table has had; empty while the file lacks it
    since: int = 0  # the count of the file's position when the table was first seen
    passed: tuple[bytes, ...] = ()  # the dropped origins of other tables with this name, whose deletes have arrived


class CaptureGap(msgspec.Struct, frozen=True):
    """A time in which some tables had neither triggers nor a base, so that deletes left no trace."""

    tables: list[str]
    synced_ms: int  # the last checkout before it
    noticed_ms: int


class Accident(msgspec.Struct, frozen=True):
    """One time that a file or its store was restored or replaced. The conflicts recorded in this period are its own."""

    copy: str  # the name of the file's copy in the home's `before-adopt`
    since_ms: int
    until_ms: int = 0  # 0 until the file is up to date


class Finding(NamedTuple):
    """The stored form of a `TableWarning`."""

    code: str
    table: str
    column: str = ""
    detail: str = ""


class Unsynced(msgspec.Struct, frozen=True, omit_defaults=True):
    """One cause that keeps rows of a table, or values of a column, on this device."""

    table_no: int
    table: str  # its name in the file
    cause: Cause
    column: str = ""
    detail: str = ""  # as in `TableWarning`
    row: str = ""  # the key of one such row, as text; empty if it is forgotten
    examples: tuple[tuple[Any, ...], ...] = ()  # keys; only the first is certain to have the cause still
    has_more: bool = False  # other rows may have it too


class FileState(msgspec.Struct, kw_only=True):
    """How far capture and checkout have come."""

    position: Position = Position()
    inode: int = 0  # it changes if another file is moved to the path
    home: str = ""  # where the node's home was, so that a file which moves with it is found
    is_empty: bool = False  # it has yet to get its first table, and with that the node's
    empty_record: str = ""  # what its table `meshnode_migration` would have meanwhile
    planned: Position | None = None  # a checkout that the store has recorded and the file may not have committed
    note: tuple[int, float] | None = None  # number and time of the last captured note
    note_before_match: tuple[int, float] | None = None  # `note` from before the file was matched again
    existing: Existing = Existing.ASK
    existing_if_used: Existing | None = None  # set while `existing` is NEW only because of `new_if_empty`
    profile_rules: dict[int, dict[str, str]] = {}  # the merge rules that the profile has declared, by table
    awaits_peer: bool = False  # existing rows are not signed until the store has caught up with a peer
    was_ahead: bool = False  # the file has synced rows that this store may lack, so one peer may not be enough
    is_ahead_of_all: bool = False  # the user has said that the absent members lack those rows too
    former_mesh: bytes = b""  # where it synced before a reinstall; its notes are kept until the device rejoins
    modified_ms: int = 0  # when the existing rows were last written, at the latest
    pristine: bool = False  # the file had never been adopted when its rows were found
    gap: CaptureGap | None = None  # the one before the rows were last matched
    accidents: list[Accident] = []  # those that have open conflicts
    recount: list[int] = []  # tables from which REPLACE may have removed rows unnoticed
    erase: bool = False  # the file may have traces of a forgotten row
    remnants: dict[int, list[str]] = {}  # by table with forgotten rows: the file's other tables that may hold them
    version: FileVersion | None = None  # as of the last capture
    declares_migrations: bool = False  # the application runs its migrations inside `Database.migration`
    accepts: int | None = None  # the oldest version whose changes it reads as they are; by default its own
    awaits_upgrade: list[bytes] = []  # the devices whose changes wait until they have been migrated
    conversions: bytes = b""  # `Conversions.digest` when the shown rows were last judged
    waiting: list[int] = []  # tables with rows that wait until the file is migrated
    schema_generation: int = 0  # of the members' schema records, when those rows were last tried
    schema_digest: bytes = b""  # `MeshSchema.digest` at that time
    seen_conflict: int = 0  # the last change to the engine's conflicts that was searched for migrated values
    lacked_history: list[int] = []  # the tables in which that search found conflicts while events were missing
    missing: Missing = Missing.ASK
    released: bool = False  # `release` has ended its adoption
    released_ms: int = 0
    released_mark: int = 0  # the schema cookie that `release` gave the file, by which it is recognized
    released_schema: int = 0  # a checksum of its schema at that time
    problem: str = ""  # why the file is paused, for the user
    cause: Problem | None = None  # the same as a value
    wait: Wait = Wait.NONE  # what ends it
    question: Question = Question.NONE
    suspects: list[tuple[str, str, str]] = []  # for that question: `table.column`, its likely parent, and the evidence
    table_names: list[str] | None = None  # all the file's tables, as of the last capture
    lost_tables: list[str] = []  # those that an earlier file at this path had, and this one has not had since
    local: dict[str, str] = {}  # tables that do not sync, with reasons
    unsyncable: list[str] = []  # those of them that have rows, although nobody chose to leave them out
    findings: list[Finding] = []  # about its schema
    unsynced: list[Unsynced] = []
    has_listed_unsynced: bool = False  # every row has been examined for that list, which earlier releases lacked
    runtime_tables: dict[str, RuntimeTable] = {}
    partners: list[FileId] = []  # the files that it has joined, whatever becomes of their schemas
    same_tables: list[str] = []  # the user's answer to `Question.TABLE`

    @property
    def is_being_captured(self) -> bool:
        """Whether the file has been read since it was adopted or replaced, and is neither paused nor released."""
        return self.table_names is not None and not (self.problem or self.released)

    @property
    def captured_to(self) -> int:
        return self.note[0] if self.note else 0


class AdoptedFile(NamedTuple):
    """One adopted file. `path` is relative to the home unless it is absolute."""

    no: int
    path: str
    options: FileOptions
    state: FileState

    @property
    def stand_ins(self) -> dict[str, Collation]:
        """The profile's substitutes for the application's own collations, or none if one sorts the file wrongly."""
        return {} if self.state.cause and self.state.cause.code == WRONG_ORDER else self.options.profile.collations


def read_all(tx: Queryable, *, released: bool = False) -> list[AdoptedFile]:
    """Return the adopted files in order of adoption, and the released ones too if asked."""
    try:
        files = [
            AdoptedFile(
                no,
                path,
                decode_options(options),
                # A rebuilt store has no state.
                msgspec.msgpack.decode(state, type=FileState) if state else _after_rebuild(),
            )
            for no, path, options, state in tx.execute("SELECT * FROM meshnode_files ORDER BY no").fetchall()
        ]
    except (msgspec.DecodeError, TypeError) as error:
        raise CorruptStateError(f"the list of adopted files cannot be read: {error}; {REPAIR_ADVICE}") from error
    return [file for file in files if released or not file.state.released]


def find(tx: Queryable, home: Path, path: Path, *, released: bool = False) -> AdoptedFile | None:
    return next(
        (each for each in read_all(tx, released=released) if (home / each.path).resolve() == path.resolve()), None
    )


def is_capture_trigger(name: object) -> bool:
    """Return whether a trigger is the node's. An application's trigger may share the prefix."""
    return isinstance(name, str) and _TRIGGER.fullmatch(name) is not None


def has_old_adoption(tx: Queryable) -> bool:
    """Return whether the store is inside an adopted file, as it was up to format 7."""
    exists = tx.execute("SELECT 1 FROM sqlite_master WHERE name = 'meshnode_adopted'").fetchone()
    return exists is not None and tx.execute("SELECT 1 FROM meshnode_adopted").fetchone() is not None


def has_old_unsigned(tx: Queryable, table_no: int) -> bool:
    """Return whether a store inside an adopted file (up to format 7) has yet to sign or scan rows of a table."""
    sql = (
        "SELECT 1 FROM meshnode_captured WHERE table_no = ?"
        " UNION ALL SELECT 1 FROM meshnode_adopted WHERE table_no = ? AND looked NOT NULL LIMIT 1"
    )
    # `looked` is how far a table's scan has come, and is null once it has finished.
    return tx.execute(sql, (table_no, table_no)).fetchone() is not None


def primary(tx: Queryable) -> AdoptedFile | None:
    """Return the file that stands for the node's database, or None."""
    return next((file for file in read_all(tx) if file.options.primary), None)


def save(tx: Tx, path: str, options: FileOptions, state: FileState) -> AdoptedFile:
    tx.manifest_touched = True
    ((no,),) = tx.execute(
        "INSERT INTO meshnode_files (path, options, state) VALUES (?, ?, ?)"
        " ON CONFLICT DO UPDATE SET options = excluded.options, state = excluded.state RETURNING no",
        (path, msgspec.msgpack.encode(options), msgspec.msgpack.encode(state)),
    ).fetchall()
    return AdoptedFile(no, path, options, state)


def save_state(tx: Tx, file_no: int, state: FileState, *, before: FileState | None = None) -> None:
    """Store a file's state. Pass the one `before`, so that ordinary progress does not count as a change of status."""
    progress = {"position": state.position, "planned": state.planned, "note": state.note}
    tx.status_touched |= before is None or msgspec.structs.replace(before, **progress) != state
    tx.execute("UPDATE meshnode_files SET state = ? WHERE no = ?", (msgspec.msgpack.encode(state), file_no))


def set_path(tx: Tx, file_no: int, path: str) -> None:
    """Record that a file has moved. A released file that was at the new path is forgotten."""
    tx.manifest_touched = True
    tx.execute("UPDATE OR REPLACE meshnode_files SET path = ? WHERE no = ?", (path, file_no))


def request_reconciliation(tx: Tx, file_no: int, *, awaits_peer: bool = False) -> None:
    """Have a file's rows matched with the store's again, optionally only after catching up with a peer.

    The file and the store each record the last checkout. Changing the store's copy makes the file look restored.
    """
    (state,) = (file.state for file in read_all(tx) if file.no == file_no)
    state.position = msgspec.structs.replace(state.position, random=b"")
    state.planned = state.planned and msgspec.structs.replace(state.planned, random=b"")  # a checkout in progress
    state.awaits_peer |= awaits_peer
    state.was_ahead |= awaits_peer  # the file may have synced rows that the store lacks
    save_state(tx, file_no, state)


def request_erasure(tx: Tx, table_no: int) -> None:
    """Have a table's file vacuumed after its next checkout, so that no trace of a forgotten row remains."""
    for (file_no,) in tx.execute("SELECT file_no FROM meshnode_file_tables WHERE table_no = ?", (table_no,)).fetchall():
        (state,) = (file.state for file in read_all(tx) if file.no == file_no)
        save_state(tx, file_no, msgspec.structs.replace(state, erase=True, remnants={**state.remnants, table_no: []}))


def _after_rebuild() -> FileState:
    """Return the state of a file whose store was rebuilt. The file may have rows that the store has yet to refetch."""
    return FileState(existing=Existing.COPY, awaits_peer=True, was_ahead=True)
