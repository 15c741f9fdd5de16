"""Give the conflicts of both ledgers one form, group them by cause, and say what happened.

This module does not load the engine.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from enum import StrEnum
from functools import cache, cached_property
from typing import Any, Final

import msgspec

from meshnode.codec.digest import blake3_256
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.conflict_store import Conflict
from meshnode.errors import CorruptStateError, EnvelopeError, NotFoundError
from meshnode.features.adoption import file_conflicts, repeated_conflicts
from meshnode.features.adoption.file_conflicts import FileConflict
from meshnode.features.conflicts import versions
from meshnode.features.conflicts.value_display import brief
from meshnode.model.conflict import ID_BYTES, Side, Status
from meshnode.model.membership import Membership
from meshnode.model.row_names import row_name, row_noun
from meshnode.model.site import short_text
from meshnode.runtime.site_lookup import named_sites
from meshnode.store.log import event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableNumbers
from meshnode.store.tables import queries, row_states
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.row_family import RowFamily

_NAMED_ROWS: Final = 3  # per table in a sentence
_UNREADABLE: Final = (NotFoundError, CorruptStateError, EnvelopeError)  # none of these may hide a conflict


class Kind(StrEnum):
    """What a person is asked. It does not depend on the ledger."""

    CELL = "cell"  # two values for one cell
    DELETE = "delete"  # a row was edited on one device and deleted on another
    ORPHAN = "orphan"  # a row's parent is missing
    UNIQUE = "unique"  # two rows have one unique value
    SAME_ID = "id"  # two rows have one id
    DUPLICATE = "duplicate"  # two rows were merged into one
    INVALID = "invalid"  # the application's database refuses a row
    CYCLE = "cycle"  # two moves made a row its own ancestor
    ORIGIN = "origin"  # devices have published different versions of the same content


class Entry(msgspec.Struct, frozen=True):
    """A conflict of either ledger. Its sides are in the ledger's order, so a hidden row comes first."""

    record: Conflict | FileConflict
    kind: Kind
    row: RowId
    column: str | None
    sides: tuple[Side, Side]

    @classmethod
    def of(cls, record: Conflict | FileConflict) -> Entry:
        """Convert a stored conflict. One between two values is about a cell if it has a column, or else a delete."""
        if isinstance(record, Conflict):
            kind = Kind.DELETE if record.column is None else Kind.CELL
            return cls(record, kind, (record.table_no, record.key_bytes), record.column, (record.ours, record.theirs))
        detail = record.detail
        if detail.kind in (file_conflicts.VALUE, "incomplete"):
            kind = Kind.DELETE if detail.column is None else Kind.CELL
        else:
            kind = Kind(detail.kind)
        first, second = (Side(each.rank, each.value) for each in (detail.first, detail.second))
        return cls(record, kind, record.row, detail.column, (first, second))

    @property
    def detail(self) -> file_conflicts.Detail:
        assert isinstance(self.record, FileConflict)
        return self.record.detail

    @property
    def rival(self) -> RowId:
        """The other row in the conflict, such as the one with the same unique value, or else the row itself."""
        return self.row[0], self.detail.rival or self.row[1]

    @property
    def write(self) -> Side:
        """The side that is not the delete."""
        return self.sides[0] if self.sides[0].is_write else self.sides[1]

    @property
    def delete(self) -> Side:
        """The side that deletes the row, in a conflict between a write and a delete."""
        return self.sides[1] if self.sides[0].is_write else self.sides[0]

    @property
    def is_suspected_delete(self) -> bool:
        """Whether a file merely lacked the row, with no record of a delete or of a concurrent edit."""
        if self.kind is not Kind.DELETE or isinstance(self.record, Conflict):
            return False
        # `missed_deletes` stores the supposed delete first, and adds a text that explains the doubt.
        return self.detail.first.value is None and bool(self.detail.text)

    @property
    def is_open(self) -> bool:
        return self.record.status is Status.OPEN

    @property
    def is_undecided(self) -> bool:
        """Whether a side can still be chosen.

        That is so even after a conflict is resolved, if it is `active` and still hides a row that is not a duplicate.
        """
        if isinstance(self.record, Conflict):
            # The engine watches a conflict until it is closed. Acknowledging it does not end that.
            return self.record.watched
        return self.record.status is not Status.RESOLVED or (self.record.active and self.kind is not Kind.DUPLICATE)


def open_entries(tx: Tx, records: Iterable[Conflict | FileConflict]) -> list[Entry]:
    """Return those of some conflicts that are listed as open."""
    repeated = repeated_conflicts.all_repeated(tx)  # not listed, because another conflict stands for each
    return [Entry.of(each) for each in records if each.status is Status.OPEN and each.id not in repeated]


class Group(msgspec.Struct, frozen=True):
    """Conflicts with one cause, starting with the one that decides the others. `row` is where the cause lies."""

    row: RowId
    entries: list[Entry]

    @property
    def lead(self) -> Entry:
        return self.entries[0]

    @property
    def described(self) -> list[Entry]:
        """The conflicts without those of an orphan that was deleted too, which would name its edit twice."""
        deleted = {each.row for each in self.entries if each.kind is Kind.DELETE}
        return [each for each in self.entries if each.kind is not Kind.ORPHAN or each.row not in deleted]

    @property
    def ids(self) -> list[str]:
        return [each.record.id.hex() for each in self.entries]


class Causes:
    """Groups and describes the conflicts of one snapshot."""

    def __init__(self, tx: Tx, membership: Membership, *, thorough: bool = False) -> None:
        self.tx, self.thorough = tx, thorough
        self.family = RowFamily(tx, thorough=thorough)
        self.name = cache(self._name)
        self._membership = membership
        self._tables = TableNumbers()
        self._missing_parent = cache(self._find_missing_parent)

    # --- Grouping

    def group_id(self, entry: Entry) -> str:
        """Return a text that is equal for conflicts with one cause."""
        cause: object = entry.record.id  # a decided conflict or a cycle is a group of its own
        if entry.is_undecided and entry.kind is not Kind.CYCLE:
            root = self._root(entry)
            # An orphan joins the conflict that hides its ancestor, or else that ancestor's delete.
            hiding = self._hiding_conflict(root) if entry.kind is Kind.ORPHAN else None
            kind = (hiding or entry).kind
            cause = (root, entry.column, Kind.DELETE if kind is Kind.ORPHAN else kind)
        return blake3_256(ascii(cause).encode())[:ID_BYTES].hex()

    def groups(self, named: Sequence[Entry]) -> list[Group]:
        """Return the groups of some conflicts, in their order, each with all the open conflicts of its cause."""
        by_group_id: dict[str, dict[bytes, Entry]] = {self.group_id(each): {} for each in named}
        for entry in (*named, *self._related(named)):
            if (group := by_group_id.get(self.group_id(entry))) is not None:
                group[entry.record.id] = entry
        return [self._group(each) for each in by_group_id.values()]

    def is_missing(self, row: RowId) -> bool:
        """Return whether a row is deleted, or hidden in its file."""
        state = row_states.get(self.tx, *row)
        return state is None or not state.exists or self._hiding_conflict(row) is not None

    def _related(self, named: Sequence[Entry]) -> list[Entry]:
        """Return the open conflicts that may share a cause with these."""
        tx, kinds, found = self.tx, {each.kind for each in named}, list[Conflict | FileConflict]()
        for row in dict.fromkeys(each.row for each in named):
            found += [*conflict_store.watched(tx, *row), *file_conflicts.of_row(tx, row)]
        if Kind.ORIGIN in kinds:
            found += versions.open_conflicts(tx)
        # The remaining kinds can involve parents and children, in any table.
        if kinds - {Kind.CELL, Kind.ORIGIN, Kind.CYCLE}:
            found += conflict_store.open_deletes(tx)
            found += file_conflicts.page(tx, table_no=None, everything=False, limit=-1)
        return open_entries(tx, found)

    def _group(self, members: dict[bytes, Entry]) -> Group:
        """Order the conflicts of one cause, starting with those about its root row."""
        first = next(iter(members.values()))
        root = self._root(first)
        if first.kind is Kind.ORPHAN and first.is_undecided and (hiding := self._hiding_conflict(root)):
            members[hiding.record.id] = hiding  # it may be closed, and still hides the children
        entries = sorted(members.values(), key=lambda each: (each.row != root, each.row, each.write.rank))
        return Group(root, entries)

    def _root(self, entry: Entry) -> RowId:
        """Return the topmost of the missing ancestors that explain a conflict, or else its own row."""
        path = [entry.row]
        if entry.kind not in (Kind.DELETE, Kind.ORPHAN) or not entry.is_undecided:
            return entry.row
        while (parent := self._missing_parent(path[-1])) is not None:
            if parent in path:  # a cycle, whose rows must all get the same root
                return min(path[path.index(parent) :])
            hiding = self._hiding_conflict(parent)
            # This parent is hidden for a reason of its own, which explains an orphan but not a delete.
            if hiding is not None and hiding.kind not in (Kind.DELETE, Kind.ORPHAN):
                return parent if entry.kind is Kind.ORPHAN else path[-1]
            path.append(parent)
        return path[-1]

    def _find_missing_parent(self, row: RowId) -> RowId | None:
        """Return the first deleted or hidden parent that a row cannot do without, or None."""
        try:
            needed = (parent for reference, parent in self.family.parents(row) if reference.on_delete != "SET NULL")
            return next(filter(self.is_missing, needed), None)
        except _UNREADABLE:
            # Damaged data must not keep the conflict from being listed.
            return None

    def _hiding_conflict(self, row: RowId) -> Entry | None:
        """Return the conflict that keeps a row out of its file, or None."""
        for entry in (Entry.of(each) for each in file_conflicts.of_row(self.tx, row) if each.active):
            # The file still shows the row if only a cell is held back, if it was merged into a duplicate, or if an
            # earlier valid version, the second side, stands in for it.
            shows_valid_version = entry.kind is Kind.INVALID and entry.sides[1].is_write
            if entry.kind not in (Kind.CELL, Kind.DUPLICATE) and not shows_valid_version:
                return entry
        return None

    # --- Names

    def device(self, side: Side) -> str:
        return self._devices.get(side.site) or short_text(side.site)

    def schema(self, row: RowId) -> str:
        return self._tables.numbered(self.tx, row[0]).schema

    def table(self, row: RowId) -> str:
        return self._tables.numbered(self.tx, row[0]).text

    def noun(self, row: RowId) -> str:
        return row_noun(self.table(row))

    def phrase(self, row: RowId) -> str:
        """Name a row in a sentence: `the recipe “Bread”`."""
        noun = self.noun(row)
        # If the table's name gives no noun, say "the TABLE row".
        return f"the {f'{self.table(row)} row' if noun == 'row' else noun} {self.name(row)}"

    def phrases(self, rows: Iterable[RowId]) -> str:
        """Name any number of rows in a sentence, by table."""
        by_table, parts = defaultdict(list), []
        for row in rows:
            by_table[row[0]].append(row)
        for group in by_table.values():
            names = ", ".join(map(self.name, group[:_NAMED_ROWS])) + (", …" if len(group) > _NAMED_ROWS else "")
            plural = self.table(group[0]) + (" rows" if self.noun(group[0]) == "row" else "")
            parts.append(self.phrase(group[0]) if len(group) == 1 else f"{len(group):,} {plural} ({names})")
        return " and ".join(parts)

    def values(self, row: RowId) -> dict[str, Any]:
        """Return a live or deleted row, or only its key if it cannot be read."""
        try:
            return self.family.last_values(row)
        except _UNREADABLE:
            return queries.key_of(row[1])

    def parent_names(self, row: RowId, cells: dict[str, Any]) -> dict[str, str]:
        """Return the names of the rows that a row would refer to with these cells, by column.

        Foreign keys of several columns are left out. The result is empty if the data is unreadable.
        """
        try:
            found = self.family.parents(row, cells)
            return {each.columns[0]: self.name(parent) for each, parent in found if len(each.columns) == 1}
        except _UNREADABLE:
            return {}

    def value_text(self, row: RowId, column: str, value: Any) -> str:
        """Format a cell for a sentence, showing a foreign key as its parent's name. Empty if it does not fit."""
        return self.parent_names(row, {column: value}).get(column) or brief(value)

    def destination(self, entry: Entry, side: Side) -> str:
        """Say where one side of a cycle has moved its row: `“Work” into “Home”`."""
        row = entry.row if side is entry.sides[0] else entry.rival
        cells = side.value if isinstance(side.value, dict) else {}
        # A side's cells are its row's key and the foreign key that it changed.
        foreign_key = cells.keys() - queries.key_of(row[1]).keys()
        parents = (name for column, name in self.parent_names(row, cells).items() if column in foreign_key)
        return f"{self.name(row)} into {next(parents, 'another row')}"

    def _name(self, row: RowId) -> str:
        return row_name(queries.key_of(row[1]), self.values(row))

    @cached_property
    def _devices(self) -> dict[bytes, str]:
        """The name of each site, with its short ID if several have that name."""
        sites = [each for each in named_sites(self.tx, self._membership.members()) if each.name]
        uses = Counter(each.name for each in sites)
        return {each.site: each.name + (f" {short_text(each.site)}" if uses[each.name] > 1 else "") for each in sites}

    # --- What happened

    def summary(self, entry: Entry) -> str:
        """Say in one sentence what the two devices did."""
        row, noun, (first, second) = entry.row, self.noun(entry.row), map(self.device, entry.sides)
        match entry.kind:
            case Kind.CELL:
                text = self._cell_summary(entry)
            case Kind.DELETE if entry.is_suspected_delete:
                text = f"{first}'s file lacked {self.phrase(row)}"
            case Kind.DELETE:
                # A side without an event ID is a row that a file still had, and not a write.
                did = "edited" if any(entry.write.event_id) else "kept"
                deleter, writer = self.device(entry.delete), self.device(entry.write)
                text = (
                    f"{deleter} both deleted and {did} {self.phrase(row)}"
                    if deleter == writer
                    else f"{deleter} deleted {self.phrase(row)} while {writer} {did} it"
                )
            case Kind.ORPHAN:
                text = f"{first} {self._verb(entry)} {self.phrase(row)}, which belongs to {self._absent_parent(entry)}"
            case Kind.UNIQUE | Kind.SAME_ID:
                used = (
                    f"{first} used {self._clash(entry)} twice"
                    if first == second
                    else f"{second} and {first} both used {self._clash(entry)}"
                )
                text = f"{used}, but only one {noun} may have it"
            case Kind.DUPLICATE if first == second:
                text = f"{first} added {self.phrase(row)} twice, and the two were merged"
            case Kind.DUPLICATE:
                text = f"{second} and {first} each added {self.phrase(row)}, and the two were merged"
            case Kind.INVALID:
                # The text is "hidden: PROBLEM" or "not shown: PROBLEM".
                problem = entry.detail.text.partition(": ")[2]
                text = f"{first} wrote a version of {self.phrase(row)} that the database refuses ({problem})"
            case Kind.CYCLE:
                one, other = (self.destination(entry, side) for side in entry.sides)
                link = "and" if first == second else f"while {second} moved"
                text = f"{first} moved {one} {link} {other}, so each ended up inside the other"
            case Kind.ORIGIN:
                text = f"{first} and {second} have different versions of {self.phrase(row)}"
        return f"{text}."

    def _cell_summary(self, entry: Entry) -> str:
        """Say what each device wrote. Omit the values if one is unavailable or too long, or if they look the same."""
        column, (first, second) = entry.column or "", map(self.device, entry.sides)
        one, other = (self.value_text(entry.row, column, side.value) if side.kept else "" for side in entry.sides)
        shows_values = one and other and one != other
        if first == second:  # as before and after a restore
            return f"{first} wrote two competing values for {column}" + (f": {one} and {other}" if shows_values else "")
        if shows_values:
            return f"{first} set {column} to {one} while {second} set it to {other}"
        return f"{first} and {second} both changed {column}"

    def _verb(self, entry: Entry) -> str:
        """Return "added" if the conflicting write inserted the row, or else "edited"."""
        try:
            first = event_log.first_of_row(self.tx, *entry.row)
        except _UNREADABLE:
            first = None
        return "added" if first and first.rank == entry.write.rank else "edited"

    def _absent_parent(self, entry: Entry) -> str:
        """Name an orphan's parent in a sentence, with the reason why it is missing."""
        parent = self._missing_parent(entry.row)
        if parent is None:
            return "a row that was deleted, hidden or had not arrived"
        hiding = self._hiding_conflict(parent)
        if hiding is None or hiding.kind is Kind.DELETE:
            return f"{self.phrase(parent)} that {self.device(entry.delete)} deleted"
        return f"{self.phrase(parent)} that is hidden"

    def _clash(self, entry: Entry) -> str:
        """Name the unique value that two rows share: `the name “Bread”`."""
        # `clashing` has the unique columns, and is empty if none were recorded.
        values = entry.detail.first.value
        cells = (f"{name} {self.value_text(entry.row, name, values.get(name))}" for name in entry.detail.clashing)
        return f"the {' and '.join(cells) or ('same id' if entry.kind is Kind.SAME_ID else 'same value')}"
