"""Group conflicts by cause, and say what happened.

This module does not load the engine.
"""

from collections import Counter, defaultdict
from collections.abc import Container, Hashable, Iterable, Iterator, Sequence
from functools import cache, cached_property
from itertools import chain
from typing import Any, Final, NamedTuple

import msgspec

from meshnode.codec.digest import blake3_256
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import Conflict
from meshnode.errors import CorruptStateError, EnvelopeError, NotFoundError
from meshnode.merge.counts import may_count
from meshnode.model.ancestry import Periods
from meshnode.model.conflict import ID_BYTES, Kind, Side
from meshnode.model.formatting import key_text
from meshnode.model.hlc import Rank, hlc_of_rank
from meshnode.model.membership import Membership
from meshnode.model.row_names import readable_name
from meshnode.model.schema_records import MergeRule
from meshnode.model.site import short_text
from meshnode.model.tokens import before_token, is_part_list, without_internal
from meshnode.review.conflicts import versions
from meshnode.review.conflicts.labels import Labels
from meshnode.review.conflicts.rows_behind import RowsBehind
from meshnode.review.conflicts.value_display import brief
from meshnode.runtime.site_lookup import named_sites
from meshnode.store.log import event_log, key_marks, schema_records
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers, TableNumbers
from meshnode.store.tables import (
    adopted_files,
    declared_rules,
    part_lists,
    pending_rows,
    queries,
    row_states,
    whole_rows,
)
from meshnode.store.tables.eligibility import open_replicated_table
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.row_family import RowFamily
from meshnode.store.tables.row_heads import HeadReader
from meshnode.store.tables.value_lookup import lookup_event
from meshnode.tables.definitions.mesh_schema import MeshSchema, MeshTable
from meshnode.tables.definitions.versions import AppVersion

_NAMED_ROWS: Final = 3  # per table in a sentence
_UNREADABLE: Final = (NotFoundError, CorruptStateError, EnvelopeError)  # none of these may hide a conflict


class Batch(NamedTuple):
    """A source of many conflicts: a migration to one version, one column's equal counts, or one file's accident."""

    schema: str
    version: AppVersion | None = None
    table: str = ""  # these two are set for equal counts
    column: str = ""
    copy: str = ""  # for an accident, the name of the file's copy


class Removal(NamedTuple):
    """The words for what a delete did to a row. A key change replicates as a delete of the old key."""

    verb: str = "deleted"  # desk ... the row
    state: str = "deleted"  # the row was ...
    new_key: str = ""  # if it is certain


DELETED: Final = Removal()
_MOVED: Final = Removal("changed the key of", "given another key")
REWRITTEN: Final = Removal("rewrote", "rewritten")  # its id has another token, so it may be another row's
_UNKNOWN: Final = Removal("deleted or changed the key of", "deleted or given another key")


class Group(msgspec.Struct, frozen=True):
    """Conflicts with one cause, starting with the one that decides the others. `row` is where the cause lies."""

    row: RowId
    entries: list[Conflict]

    @property
    def lead(self) -> Conflict:
        return self.entries[0]

    @property
    def described(self) -> list[Conflict]:
        """The conflicts to name, without a version's parts, or an orphan whose edit would be named twice."""
        if self.lead.is_part_list:
            return [each for each in self.entries if each.is_part_list]
        deleted = {each.row for each in self.entries if each.kind is Kind.DELETE}
        return [each for each in self.entries if each.kind is not Kind.ORPHAN or each.row not in deleted]

    @property
    def ids(self) -> list[str]:
        return [each.id.hex() for each in self.entries]


def text_id(cause: object) -> str:
    return blake3_256(ascii(cause).encode())[:ID_BYTES].hex()


class Causes:
    """Groups and describes the conflicts of one snapshot."""

    def __init__(self, tx: Tx, membership: Membership, labels: Labels | None = None, *, thorough: bool = False) -> None:
        self.tx, self.labels, self.thorough = tx, labels or Labels(), thorough
        self.family = RowFamily(tx, thorough=thorough)
        self.rows_behind = RowsBehind(tx)
        self.name = cache(self._name)
        self._membership = membership
        self._tables = TableNumbers()
        self._needed_parents = cache(self._find_needed_parents)
        self._missing_parent = cache(self._find_missing_parent)

    # --- Grouping

    def group_id(self, entry: Conflict) -> str:
        """Return a text that is equal for conflicts with one cause."""
        return text_id(self.cause(entry))

    def cause(self, entry: Conflict) -> Hashable:
        entry = self.deciding_list(entry) or entry
        cause: Hashable = entry.id  # a decided conflict, a cycle or a rival child is a group of its own
        if entry.is_undecided and entry.kind is not Kind.CYCLE and not entry.detail.is_rival_child:
            kind = (self.hiding_cause(entry) or entry).kind
            # The id is a hash of this text, so a plain tuple keeps it the same in every release.
            cause = (tuple(self.root(entry)), entry.column, Kind.DELETE if kind is Kind.ORPHAN else kind)
        return cause

    def deciding_list(self, entry: Conflict) -> Conflict | None:
        """Return the conflict about a list of parts, if choosing one of its versions decides this one too."""
        if not (self._part_lists and entry.is_undecided) or entry.is_part_list:
            return None
        if (top := self.missing_root(entry)) != entry.row:  # it lies below a part that a version has deleted
            return next((each for each in self._part_lists.get(top, ()) if each.row != top), None)
        is_number = entry.column and all(isinstance(each.value, int | float | None) for each in entry.sides)
        lists = [each for each in self._part_lists.get(entry.row, ()) if is_number or each.row != entry.row]
        versions = [side.rank for each in lists for side in each.sides]
        # Restoring a part repeats its values outside a version, and a count then conflicts with itself.
        writes = [side.rank for side in entry.sides if entry.column or side.is_write]
        found = [any(part_lists.is_in_version(each, version) for version in versions) for each in writes]
        is_repeat = any(found) and entry.ours.value == entry.theirs.value
        return lists[0] if lists and entry.between_events and (all(found) or is_repeat) else None

    def decided_by_list(self, entry: Conflict) -> list[Conflict]:
        """Return the other open conflicts that choosing one of a list's versions decides."""
        of_rows = (x for row in (entry.row, *self.listed_parts(entry)) for x in conflict_store.of_row(self.tx, row))
        found = {each.id: each for each in (*of_rows, *conflict_store.about_rows(self.tx))}
        return [each for each in found.values() if not each.is_part_list and self.cause(each) == self.cause(entry)]

    def listed_parts(self, entry: Conflict) -> list[RowId]:
        """Return the rows that any version of a contested list has."""
        lists = (each for each in conflict_store.of_row(self.tx, entry.row) if each.column == entry.column)
        ranks = dict.fromkeys(side.rank for each in (entry, *lists) for side in each.sides)
        return sorted({row for rank in ranks for row in part_lists.rows_in(self.tx, entry.column or "", rank)})

    @cached_property
    def _part_lists(self) -> dict[RowId, list[Conflict]]:
        """The open conflicts about a list of parts, by their parent and by each row that one of the versions has."""
        found = defaultdict(list)
        for entry in conflict_store.about_part_lists(self.tx):
            for row in (entry.row, *self.listed_parts(entry)):
                found[row].append(entry)
        return dict(found)

    def hiding_cause(self, entry: Conflict) -> Conflict | None:
        """Return the conflict that hides an orphan's ancestor. Without one, the cause is that ancestor's delete."""
        return self._hiding_conflict(self.root(entry)) if entry.kind is Kind.ORPHAN and entry.is_undecided else None

    def deciding_rows(self, entry: Conflict) -> set[RowId]:
        """Return the rows whose values, deletion or hiding decide a conflict's cause."""
        found: set[RowId] = set()
        row: RowId | None = entry.row
        followed = set()
        while entry.kind in (Kind.DELETE, Kind.ORPHAN) and row is not None and row not in followed:
            followed.add(row)
            if parents := self._needed_parents(row):
                found.update(parents, [row])
            row = self._missing_parent(row)
        return found

    def groups(self, named: Sequence[Conflict]) -> list[Group]:
        """Return the groups of some conflicts, in their order, each with all the open conflicts of its cause."""
        by_group_id: dict[str, dict[bytes, Conflict]] = {self.group_id(each): {} for each in named}
        for entry in (*named, *self._related(named)):
            if (group := by_group_id.get(self.group_id(entry))) is not None:
                group[entry.id] = entry
        return [self._group(each) for each in by_group_id.values()]

    def batch(self, entries: Iterable[Conflict]) -> Batch | None:
        """Return the batch to which one of a group's open conflicts belongs, or None."""
        listed = [each for each in entries if each.is_open]
        for each in listed:
            if each.id in self.accidents:
                return self.accidents[each.id]
        for each in filter(self.is_equal_count, listed):
            return Batch(self.schema(each.row), table=self.table(each.row), column=each.column or "")
        # A file that holds an edit back has no event for its own value. The repeat of that conflict has.
        repeats = (x for each in listed if each.active for x in conflict_store.joined_with(self.tx, each.id))
        found = (self.migration_at(x.table_no, (x.ours.rank, x.theirs.rank)) for x in chain(listed, repeats))
        return next(filter(None, found), None)

    def is_equal_count(self, entry: Conflict) -> bool:
        """Return whether both sides of a conflict have one number, and it is in doubt only because both may count."""
        column, value = entry.column, entry.ours.value
        if column is None or entry.is_unconverted or entry.detail.doubts_total:
            return False
        if not may_count(value) or value != entry.theirs.value or self.deciding_list(entry):
            return False
        if declared_rules.in_effect(self.tx, entry.table_no, {}).get(column) is MergeRule.SUM:
            return True
        # Equal references can mean two rows, and a migration's result can have another unit.
        is_migrated = self.migration_at(entry.table_no, (entry.ours.rank, entry.theirs.rank))
        return not is_migrated and column not in self.parent_names(entry.row, {column: value})

    def migration_at(self, table_no: int, ranks: Iterable[Rank]) -> Batch | None:
        """Return the migration with which one of a table's writes was captured, preferring the later write."""
        table = self._mesh_table(table_no)
        for rank in sorted(ranks, reverse=True):
            if table and (period := table.period(rank)) and period.starts_with(hlc_of_rank(rank)):
                return Batch(self._tables.numbered(self.tx, table_no).schema, period.version)
        return None

    def _mesh_table(self, table_no: int) -> MeshTable | None:
        entry = self._tables.numbered(self.tx, table_no)
        return self._mesh.tables.get((entry.schema, entry.name)) if self._mesh else None

    @cached_property
    def accidents(self) -> dict[bytes, Batch]:
        """The batch of each open conflict that an accident of a file has caused, by its ID."""
        return {
            conflict_id: Batch(file.options.schema, copy=accident.copy)
            for file in adopted_files.read_all(self.tx)
            for accident in file.state.accidents
            for conflict_id in conflict_store.of_accident(self.tx, file.no, self._site, accident)
        }

    def file_side(self, entry: Conflict) -> Side:
        """Return what the file had in an accident's conflict: a value without an event, or else this device's last."""
        return max(entry.sides, key=lambda side: (side.site == self._site, not any(side.event_id), side.rank))

    @cached_property
    def _site(self) -> bytes:
        return meta.read_bytes(self.tx, meta.SITE)

    @cached_property
    def adopted_tables(self) -> Container[int]:
        return pending_rows.adopted_tables(self.tx)

    @cached_property
    def hidden_rows(self) -> set[RowId]:
        """The rows that a file hides, or shows in another version than the store's."""
        return {each.row for each in conflict_store.select(self.tx, "active")}

    @cached_property
    def _mesh(self) -> MeshSchema | None:
        try:
            return MeshSchema(self.tx)
        except _UNREADABLE:
            return None

    def is_missing(self, row: RowId) -> bool:
        """Return whether a row is deleted, or hidden in its file."""
        state = row_states.get(self.tx, *row)
        return state is None or not state.exists or self._hiding_conflict(row) is not None

    def _related(self, named: Sequence[Conflict]) -> list[Conflict]:
        """Return the open conflicts that may share a cause with these."""
        kinds = {each.kind for each in named}
        found = [each for row in dict.fromkeys(x.row for x in named) for each in conflict_store.of_row(self.tx, row)]
        lists = {each.id: each for each in (self.deciding_list(x) or x for x in named) if each.is_part_list}
        for each in lists.values():
            found += [*conflict_store.of_row(self.tx, each.row), *self.decided_by_list(each)]
        if Kind.ORIGIN in kinds:
            found += versions.open_conflicts(self.tx)
        # The remaining kinds can involve parents and children, in any table.
        if kinds - {Kind.CELL, Kind.ORIGIN, Kind.CYCLE}:
            found += conflict_store.about_rows(self.tx)
        return found

    def _group(self, members: dict[bytes, Conflict]) -> Group:
        """Order the conflicts of one cause, starting with those about its root row."""
        first = next(iter(members.values()))
        root = self.root(first)
        if hiding := self.hiding_cause(first):
            members[hiding.id] = hiding  # it may be closed, and still hides the children
        entries = sorted(members.values(), key=lambda x: (x.row != root, not x.is_part_list, x.row, x.write.rank))
        return Group(root, entries)

    def root(self, entry: Conflict) -> RowId:
        """Return the row in which a conflict's cause lies."""
        return self.missing_root(self.deciding_list(entry) or entry)

    def missing_root(self, entry: Conflict) -> RowId:
        """Return the topmost of the missing ancestors that explain a conflict, or else its own row."""
        path = [entry.row]
        if entry.kind not in (Kind.DELETE, Kind.ORPHAN) or not entry.is_undecided or entry.detail.is_rival_child:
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

    def _find_needed_parents(self, row: RowId) -> list[RowId]:
        """Return the other rows that a row cannot do without."""
        try:
            return [each for key, each in self.family.parents(row) if key.on_delete != "SET NULL" and each != row]
        except _UNREADABLE:
            return []

    def _find_missing_parent(self, row: RowId) -> RowId | None:
        """Return the first deleted or hidden parent that a row cannot do without, or None."""
        try:
            return next(filter(self.is_missing, self._needed_parents(row)), None)
        except _UNREADABLE:
            # Damaged data must not keep the conflict from being listed.
            return None

    def _hiding_conflict(self, row: RowId) -> Conflict | None:
        """Return the conflict that keeps a row out of its file, or None."""
        for entry in (each for each in conflict_store.of_file_row(self.tx, row) if each.active):
            # The file still shows the row if only a cell is held back, if it was merged into a duplicate, or if an
            # earlier valid version, the second side, is used instead.
            shows_valid_version = entry.kind is Kind.INVALID and entry.sides[1].is_write
            if entry.kind not in (Kind.CELL, Kind.DUPLICATE) and not shows_valid_version:
                return entry
        return None

    # --- Names

    def device(self, side: Side) -> str:
        return self._devices.get(side.site) or short_text(side.site)

    def schema(self, row: RowId) -> str:
        return self._tables.numbered(self.tx, row.table_no).schema

    def table(self, row: RowId) -> str:
        return self._tables.numbered(self.tx, row.table_no).text

    def noun(self, row: RowId) -> str:
        return self.labels.noun(self.table(row))

    def column(self, row: RowId, name: str | None) -> str:
        return self._parts_noun(row, name) if is_part_list(name) else self.labels.column(self.table(row), name or "")

    def _parts_noun(self, row: RowId, column: str) -> str:
        listed = part_lists.decode_untrusted(self.values(row).get(column))
        table = listed and self._tables.entry(self.tx, listed.schema, listed.table)
        return self.labels.several(table.text) if table else "parts"

    def phrase(self, row: RowId) -> str:
        """Name a row in a sentence: `the recipe “Bread”`."""
        return f"the {self.labels.one(self.table(row))} {self.name(row)}"

    def phrases(self, rows: Iterable[RowId]) -> str:
        """Name any number of rows in a sentence, by table."""
        by_table, parts = defaultdict(list), []
        for row in rows:
            by_table[row.table_no].append(row)
        for group in by_table.values():
            names = ", ".join(map(self.name, group[:_NAMED_ROWS])) + (", …" if len(group) > _NAMED_ROWS else "")
            plural = self.labels.several(self.table(group[0]))
            parts.append(self.phrase(group[0]) if len(group) == 1 else f"{len(group):,} {plural} ({names})")
        return " and ".join(parts)

    def values(self, row: RowId) -> dict[str, Any]:
        """Return a live or deleted row, or only its key if it cannot be read."""
        try:
            return self.family.last_values(row)
        except _UNREADABLE:
            return queries.key_of(row.key)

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

    def destination(self, entry: Conflict, side: Side) -> str:
        """Say where one side of a cycle has moved its row: `“Work” into “Home”`."""
        row = entry.row if side is entry.sides[0] else entry.rival
        cells = side.value if isinstance(side.value, dict) else {}
        # A side's cells are its row's key and the foreign key that it changed.
        foreign_key = cells.keys() - queries.key_of(row.key).keys()
        parents = (name for column, name in self.parent_names(row, cells).items() if column in foreign_key)
        return f"{self.name(row)} into {next(parents, 'another row')}"

    def _name(self, row: RowId) -> str:
        return self.name_with(row, self.values(row))

    def name_with(self, row: RowId, values: dict[str, Any]) -> str:
        return self.labels.row(self.table(row), queries.key_of(row.key), values, self._readable_parents(row))

    def _readable_parents(self, row: RowId) -> Iterator[str]:
        names = (readable_name({}, self.values(each)) for each in self._needed_parents(row))
        yield from filter(None, names)

    @cached_property
    def _devices(self) -> dict[bytes, str]:
        """The name of each site, with its short ID if several have that name."""
        sites = [each for each in named_sites(self.tx, self._membership.members()) if each.name]
        uses = Counter(each.name for each in sites)
        return {each.site: each.name + (f" {short_text(each.site)}" if uses[each.name] > 1 else "") for each in sites}

    # --- What happened

    def removal(self, row: RowId, delete: Rank | None = None) -> Removal:
        """Return what one of a row's deletes did, by default its last."""
        if delete is None and (state := row_states.get(self.tx, *row)):
            delete = state.tombstone
        if delete is None:
            return DELETED
        entry = self._tables.numbered(self.tx, row.table_no)
        try:
            found = key_marks.read(self.tx, SiteNumbers(), (entry.schema, entry.name), row.key, delete)
        except _UNREADABLE:
            return DELETED
        if found.written is None or found.written == row.key:
            return DELETED
        if found.is_marked and before_token(found.written) == before_token(row.key):
            return REWRITTEN
        if found.is_marked:
            return _MOVED._replace(new_key=key_text(without_internal(queries.key_of(found.written))))
        return DELETED if found.is_logged else _UNKNOWN

    def outdated_copies(self, entry: Conflict) -> set[str]:
        """Return the columns in which a deleted row's edit has only a rename's copy of a value that was replaced.

        They are no part of the edit, so the conflict neither lists nor restores them.
        """
        ranks = entry.write.cells if entry.kind is Kind.DELETE else None
        if not (ranks and (table := self._mesh_table(entry.row.table_no))):
            return set()
        renames = [(name, former) for name, former in table.renames() if name in ranks]
        writes = {x.rank: x.columns for x in whole_rows.history(self.tx, *entry.row) if x.columns} if renames else {}
        outdated = set()
        for name, former in renames:
            copy, originals = writes.get(ranks[name], {}), (each[former] for each in writes.values() if former in each)
            if name in copy and table.is_outdated_copy(ranks[name], copy[name], originals):
                outdated.add(name)
        return outdated

    def removal_in(self, group: Group) -> Removal:
        """Return what became of the row that a group's edits or orphans are in conflict with."""
        lead = group.lead
        if lead.kind not in (Kind.DELETE, Kind.ORPHAN):
            return DELETED
        return self.removal(group.row, lead.delete.rank if lead.row == group.row else None)

    def summary(self, entry: Conflict) -> str:
        """Say in one sentence what the two devices did."""
        row, noun, (first, second) = entry.row, self.noun(entry.row), map(self.device, entry.sides)
        column = self.column(row, entry.column)
        match entry.kind:
            case _ if entry.detail.used_stale_id:
                text = f"{first} changed {self.phrase(row)} by an id that sync had moved, perhaps meaning another"
            case Kind.CELL if entry.detail.is_leftover:
                added = self.value_text(row, entry.column or "", entry.ours.value)
                text = f"On {second}, {self.phrase(row)} referred to a missing row, whose id {first} gave to {added}"
            case Kind.CELL if entry.is_part_list:
                text = f"{first} and {second} both changed the {column} of {self.phrase(row)}"
            case Kind.CELL if entry.is_unconverted:
                text = f"A migration converted {column}, but missed {self.phrase(row)}"
            case Kind.CELL if entry.is_computed_total:
                text = f"Rows behind {column} were merged, hidden or restored, so triggers compute another value"
            case Kind.CELL if entry.detail.is_unchecked_row:
                text = (
                    f"The node could not check {column} after it merged, hid or restored {self.phrase(row)}. "
                    "Correct that total in the application if it is wrong, and dismiss this"
                )
            case Kind.CELL if entry.detail.doubts_total:
                text = f"Rows behind {column} were merged, hidden or restored, and the node could not check it"
            case Kind.CELL:
                text = self._cell_summary(entry)
            case Kind.DELETE if entry.is_suspected_delete:
                text = f"{first}'s file lacked {self.phrase(row)}"
            case Kind.DELETE if entry.detail.is_rival_child:
                text = f"{first}'s {noun} got the same key as another, because their parents had one id"
            case Kind.DELETE if entry.detail.is_left_out:
                text = f"A migration changed the primary key while {self.phrase(row)} was hidden, and left it out"
            case Kind.DELETE:
                # A side without an event ID is a row that a file still had, and not a write.
                did = "edited" if any(entry.write.event_id) else "kept"
                deleter, writer = self.device(entry.delete), self.device(entry.write)
                removed = self.removal(row, entry.delete.rank).verb
                text = (
                    f"{deleter} both {removed} and {did} {self.phrase(row)}"
                    if deleter == writer
                    else f"{deleter} {removed} {self.phrase(row)} while {writer} {did} it"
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
            case Kind.DUPLICATE if entry.detail.has_chosen_key:
                text = f"{first} changed the key of {self.phrase(row)}, and {second}'s equal {noun} has another"
            case Kind.DUPLICATE if first == second:
                text = f"{first} added {self.phrase(row)} twice, and the two were merged"
            case Kind.DUPLICATE:
                text = f"{second} and {first} each added {self.phrase(row)}, and the two were merged"
            case Kind.INVALID:
                problem = entry.detail.refusal
                text = f"{first} wrote a version of {self.phrase(row)} that the database refuses ({problem})"
            case Kind.CYCLE:
                one, other = (self.destination(entry, side) for side in entry.sides)
                link = "and" if first == second else f"while {second} moved"
                text = f"{first} moved {one} {link} {other}, so each ended up inside the other"
            case Kind.ORIGIN:
                text = f"{first} and {second} have different versions of {self.phrase(row)}"
        return f"{text}."

    def _cell_summary(self, entry: Conflict) -> str:
        """Say what each device wrote. Omit the values if one is unavailable or too long, or if they look the same."""
        column, (first, second) = self.column(entry.row, entry.column), map(self.device, entry.sides)
        one, other = (self.value_text(entry.row, entry.column or "", x.value) if x.kept else "" for x in entry.sides)
        shows_values = one and other and one != other
        if first == second:  # as from two threads, or before and after a restore
            if others := self._replaced_devices(entry):
                earlier, later = (one, other) if entry.ours.rank < entry.theirs.rank else (other, one)
                steps = f"set {column} to {earlier} while {others} changed it too, and {first} then set it to {later}"
                return f"{first} {steps}" if shows_values else f"{first} and {others} changed {column}"
            if self.is_equal_count(entry):
                return f"{first} changed {column} to {one} twice"
            return f"{first} wrote two competing values for {column}" + (f": {one} and {other}" if shows_values else "")
        if shows_values:
            return f"{first} set {column} to {one} while {second} set it to {other}"
        return f"{first} and {second} both changed {column}" + (f" to {one}" if self.is_equal_count(entry) else "")

    def _replaced_devices(self, entry: Conflict) -> str:
        """Name the other devices whose writes only the later of one device's two conflicting writes includes."""
        try:
            table = open_replicated_table(self.tx, self._tables.numbered(self.tx, entry.table_no))
            ranks = sorted(side.rank for side in entry.sides)
            events = list(filter(None, (lookup_event(self.tx, SiteNumbers(), rank) for rank in ranks)))
            if isinstance(table, str) or len(events) < len(ranks):
                return ""
            reader = HeadReader(self.tx, SiteNumbers(), table, Periods(schema_records.announcements(self.tx)))
            earlier, later = (reader.write_of(event).included(entry.column) for event in events)
        except _UNREADABLE:
            return ""
        others = (site for site in self._devices if site != entry.ours.site)
        return " and ".join(self._devices[site] for site in others if later.last_of(site) > earlier.last_of(site))

    def _verb(self, entry: Conflict) -> str:
        """Return "added" if the conflicting write inserted the row, or else "edited"."""
        try:
            first = event_log.first_of_row(self.tx, *entry.row)
        except _UNREADABLE:
            first = None
        return "added" if first and first.rank == entry.write.rank else "edited"

    def _absent_parent(self, entry: Conflict) -> str:
        """Name an orphan's parent in a sentence, with the reason why it is missing."""
        parent = self._missing_parent(entry.row)
        if parent is None:
            return "a row that was deleted, hidden or had not arrived"
        hiding = self._hiding_conflict(parent)
        if hiding is None or hiding.kind is Kind.DELETE:
            return f"{self.phrase(parent)} that {self.device(entry.delete)} {self.removal(parent).verb}"
        return f"{self.phrase(parent)} that is hidden"

    def _clash(self, entry: Conflict) -> str:
        """Name the unique value that two rows share: `the name “Bread”`."""
        # `clashing` has the unique columns, and is empty if none were recorded.
        row, values = entry.row, entry.detail.first.value
        names = entry.detail.clashing if self.labels.shows_keys or entry.kind is not Kind.SAME_ID else ()
        cells = (f"{self.column(row, name)} {self.value_text(row, name, values.get(name))}" for name in names)
        return f"the {' and '.join(cells) or ('same id' if entry.kind is Kind.SAME_ID else 'same value')}"
