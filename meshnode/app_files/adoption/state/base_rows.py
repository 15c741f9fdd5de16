"""Base rows: what a file held after the last capture or checkout, and why it hides the rest.

A local change is the difference between the file and its base, never between the file and the store.

Base rows are indexed by claim, which finds its holder, the hidden rows that want it, and the rows that refer to it.

Large values are stored apart from the records (`base_values`), and reading a row puts them back.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from enum import IntEnum, StrEnum
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import astuple

from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.tables import Reference, Values, differing
from meshnode.errors import REPAIR_ADVICE, CorruptStateError
from meshnode.store.sqlite import layouts, stored_bases, stored_keys
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.stored_bases import StoredValue
from meshnode.store.tables import base_values, file_rows
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.row_states import chunks


class Hidden(StrEnum):
    """Why a file does not show a row."""

    NO = ""
    DELETED = "deleted"  # by the application, and the delete is not signed yet
    INCOMPLETE = "incomplete"  # edited on one device and deleted on another
    INVALID = "invalid"  # fails NOT NULL or CHECK
    SAME_ID = "id"  # another row has its id
    UNIQUE = "unique"  # another row has one of its unique values
    DUPLICATE = "duplicate"  # another row stands for it, because they are equal or a rule merges them
    ORPHAN = "orphan"  # its parent is deleted or hidden


UNFIT: Final = (Hidden.DELETED, Hidden.INCOMPLETE, Hidden.INVALID)
"""The reasons for hiding a row that do not depend on other rows."""


class Action(IntEnum):
    """What the application did to a row."""

    UPDATE = 0
    INSERT = 1
    DELETE = 2
    RECREATE = 3  # deleted it and inserted its key again
    FOUND = 4  # unknown: the row was there when the file was matched with the store


class MeantParent(msgspec.Struct, array_like=True):
    """The row that an unsigned child's foreign key led to when the application wrote it."""

    claim: bytes  # of the foreign key in the file
    values: Values  # the parent's cells that a reference can name
    mapped: Values


class Unsigned(msgspec.Struct, array_like=True):
    """A captured change. The new values are in `BaseRow.kept`."""

    action: Action
    written: list[str] = []  # the columns that the application is known to have written
    unproven: list[str] = []  # columns that may be outdated rather than written, so the mesh's value wins
    watched: bool = False  # the node saw the migration change them, so a user is unlikely to have typed them
    postponed: list[str] = []  # those of them that an earlier migration changed, and the latest did not
    nulls: list[str] = []  # cells of a found row that the mesh left null, which the file may not have seen
    new_key: bytes | None = None  # for a delete that was a key change: the row that continues this one
    was_postponed: bool = False  # an earlier part of this change was postponed, so checkouts have run without the row
    cleared: list[str] = []  # null cells without a base value, which the application may have cleared
    signs_all: bool = False  # even the unchanged cells in `written`, so that any concurrent edit is a conflict
    parents: dict[str, MeantParent] = {}  # by reference cell, once the change has been deferred
    part_lists: dict[str, bytes] = {}  # the cells to sign because the row's parts have changed

    @property
    def migrated(self) -> set[str]:
        """The columns that the latest migration may have changed."""
        return set(self.unproven).difference(self.postponed)

    @property
    def is_unedited_insert(self) -> bool:
        """Whether the row is new, and no user is known to have written it."""
        return self.action in (Action.INSERT, Action.FOUND) and not self.written


class Role(IntEnum):
    """How a row relates to a claim."""

    ALIAS = -1  # had the claim until one of its foreign keys was redirected or set to null
    HOLDER = file_rows.HOLDER  # shown, and has the claim
    RIVAL = 1  # hidden, and needs the claim to be shown
    CHILD = 2  # refers to it
    DUPLICATE = 3  # the claim is the key of the row that stands for this one


DEPENDENTS: Final = (Role.ALIAS, Role.RIVAL, Role.CHILD)
"""The roles that depend on a claim's holder. Under a rule that no index enforces, there may be very many holders."""

_HOLDER, _RIVAL, _CHILD = int(Role.HOLDER), int(Role.RIVAL), int(Role.CHILD)  # looking up a member is slow


class BaseRow(msgspec.Struct, array_like=True, omit_defaults=True):
    """One row. The file has `values`, overridden by `kept` and then by `mapped`.

    `store/sqlite/stored_bases.py` depends on the order of the fields.
    """

    values: Values  # the store's cells and key
    claims: list[bytes] = []  # its encoded unique values, starting with the primary key
    parents: list[tuple[int, bytes]] = []  # the table and claim of each parent
    order: bytes = b""  # when its unique values were last written; of two rows that share one, the earlier is shown
    hidden: Hidden = Hidden.NO
    kept: Values = {}  # only in the file: defaults, and values that are unsigned or that no event can carry
    mapped: Values = {}  # references and ids that the file has in another form
    unsigned: Unsigned | None = None  # the application's change, until it has been signed
    rival: bytes | None = None  # the key of the row that is shown instead
    problem: str = ""  # why the store's version is invalid; `values` is the last valid one unless the row is hidden
    revived: bool = False  # the row was deleted once
    outdated: list[str] = []  # columns that keep their migrated value, because the store's is from an older version
    aliases: list[bytes] = []  # the claims that it had before its references were mapped
    disturbed: bool = False  # while it was decided, a clash hid it for a time at least, or its key was mapped
    merged: bool = False  # it is a duplicate by a `merge` rule, so it need not equal its rival
    local: Values = {}  # what the file had in its local columns when the row was hidden
    other_clocks: dict[str, bytes] = {}  # see `clocks`
    usual_clock: bytes = b""  # that of the other cells in `values`
    unconverted: list[str] = []  # columns whose value a migration has missed

    @property
    def clocks(self) -> dict[str, bytes]:
        """The start of the rank of the write that each cell shows, or showed before its column was dropped."""
        clocks = dict.fromkeys(self.values, self.usual_clock) | self.other_clocks
        return {name: clock for name, clock in clocks.items() if clock}

    def set_clocks(self, clocks: Mapping[str, bytes]) -> None:
        """Record which writes the cells show. Call it whenever `values` gains a cell."""
        usual = self.usual_clock = min(clocks.values(), default=b"")  # the insert has written most cells
        self.other_clocks = {name: b"" for name in self.values if usual and name not in clocks}
        self.other_clocks |= {name: each for name, each in clocks.items() if each != usual or name not in self.values}

    def still_kept(self, values: Values) -> Values:
        """Return what is left of `kept` once the store's cells have changed to `values`."""
        written = {*differing(self.values, values, self.kept), *(values.keys() - self.values.keys())}
        if self.hidden:  # a writer's migration does not convert a hidden row, so a reader's result must not return
            written.update(name for name in self.kept.keys() & values if not limits.value_problem(self.kept[name]))
        return {name: each for name, each in self.kept.items() if name not in written}

    @property
    def size(self) -> int:
        """The length of its texts and blobs."""
        size = 0
        for cells in (self.values, self.kept):
            for value in cells.values():
                if type(value) is str or type(value) is bytes:
                    size += len(value)
        return size

    def loaded(self) -> BaseRow:
        """Return the row with the content of its deferred values (`showing/deferred_values.py`)."""
        return msgspec.structs.replace(self, values=stored_bases.all_loaded(self.values))

    @property
    def mesh_row(self) -> Values:
        """The row as the mesh should have it."""
        return {**self.values, **self.kept} if self.kept else self.values

    @property
    def file_row(self) -> Values:
        """The row as the file has it, or would if it were shown."""
        return {**self.mesh_row, **self.mapped} if self.mapped else self.mesh_row


class Verdict(NamedTuple):
    """How the file shows a row, or why it does not."""

    base: BaseRow
    unmet: list[Reference]  # the references without a parent, including those that are shown as null

    @property
    def missing(self) -> list[Reference]:
        """The references that hide the row: those without a parent, unless SET NULL has cleared them."""
        return [each for each in self.unmet if None not in each.parent_values(self.base.file_row)]


_decode = msgspec.msgpack.Decoder(BaseRow, ext_hook=stored_bases.decode_cell).decode


def pack(tx: Tx, row: RowId, base: BaseRow) -> bytes:
    """Return a row's full form, and store its large values."""
    return stored_bases.encode(_with_digests(tx, row, base))


def _with_digests(tx: Tx, row: RowId, base: BaseRow) -> BaseRow:
    """Store a row's large values, and return the base that has their digests instead."""
    if base.problem:  # queries read its last valid version from the record alone (`file_rows`)
        return base.loaded()
    if base.size <= base_values.LARGE:
        return base
    values, kept = dict(base.values), dict(base.kept)
    for cells in (values, kept):
        for name, value in cells.items():
            if base_values.is_large(value):
                cells[name] = StoredValue(stored_bases.digest_of(value))
                base_values.add(tx, row, cells[name].digest, value)
    return msgspec.structs.replace(base, values=values, kept=kept)


def _read_values(tx: Tx, cells: Values) -> None:
    for name, value in cells.items():
        if type(value) is StoredValue:
            cells[name] = base_values.read(tx, value.digest)


def read(tx: Tx, stored: bytes) -> BaseRow:
    """Decode a row in either stored form, with its large values."""
    base = _read_record(tx, stored)
    if stored_bases.may_have_stored_value(stored):
        _read_values(tx, base.values)
        _read_values(tx, base.kept)
    return base


def _read_full(data: bytes) -> BaseRow:
    try:
        return _decode(data)
    except (msgspec.DecodeError, TypeError) as error:
        raise _corrupt(error) from error


def _read_record(tx: Tx, stored: bytes) -> BaseRow:
    if type(stored) is not bytes or stored[:1] != layouts.TAG:
        return _read_full(stored)
    try:
        values, short, other_clocks, usual = stored_bases.settled_fields(tx, stored)
    except (msgspec.DecodeError, ValueError) as error:
        raise _corrupt(error) from error
    order = usual if short.order is None else short.order
    return BaseRow(
        values, short.claims, short.parents, order, kept=short.kept, other_clocks=other_clocks, usual_clock=usual
    )


def _corrupt(error: Exception) -> CorruptStateError:
    return CorruptStateError(f"the base of an adopted row cannot be read: {error}; {REPAIR_ADVICE}")


def get(tx: Tx, row: RowId) -> BaseRow | None:
    found = tx.execute("SELECT row FROM meshnode_base WHERE table_no = ? AND key = ?", row).fetchone()
    return None if found is None else read(tx, found[0])


def load(tx: Tx, table_no: int, keys: Sequence[bytes]) -> dict[bytes, BaseRow]:
    return dict(stream(tx, table_no, keys))


def stream(tx: Tx, table_no: int, keys: Sequence[bytes]) -> Iterator[tuple[bytes, BaseRow]]:
    """Yield what `load` returns, without holding it all in memory."""
    return ((key, read(tx, stored)) for key, stored in _records(tx, table_no, keys))


def load_deferred(
    tx: Tx, table_no: int, keys: Sequence[bytes], defer: Callable[[bytes, Values], None] | None = None
) -> dict[bytes, BaseRow]:
    """Like `load`, but leave each `StoredValue` in a row's `values` unread. `defer` may replace them."""
    bases = {}
    for key, stored in _records(tx, table_no, keys):
        bases[key] = base = _read_record(tx, stored)
        if defer is not None:
            defer(key, base.values)
        _read_values(tx, base.kept)
    return bases


def _records(tx: Tx, table_no: int, keys: Sequence[bytes]) -> Iterator[tuple[bytes, bytes]]:
    for chunk in chunks(keys):
        sql = f"SELECT key, row FROM meshnode_base WHERE table_no = ? AND key IN ({','.join('?' * len(chunk))})"  # noqa: S608
        yield from tx.execute(sql, (table_no, *chunk))


def page(tx: Tx, table_no: int, after: bytes, limit: int) -> list[tuple[bytes, BaseRow]]:
    sql = "SELECT key, row FROM meshnode_base WHERE table_no = ? AND key > ? ORDER BY key LIMIT ?"
    return [(key, read(tx, row)) for key, row in tx.execute(sql, (table_no, after, limit)).fetchall()]


def pages(tx: Tx, table_no: int, size: int) -> Iterator[list[tuple[bytes, BaseRow]]]:
    after = b""
    while found := page(tx, table_no, after, size):
        yield found
        after = found[-1][0]


def unsigned_rows(tx: Tx, table_no: int) -> Iterator[tuple[bytes, BaseRow]]:
    sql = "SELECT key, row FROM meshnode_unsigned CROSS JOIN meshnode_base USING (table_no, key) WHERE table_no = ?"
    return ((key, read(tx, row)) for key, row in tx.execute(sql, (table_no,)))


def replace(tx: Tx, row: RowId, before: BaseRow | None, after: BaseRow | None) -> None:
    """Store or remove a base row, and index it. `before` must be the stored version."""
    replace_all(tx, [(row, before, after)])


def replace_all(
    tx: Tx, changes: Iterable[tuple[RowId, BaseRow | None, BaseRow | None]], *, releases_values: bool = True
) -> None:
    """Store or remove base rows and index them. Each change is a distinct row, its stored base and its new one.

    Without `releases_values`, the large values that the rows had are kept until the caller releases them.
    """
    references = layouts.References(tx)
    replaced = []
    removed = []
    stored = []
    stale_entries = list[tuple[object, ...]]()
    new_entries = list[tuple[object, ...]]()
    for row, before, after in changes:
        # A row shrinks when it is signed. Replacing it in place would leave SQLite's pages half empty.
        if after is None or (before is not None and before.unsigned and not after.unsigned):
            removed.append(row)
        if after is not None:
            record = _with_digests(tx, row, after)
            short = None if after.unsigned else stored_bases.short_form(references, astuple(record))
            stored.append((*row, short or stored_bases.encode(record)))
        if before is not None and releases_values:
            replaced.append(row)
        if before is None:
            new_entries += _index_entries(row, after)
        elif after is None or indexed_fields(before) != indexed_fields(after):
            old, new = _index_entries(row, before), _index_entries(row, after)
            stale_entries += old - new
            new_entries += new - old
    for sql, rows in (
        ("DELETE FROM meshnode_base WHERE table_no = ? AND key = ?", removed),
        ("INSERT OR REPLACE INTO meshnode_base VALUES (?, ?, ?)", stored),
        (
            "DELETE FROM meshnode_claims WHERE (table_no, claim, role, row_table_no, row_key) = (?, ?, ?, ?, ?)",
            stale_entries,
        ),
        ("INSERT OR IGNORE INTO meshnode_claims VALUES (?, ?, ?, ?, ?)", new_entries),
    ):
        if rows:
            tx.executemany(sql, rows)
    if replaced:
        base_values.release(tx, replaced)


def linked(tx: Tx, table_no: int, claim: bytes, role: Role) -> list[RowId]:
    return list(linked_to_any(tx, table_no, [claim], role, role))


def links(
    tx: Tx, table_no: int, claims: Collection[bytes], roles: Sequence[Role]
) -> dict[bytes, list[tuple[Role, RowId]]]:
    """Return, for each of these claims, the rows that have one of these roles."""
    found: dict[bytes, list[tuple[Role, RowId]]] = {claim: [] for claim in claims}
    by_number = {role.value: role for role in roles}
    for chunk in chunks([*found]):
        sql = (
            "SELECT claim, role, row_table_no, row_key FROM meshnode_claims WHERE table_no = ?"  # noqa: S608
            f" AND claim IN ({','.join('?' * len(chunk))}) AND role IN ({','.join(map(str, by_number))})"
        )
        for claim, role, number, key in tx.execute(sql, (table_no, *chunk)):
            found[claim].append((by_number[role], RowId(number, stored_keys.expand(key))))
    return found


def linked_to_any(tx: Tx, table_no: int, claims: Sequence[bytes], first: Role, last: Role) -> Iterator[RowId]:
    """Yield the rows that have one of a range of roles for any of these claims."""
    for chunk in chunks(claims):
        found = tx.execute(
            "SELECT row_table_no, row_key FROM meshnode_claims"  # noqa: S608
            f" WHERE table_no = ? AND claim IN ({','.join('?' * len(chunk))}) AND role BETWEEN ? AND ?",
            (table_no, *chunk, first.value, last.value),
        )
        yield from (RowId(number, stored_keys.expand(key)) for number, key in found)


def rows_with(
    tx: Tx, table_no: int, claim: bytes | None, role: Role, *, limit: int = -1
) -> list[tuple[bytes, BaseRow]]:
    """Return the keys and base rows of one table that have this role for a claim."""
    found = tx.execute(
        "SELECT row_table_no, row_key FROM meshnode_claims WHERE table_no = ? AND claim = ? AND role = ? LIMIT ?",
        (table_no, claim, role.value, limit),
    )
    rows = [RowId(number, stored_keys.expand(key)) for number, key in found]
    return [(row.key, base) for row in rows if (base := get(tx, row)) is not None]


def holder(tx: Tx, table_no: int, claim: bytes | None) -> tuple[bytes, BaseRow] | None:
    """Return the key and base of the shown row that has a claim, or None."""
    return next(iter(rows_with(tx, table_no, claim, Role.HOLDER)), None)


def indexed_fields(base: BaseRow) -> tuple[object, ...]:
    """Return the fields that determine a row's index entries, so that an unchanged row need not be indexed again."""
    return base.claims, base.aliases, base.parents, base.hidden, base.rival


def _index_entries(row: RowId, base: BaseRow | None) -> set[tuple[object, ...]]:
    """Return a base row's entries in `meshnode_claims`."""
    if base is None:
        return set()
    number, key = row.table_no, stored_keys.shorten(row.key)
    role = _RIVAL if base.hidden else _HOLDER
    links: set[tuple[object, ...]] = {(number, claim, role, number, key) for claim in base.claims}
    for claim in base.aliases:
        links.add((number, claim, int(Role.ALIAS), number, key))
    for table_no, claim in base.parents:
        links.add((table_no, claim, _CHILD, number, key))
    if base.rival is not None and base.hidden is Hidden.DUPLICATE:
        links.add((number, base.rival, int(Role.DUPLICATE), number, key))
    return links
