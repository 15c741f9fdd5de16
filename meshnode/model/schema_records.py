"""Schema records, the signed statements about a member's table definitions, file versions and history cuts.

They describe their signer's tables only. A mesh's view of a table is derived from the statements of all members.
"""

import re
from collections.abc import Iterable
from enum import StrEnum
from itertools import pairwise
from typing import Any, Final, NamedTuple

import msgspec

from meshnode import limits
from meshnode.codec import cbor, cose
from meshnode.codec.digest import DIGEST_BYTES, blake3_256
from meshnode.errors import CodecError, MalformedError
from meshnode.model.event import is_reserved
from meshnode.model.hlc import U64_MAX, ZERO, Hlc, Rank
from meshnode.model.site import SITE_BYTES, SiteKey

STEP_BYTES: Final = 6
MAX_STEPS: Final = 2048
MAX_SETTINGS: Final = 16
MAX_INPUTS: Final = 1024
ORIGIN_BYTES: Final = 8
MAX_ORIGINS: Final = 256
MAX_PARTNERS: Final = 64
MAX_SQL_BYTES: Final = 64 * 1024  # for one run-time table
MAX_REVISION: Final = 2**63 - 1
CHECKSUM_MASK: Final = 2**48 - 1
PSEUDO_SCHEMA: Final = ":meshnode"  # the history cuts of its tables describe their signer
PAUSES_TABLE: Final = (PSEUDO_SCHEMA, "pauses")
STATES_TABLE: Final = (PSEUDO_SCHEMA, "states")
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
    filled_ms: int = 0  # a later event has the filler because a user chose it
    filled_all: bool = False  # every row had the filler
    renamed_from: str = ""  # the column whose values it took over. Unlike `former_names`, this redirects no event
    computed_by: bytes = b""  # the id of the version that added it, if that may have computed its values
    by_trigger: bool = False  # a trigger of the signer's file writes it

    @property
    def older_rows_get_filler(self) -> bool:
        """Whether a row that missed the column's migration is still shown with the value that all others got."""
        is_shown = self.not_null if self.default is None else self.filler == self.default
        return self.filled_all and is_shown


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
    """How a table came about that the application made at run time (protocol §21.6)."""

    origins: tuple[bytes, ...] = ()  # ids of the table's creation; tables that share one are the same table
    dropped: tuple[bytes, ...] = ()  # the origins of the signer's earlier tables with this name
    objects: tuple[SchemaObject, ...] = ()  # the table comes first


class Unconverted(msgspec.Struct, frozen=True, array_like=True):
    """The writes to a column that the migration to `version` has missed."""

    version: bytes
    column: str
    events: tuple[bytes, ...]

    @staticmethod
    def short_id(rank: Rank) -> bytes:
        """Return the last 8 bytes of an event's id."""
        return rank[-8:]


class Firing(msgspec.Struct, frozen=True, omit_defaults=True):
    """The writes to a table that fire triggers which write synced rows, other than to stamp the row itself."""

    tables: tuple[str, ...]  # that those triggers write, as the file names them
    on_insert: bool = False
    on_delete: bool = False
    on_update: tuple[str, ...] = ()  # by column

    def is_fired_by_update(self, columns: Iterable[str]) -> bool:
        return any(name in self.on_update for name in columns)


class Outline(msgspec.Struct, frozen=True, array_like=True):
    """The schema of a file that records no version, and when it last changed."""

    digest: bytes  # of the names of its tables, columns, indexes, triggers and views
    from_ms: int = 0  # the signer's events from this time
    until_ms: int = 0  # up to this one were captured with the change; both are 0 if there has been none


class FileId(NamedTuple):
    """A member's adopted file."""

    site: bytes
    file: int  # as in `FileTable`


class Application(msgspec.Struct, frozen=True, omit_defaults=True):
    """What shows which files belong together, apart from their tables."""

    id: int = 0  # PRAGMA application_id
    partners: tuple[FileId, ...] = ()  # the files that it has joined, by their schemas or by the user's choice


class FileTable(msgspec.Struct, frozen=True, omit_defaults=True):
    """How an adopted file has a table."""

    file: int  # the signer's number for the file, as in `VersionChange`
    name: str  # differs from the replicated name once the application has renamed the table
    rowid_key: bool = False
    uniques: tuple[tuple[str, ...], ...] = ()
    references: tuple[ForeignKey, ...] = ()
    # Each column that the user was asked about, with the table that it refers to or "".
    answers: tuple[tuple[str, str], ...] = ()
    marks_key_changes: bool = False  # a delete without the mark of protocol §4.7 is not a key change
    choices: tuple[bytes, ...] = ()  # the UNIQUE clashes that a user has decided, oldest first
    unconverted: tuple[Unconverted, ...] = ()
    profile: PublishedProfile | None = None  # in one of the file's tables
    creation: Creation | None = None  # if the profile's `create` covers the table
    key_collations: tuple[tuple[str, str], ...] = ()  # by column, except BINARY; a reference may use any equal text
    starters: bytes = b""  # the rows that the signer's migrations have inserted (protocol §21.8)
    firing: Firing | None = None
    outline: Outline | None = None  # in one of the file's tables
    application: Application | None = None  # likewise


class TableDefinition(msgspec.Struct, frozen=True, omit_defaults=True):
    """A table as its signer has it. It replaces the signer's earlier definitions of the table.

    The names are those in events, so a token-keyed table has its token and reference cells too (protocol §5.10).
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

    @property
    def column_names(self) -> set[str]:
        """The names of the columns outside the key."""
        return {each.name for each in self.columns}


class VersionSetting(NamedTuple):
    """A schema version that the application keeps in an ordinary table."""

    table: str
    name: str  # of the row or column; empty for the length of a ledger
    numbers: tuple[int, ...]  # 1.10 is (1, 10)


class FileVersion(msgspec.Struct, frozen=True):
    """The migrations that have run on a file."""

    number: int = 0  # PRAGMA user_version
    steps: tuple[bytes, ...] = ()  # sorted hashes of the migration names in the file's ledgers
    label: str = ""  # for people; it plays no part in comparisons
    declared: int | msgspec.UnsetType = msgspec.UNSET  # the application's own number for the version
    settings: tuple[VersionSetting, ...] | msgspec.UnsetType = msgspec.UNSET


class VersionChange(msgspec.Struct, frozen=True, omit_defaults=True):
    """Says that the events which a file's tables get from now on are written at this version."""

    file: int
    version: FileVersion | None  # None if the user has turned version checks off
    after: Hlc  # the signer's clock before the first such event
    migrated: bool  # the file was migrated from its previous version, rather than adopted or replaced
    until_ms: int = 0  # the events up to this time were captured together with the migration
    issued: Hlc = ZERO
    created: tuple[str, ...] = ()  # the tables that the file got together with the events up to `until_ms`
    dropped: tuple[str, ...] = ()  # the tables of earlier `created` lists that it no longer has
    waits_for: tuple[bytes, ...] = ()  # in an announcement, the members that cannot read ancestry (protocol §27.2)
    ends: tuple[bytes, Hlc] | None = None  # the signer and `issued` of an announcement whose signer was downgraded
    declared: bool = False  # the application has marked the migration, so no other write is among its events
    moves: bool = False  # that migration may have moved users' values from one row to another
    input: tuple[tuple[bytes, Hlc], ...] | None = None  # by author, how far the file had all events; None if unknown


class AuthorSum(msgspec.Struct, frozen=True, array_like=True):
    """A summary of one author's events in a table, up to the clock `newest`."""

    site: bytes
    newest: Hlc
    events: int
    checksum: int | None  # None if the signer lost events that it could not count


class Pause(NamedTuple):
    """Two clocks between which a site's store has never had an event of its own (protocol §27.8)."""

    after: Hlc
    before: Hlc

    @property
    def length_ms(self) -> int:
        return self.before.physical - self.after.physical


class DatabaseState(StrEnum):
    """The state of a database on one device (protocol §21.9)."""

    CURRENT = "current"
    BEHIND = "behind"
    OPEN = "open"
    UNSENT = "unsent changes"
    PAUSED = "paused"
    RELEASED = "released"
    # A device never publishes the rest. The others infer them.
    NOT_ADDED = "not added"
    OTHER_MODE = "other mode"
    CONFLICT = "conflict"
    UNKNOWN = "unknown"

    @classmethod
    def _missing_(cls, value: object) -> DatabaseState:
        return cls.UNKNOWN  # a later release may add states


class LeftBehind(StrEnum):
    """What a file has and cannot send, although nobody chose to leave it out (protocol §21.9)."""

    NOTHING = ""
    TABLES = "tables"
    ROWS = "rows"  # or values, of tables that sync; perhaps tables too

    @classmethod
    def _missing_(cls, value: object) -> LeftBehind:
        return cls.ROWS  # a later release may add kinds


class PublishedState(msgspec.Struct, frozen=True, omit_defaults=True):
    schema: bytes  # a `name_tag`, because every member gets the record, whatever its scope
    state: str
    file: int | None = None  # as in `FileTable`; None for a whole file
    version: Hlc = ZERO  # the clock of the version that a whole file has
    left: str = ""  # a `LeftBehind`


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
    databases: tuple[PublishedState, ...] | msgspec.UnsetType = msgspec.UNSET  # only in the cut of STATES_TABLE
    software: str | msgspec.UnsetType = msgspec.UNSET  # the release that published `databases`
    name: str | msgspec.UnsetType = msgspec.UNSET  # in the same cut, if the signer has been renamed
    app: str | msgspec.UnsetType = msgspec.UNSET  # in the same cut, the application that the mesh belongs to


SchemaBody = TableDefinition | VersionChange | HistoryCut


class Published[B: SchemaBody](NamedTuple):
    """A verified statement and its signer."""

    site: bytes
    body: B


def is_type_name(declared: str) -> bool:
    """Return whether text is empty or a plain SQLite type, and so is safe in a CREATE TABLE statement."""
    return not declared or (_TYPE.match(declared) is not None and _CONSTRAINTS.isdisjoint(declared.upper().split()))


TABLE: Final = "sovm/ssp-table-v1"
VERSION: Final = "sovm/ssp-version-v1"
CUT: Final = "sovm/ssp-cut-v1"
ON_DELETE: Final = frozenset(("NO ACTION", "RESTRICT", "SET NULL", "SET DEFAULT", "CASCADE"))

_BODIES: Final[dict[str, type[SchemaBody]]] = {
    TABLE: TableDefinition,
    VERSION: VersionChange,
    CUT: HistoryCut,
}
_INT64: Final = range(-(2**63), 2**63)
_LABEL_BYTES: Final = 1024
_RULE_BYTES: Final = 32


class SchemaRecord(msgspec.Struct, frozen=True):
    record_id: bytes
    signer: bytes
    data: bytes
    body: SchemaBody

    @property
    def is_about_tables(self) -> bool:
        """Whether it can affect a table. The states of databases cannot, and they change often."""
        return not (isinstance(self.body, HistoryCut) and (self.body.schema, self.body.table) == STATES_TABLE)


def is_schema_record(data: bytes) -> bool:
    return cose.content_type_of_untrusted(data, _BODIES) is not None


def _encode_body(body: SchemaBody) -> bytes:
    """Return the payload for a body. Raises MalformedError if a value has no CBOR encoding."""
    try:
        return cbor.encode(_with_lists(msgspec.to_builtins(body, builtin_types=(bytes,))))
    except (CodecError, TypeError) as error:
        raise MalformedError(str(error)) from None


def seal_schema_record(key: SiteKey, mesh_id: bytes, body: SchemaBody) -> SchemaRecord:
    """Sign a body. Raises MalformedError if peers would drop the record."""
    content_type = next(name for name, kind in _BODIES.items() if isinstance(body, kind))
    data = cose.seal(content_type, key.site, _encode_body(body), external_aad=mesh_id, sign=key.sign)
    return parse_schema_record_untrusted(split_schema_record_untrusted(data), data)


def split_schema_record_untrusted(data: bytes) -> cose.Envelope:
    if len(data) > limits.SCHEMA_RECORD_BYTES:
        raise MalformedError(f"a schema record of {len(data)} bytes exceeds the limit of {limits.SCHEMA_RECORD_BYTES}")
    content_type = cose.content_type_of_untrusted(data, _BODIES)
    if content_type is None:
        raise MalformedError("not a schema record")
    return cose.split_untrusted(data, content_type)


def parse_schema_record_untrusted(envelope: cose.Envelope, data: bytes) -> SchemaRecord:
    """Parse a record whose signature has been verified. Raises MalformedError if it is invalid.

    Unknown fields are ignored, so that later releases can add some.
    """
    try:
        cbor.check_items_untrusted(envelope.payload, limits.SCHEMA_RECORD_ITEMS)
        fields = cbor.decode_untrusted(envelope.payload)
        body: SchemaBody = msgspec.convert(fields, _BODIES[envelope.content_type], builtin_types=(bytes,))
    except (CodecError, msgspec.ValidationError) as error:
        raise MalformedError(f"invalid schema record: {error}") from None
    _check_hlc(body.issued)
    if isinstance(body, TableDefinition):
        _check_table(body)
    elif isinstance(body, HistoryCut):
        _check_cut(body)
    else:
        _check_version(body)
    return SchemaRecord(blake3_256(data), envelope.kid, data, body)


def _with_lists(value: Any) -> Any:
    """Replace nested tuples with lists, because the CBOR encoder takes no tuples."""
    if isinstance(value, dict):
        return {name: _with_lists(item) for name, item in value.items()}
    return [_with_lists(item) for item in value] if isinstance(value, list | tuple) else value


def _require(condition: bool, rule: str) -> None:
    if not condition:
        raise MalformedError(f"invalid schema record: {rule}")


def _check_hlc(hlc: Hlc) -> None:
    _require(all(0 <= part <= U64_MAX for part in hlc), "a clock must be two unsigned 64-bit integers")


def _check_names(names: Iterable[str]) -> None:
    valid = all(name and "\0" not in name and len(name.encode()) <= limits.NAME_BYTES for name in names)
    _require(valid, f"a name must be 1 to {limits.NAME_BYTES} bytes, without NUL")


def _check_table(table: TableDefinition) -> None:
    """Raise MalformedError unless a definition is valid. One that announces the table's removal needs no key."""
    _check_names((table.schema, table.table))
    _require(not is_reserved(table.schema, table.table), "the table's name is reserved")
    _require(bool(table.key) or table.removed, "a table needs a key")
    _require(len(table.key) <= limits.KEY_COLUMNS, f"a key has at most {limits.KEY_COLUMNS} columns")
    _require(len(table.columns) <= limits.PAYLOAD_COLUMNS, f"a table has at most {limits.PAYLOAD_COLUMNS} columns")
    columns = (*table.key, *table.columns)
    for column in columns:
        _check_column(column)
    folded = {column.name.encode().lower() for column in columns}  # SQLite folds only ASCII
    _require(len(folded) == len(columns), "two columns have the same name")
    if table.file is not None:
        _check_file(table.file)


def _check_column(column: ColumnDefinition) -> None:
    _require(len(column.former_names) <= limits.FORMER_NAMES, f"at most {limits.FORMER_NAMES} former names are allowed")
    _check_names((column.name, *column.former_names))
    _require(is_type_name(column.type), "a column's type must be a plain SQLite type name")
    _require(len(column.merge.encode()) <= _RULE_BYTES, f"a merge rule's name has at most {_RULE_BYTES} bytes")
    _require(0 <= column.merge_revision <= MAX_REVISION, "a merge rule's revision must fit in 63 bits")
    for value in (column.default, column.filler):
        scalar = value in _INT64 if type(value) is int else not isinstance(value, list | dict)
        _require(scalar, "a default must be a column value")
    _require(all(0 < len(each) <= DIGEST_BYTES for each in column.rewritten_by), "a version id has 1 to 32 bytes")
    _require(len(column.computed_by) <= DIGEST_BYTES, "a version id has at most 32 bytes")


def _check_file(file: FileTable) -> None:
    _require(file.file in _INT64, "a file number must fit in 64 bits")
    _check_names((file.name, *(name for answer in file.answers for name in answer if name)))
    _require(file.profile is None or 0 <= file.profile.at_ms <= MAX_REVISION, "a time must fit in 63 bits")
    if file.creation is not None:
        _check_creation(file.creation, file.name)
    _require(file.outline is None or len(file.outline.digest) <= DIGEST_BYTES, "a digest has at most 32 bytes")
    if file.application is not None:
        _require(len(file.application.partners) <= MAX_PARTNERS, f"a file lists at most {MAX_PARTNERS} partners")
    if file.firing is not None:
        _check_names((*file.firing.tables, *file.firing.on_update))
    for unique in file.uniques:
        _require(0 < len(unique) <= limits.PAYLOAD_COLUMNS, "a unique constraint has too few or too many columns")
        _check_names(unique)
    for reference in file.references:
        _require(0 < len(reference.columns) <= limits.PAYLOAD_COLUMNS, "a foreign key has too few or too many columns")
        _require(len(reference.parent_columns) in (0, len(reference.columns)), "a foreign key's sides must match")
        _check_names((reference.parent, *reference.columns, *reference.parent_columns))
        _require(reference.on_delete in ON_DELETE, "on_delete must be an SQL foreign key action")


def _check_creation(creation: Creation, table: str) -> None:
    """Validate the record of a table that the application created at run time."""
    for origins in (creation.origins, creation.dropped):
        _require(len(origins) <= MAX_ORIGINS, f"a table has at most {MAX_ORIGINS} origins")
        _require(all(len(each) == ORIGIN_BYTES for each in origins), f"an origin has {ORIGIN_BYTES} bytes")
    _require(not creation.objects or creation.objects[0].name == table, "the first object must be the table")
    _require(sum(each.size for each in creation.objects) <= MAX_SQL_BYTES, "a table's statements are too long")


def _check_cut(cut: HistoryCut) -> None:
    """Raise MalformedError unless a history cut is valid. `authors` counts and checksums each site's events."""
    _check_names((cut.schema, cut.table))
    _require(not is_reserved(cut.schema, cut.table), "the table's name is reserved")
    _require(all(0 <= each <= U64_MAX for each in (cut.until_ms, cut.erased_ms)), "a time must not be negative")
    _require(len(cut.authors) <= limits.FRONTIER_SITES, f"a cut has at most {limits.FRONTIER_SITES} authors")
    for author in cut.authors:
        _check_hlc(author.newest)
        _require(len(author.site) == SITE_BYTES, f"a site id has {SITE_BYTES} bytes")
        _require(0 <= author.events <= U64_MAX and 0 <= (author.checksum or 0) <= CHECKSUM_MASK, "invalid sums")
    _require(len((cut.name or "").encode()) <= limits.LABEL_BYTES, "the device's name is too long")
    _require(len((cut.app or "").encode()) <= limits.LABEL_BYTES, "the application's name is too long")
    pauses = cut.pauses or ()
    _require(len(pauses) <= limits.PAUSES_PER_SITE, f"a cut has at most {limits.PAUSES_PER_SITE} pauses")
    for pause in pauses:
        _check_hlc(pause.after)
        _check_hlc(pause.before)


def _check_version(change: VersionChange) -> None:
    """Validate an adopted file's change of application version. Its steps are hashes of migration names."""
    _require(change.file in _INT64, "a file number must fit in 64 bits")
    _check_hlc(change.after)
    _require(0 <= change.until_ms <= U64_MAX, "a time must not be negative")
    _check_names((*change.created, *change.dropped))
    _require(len(change.input or ()) <= MAX_INPUTS, f"a migration names at most {MAX_INPUTS} authors")
    for site, hlc in change.input or ():
        _require(len(site) == SITE_BYTES, f"a site has {SITE_BYTES} bytes")
        _check_hlc(hlc)
    version = change.version
    if version is None:  # as when the user has turned version checks off
        return
    _require(version.number in _INT64, "a version number must fit in 64 bits")
    _require(0 <= (version.declared or 0) <= MAX_REVISION, "a declared version must fit in 63 bits")
    _require(len(version.label.encode()) <= _LABEL_BYTES, f"a version label has at most {_LABEL_BYTES} bytes")
    _require(len(version.settings or ()) <= MAX_SETTINGS, f"a version has at most {MAX_SETTINGS} settings")
    for setting in version.settings or ():
        _require(all(0 <= each <= MAX_REVISION for each in setting.numbers), "a setting's number must fit in 63 bits")
    _require(len(version.steps) <= MAX_STEPS, f"a version has at most {MAX_STEPS} steps")
    _require(all(len(step) == STEP_BYTES for step in version.steps), f"a step has {STEP_BYTES} bytes")
    _require(all(one <= other for one, other in pairwise(version.steps)), "the steps must be sorted")
