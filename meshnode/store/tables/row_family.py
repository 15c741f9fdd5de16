"""Find the parents and children of adopted rows, live or deleted, which resolving a conflict may bring back.

A row is identified by its table number and encoded key. A cascading delete is all in one changeset.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import takewhile
from typing import Any, Final

from meshnode.codec import cbor
from meshnode.merge.rows import RowState
from meshnode.model.changeset import mark_of
from meshnode.model.collations import comparable_text
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.hlc import Hlc, Rank, hlc_of_rank
from meshnode.model.schema_records import ForeignKey, TableDefinition
from meshnode.model.tokens import is_internal, parent_name, without_internal
from meshnode.store.log import event_log, schema_records
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers, TableNumbers
from meshnode.store.tables import pending_rows, queries, row_states, token_keys, whole_rows
from meshnode.store.tables.definition import quote
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.queries import key_of

# One changeset can hold days of transactions, so deletes count as one action only if they are also this close.
_TOGETHER_MS: Final = 1000
_QUICK_EVENTS: Final = 5000
_INTEGER: Final = re.compile(r"[+-]?[0-9]{1,18}")  # up to 18 digits always fit in 64 bits
type Key = dict[str, Any]

_KEYS_AT_ONCE: Final = 1000


class RowFamily:
    """Follows the foreign keys of one snapshot. Only references to a primary key count.

    Unless it is `thorough`, it does not search very large deletes for children, and counts them in `skipped`.
    """

    def __init__(self, tx: Tx, *, thorough: bool = False) -> None:
        self.skipped = 0
        self._tx = tx
        self._thorough = thorough
        self._numbers = TableNumbers()
        self._views: dict[int, queries.Table] = {}
        self._searched: set[tuple[bytes, int]] = set()  # changesets, and the times around which they were read
        self._indexed_positions: set[int] = set()  # log positions
        self._deleted_children: dict[tuple[bytes, RowId], list[tuple[RowId, Rank]]] = defaultdict(list)

    def last_values(self, row: RowId) -> dict[str, Any]:
        """Return a row's key and values, even those that a delete took. Raises NotFoundError if its table is gone."""
        table_no, key_bytes = row
        key = queries.key_of(key_bytes)
        view = self._view(table_no)
        stored = view.find(key) if view.destination.resolves(key) else None
        cells = {}
        if stored is None or stored.row is None or stored.state.tombstone is not None:  # the table may lack some values
            cells = whole_rows.undeleted(reversed(self._latest_events(row, view.destination.columns)))
        if stored is not None and stored.row is not None:  # the log may lack some, after an eviction
            cells.update({name: each for name, each in stored.row.columns.items() if name not in stored.row.cleared})
        return {**cells, **key}

    def _latest_events(self, row: RowId, columns: Iterable[str]) -> list[Event]:
        """Return a row's events, newest first, until they have written all of these columns."""
        events, unwritten = [], set(columns)
        for _, event in event_log.newest_of_row(self._tx, *row):
            events.append(event)
            unwritten.difference_update(event.columns or ())
            if not unwritten:
                break
        return events

    def parents(self, row: RowId, cells: Mapping[str, Any] | None = None) -> Iterator[tuple[ForeignKey, RowId]]:
        """Yield the rows that a row refers to, or would refer to with these cells."""
        for reference, rows in self._possible_parents(row, cells or {}):
            yield reference, rows[0]  # if several share the id, the one whose token the row names comes first

    def children(self, parents: Collection[RowId]) -> Iterator[RowId]:
        """Yield the live rows that refer to one of these. This scans each table that may refer to them."""
        parent_keys = pending_rows.by_table(parents)
        for table_no, references in self._references.items():
            for reference, parent_no in references:
                if parent_no in parent_keys:
                    yield from self._referring_rows(table_no, reference, parent_no, parent_keys[parent_no])

    def _referring_rows(
        self, table_no: int, reference: ForeignKey, parent_no: int, parent_keys: Iterable[bytes]
    ) -> list[RowId]:
        """Return a table's live rows in which this foreign key names one of the encoded parent keys."""
        table = self._view(table_no).destination
        if not set(reference.columns) <= {*table.columns, *table.key_names}:
            return []  # a local or generated column, which the store lacks
        fold, names = self._spellings[parent_no].fold, reference.parent_columns
        wanted = {tuple(fold(name, key.get(name)) for name in names) for key in map(queries.key_of, parent_keys)}
        key_names = [each.name for each in table.key]
        columns = ", ".join(map(quote, [*key_names, *reference.columns]))
        rows = self._tx.execute(f"SELECT {columns} FROM {table.quoted}")  # noqa: S608
        start = len(key_names)
        matching = (row for row in rows if _refers_to(tuple(map(fold, names, row[start:], strict=False)), wanted))
        return [RowId(table_no, cbor.encode(dict(zip(key_names, row, strict=False)))) for row in matching]

    def deleted_with(self, row: RowId, delete: Rank) -> list[RowId]:
        """Return the descendants that were deleted together with a row, and not again since. Parents come first."""
        found = {row: None}  # an ordered set
        todo = [(row, delete)]
        while todo:
            children = [each for each in self._children_deleted_with(*todo.pop()) if each[0] not in found]
            found.update((child, None) for child, _ in children)
            todo += children
        return list(found)[1:]

    def repeated_deletes(self, row: RowId, delete: Rank) -> list[Rank]:
        """Return a delete and its author's directly preceding ones.

        An author deletes a deleted row again when it signs a value that lost to the delete (protocol §27.1).
        """
        earlier = (event for _, event in event_log.newest_of_row(self._tx, *row) if event.rank < delete)
        repeated = takewhile(lambda event: event.columns is None and event.site == delete[SITE_OF_RANK], earlier)
        return [delete, *(event.rank for event in repeated)]

    def with_deleted_relatives(self, rows: Iterable[RowId]) -> set[RowId]:
        """Return these rows, their deleted ancestors, and the descendants that were deleted with any of those."""
        relatives = set(rows)
        todo = list(relatives)
        while todo:
            possible = {each for _, parents in self._possible_parents(todo.pop(), {}) for each in parents} - relatives
            deleted = [*filter(self._is_deleted, possible)]
            relatives.update(deleted)
            todo += deleted
        for row in [each for each in relatives if each.table_no in self._parent_tables]:
            for _, event in event_log.of_row(self._tx, *row):
                if event.columns is None:  # a delete
                    relatives.update(self.deleted_with(row, event.rank))
        return relatives

    def _view(self, table_no: int) -> queries.Table:
        if table_no not in self._views:
            entry = self._numbers.numbered(self._tx, table_no)
            self._views[table_no] = queries.Table(self._tx, entry.schema, entry.name)
        return self._views[table_no]

    def _is_deleted(self, row: RowId) -> bool:
        """Return whether a row is deleted, or came back with only the columns of a concurrent edit."""
        state = row_states.get(self._tx, *row)
        columns = (each.name for each in self._definitions[row.table_no].columns if not is_internal(each.name))
        return state is not None and not (state.exists and whole_rows.is_whole(state, columns))

    def _children_deleted_with(self, row: RowId, delete: Rank) -> list[tuple[RowId, Rank]]:
        """Return the children that were deleted in the same changeset and at about the same time, with the ranks."""
        site, hlc = delete[SITE_OF_RANK], hlc_of_rank(delete)
        mark = mark_of(site, hlc)  # the clock encodes the changeset; None if the event has none
        if mark is None or row.table_no not in self._parent_tables:
            return []
        if (mark.changeset, hlc.physical) not in self._searched and self._index_deletes(site, hlc):
            self._searched.add((mark.changeset, hlc.physical))
        children = self._deleted_children[mark.changeset, row]
        return [each for each in children if abs(hlc_of_rank(each[1]).physical - hlc.physical) <= _TOGETHER_MS]

    def _index_deletes(self, site: bytes, hlc: Hlc) -> bool:
        """Index by parent the rows that a changeset deleted around a clock. Return False if there are too many."""
        site_no = SiteNumbers().find(self._tx, site)
        # SQLite takes -1 for no limit. One event beyond the limit shows that there are too many.
        limit = -1 if self._thorough else _QUICK_EVENTS + 1
        found = [] if site_no is None else event_log.of_changeset_near(self._tx, site_no, hlc, _TOGETHER_MS, limit)
        if len(found) == limit:
            self.skipped += 1
            return False
        for position, table_no in found:
            # Searched periods may overlap. A table without foreign keys has no parents.
            if position in self._indexed_positions or not self._references.get(table_no):
                continue
            self._indexed_positions.add(position)
            event = event_log.read_row(self._tx, position)
            if event is None or event.columns is not None or (mark := mark_of(site, event.hlc)) is None:
                continue  # not a delete within a changeset
            child = RowId(table_no, cbor.encode(event.key))
            if (state := row_states.get(self._tx, *child)) and state.tombstone == event.rank:  # not deleted again since
                for _, parents in self._possible_parents(child, {}):
                    # A token names one row. Otherwise the parent is whichever spelling the changeset has deleted.
                    has_token = is_internal(self._definitions[parents[0].table_no].key[-1].name)
                    for parent in parents[:1] if has_token else parents:
                        self._deleted_children[mark.changeset, parent].append((child, event.rank))
        return True

    def _possible_parents(self, row: RowId, cells: Mapping[str, Any]) -> Iterator[tuple[ForeignKey, list[RowId]]]:
        """Yield each foreign key of a row, after `cells` are applied, with the rows that it can name."""
        references = self._references.get(row.table_no, ())
        values = {**self.last_values(row), **cells} if references else {}
        for reference, no in references:
            if keys := self._parent_keys(no, reference, values):
                yield reference, [RowId(no, key) for key in keys]

    def _parent_keys(self, table_no: int, reference: ForeignKey, child: Mapping[str, Any]) -> list[bytes]:
        """Return the keys of the rows that a foreign key can name. The one whose token it names comes first."""
        key_names = [each.name for each in self._definitions[table_no].key]
        if set(reference.parent_columns) != {name for name in key_names if not is_internal(name)}:
            return []  # it refers to something other than the primary key
        token_column = key_names[-1]
        wanted: list[Any] = [child.get(name) for name in reference.columns]
        keys: list[bytes] = []
        for values in (wanted, _as_integers(wanted)):  # the child may hold '7' or 7.0 for the key 7
            if not all(type(value) in (int, str, bytes) for value in values):
                continue  # a null or a float is never part of a key
            for key in self._spellings[table_no].find(dict(zip(reference.parent_columns, values, strict=True))):
                if not is_internal(token_column):  # the parent's key has no token
                    keys += row_states.load(self._tx, table_no, [cbor.encode(key)])
                    continue
                for token, _ in token_keys.rows_with_key(self._tx, table_no, key):
                    # A hidden cell of the child records the full key of the parent that its writer meant.
                    is_named = child.get(parent_name(reference.columns)) == cbor.encode([*values, token])
                    keys.insert(0 if is_named else len(keys), cbor.encode({**key, token_column: token}))
        return [*dict.fromkeys(keys)]

    @cached_property
    def _spellings(self) -> dict[int, KeySpellings]:
        """Each table's lookup of keys under the collations that its file has."""
        files = {no: each.file for no, each in self._definitions.items() if each.file}
        return {no: KeySpellings(self._tx, no, file.key_collations) for no, file in files.items()}

    @cached_property
    def _definitions(self) -> dict[int, TableDefinition]:
        """The adopted tables as this device has them, by number."""
        tx, site = self._tx, meta.read_bytes(self._tx, meta.SITE)
        entries = {no: self._numbers.numbered(tx, no) for no in pending_rows.adopted_tables(tx)}
        found = {no: schema_records.definition_by(tx, site, each.schema, each.name) for no, each in entries.items()}
        return {no: definition for no, definition in found.items() if definition is not None}

    @cached_property
    def _references(self) -> dict[int, list[tuple[ForeignKey, int]]]:
        """Each table's foreign keys, with the numbers of the tables that they refer to."""
        # Only adopted tables have a `file`, with the file's number and the table's name in it. A reference to a table
        # that is not replicated is left out.
        files = {no: each.file for no, each in self._definitions.items() if each.file}
        named = {(file.file, file.name): no for no, file in files.items()}
        return {
            no: [(each, named[file.file, each.parent]) for each in file.references if (file.file, each.parent) in named]
            for no, file in files.items()
        }

    @cached_property
    def _parent_tables(self) -> set[int]:
        return {no for references in self._references.values() for _, no in references}


def _refers_to(values: tuple[Any, ...], keys: Collection[tuple[Any, ...]]) -> bool:
    """Return whether a foreign key's values name one of the keys. Only text needs converting, since 7.0 equals 7."""
    return values in keys or (str in map(type, values) and tuple(_as_integers(values)) in keys)


def _as_integers(values: Sequence[Any]) -> list[Any]:
    """Convert values as an integer key does, which takes '7' and 7.0 for 7."""
    texts = (str(value).removesuffix(".0") if type(value) in (str, float) else "" for value in values)
    return [int(text) if _INTEGER.fullmatch(text) else value for text, value in zip(texts, values, strict=True)]


class KeySpellings:
    """The spellings of one table's keys, for one transaction.

    `collations` has the name and collation of each key column that is not compared byte for byte. Without any, a key
    has only one spelling, and nothing is read. Otherwise the first search reads all the table's keys.

    The store compares keys byte for byte, but an application's file may not: with NOCASE, a child that refers to 'WORK'
    belongs to the row 'Work'. The store has several spellings of a key if a row was deleted and inserted again in
    another case, or if two devices inserted it concurrently.
    """

    def __init__(self, tx: Tx, table_no: int, collations: Iterable[tuple[str, str]]) -> None:
        self._tx = tx
        self._table_no = table_no
        self._collations = dict(collations)

    def fold(self, column: str, value: Any) -> Any:
        """Return the form that all spellings of a key column's value share."""
        if type(value) is str and column in self._collations:
            return comparable_text(value, self._collations[column])
        return value

    def find(self, key: Key) -> list[Key]:
        """Return a key's stored spellings, or else the key itself. They have a token only if `key` has one.

        Live rows come first, starting with `key` itself. Then comes the last to be deleted, which replaced the others.
        """
        if not self._collations:
            return [key]
        wanted = self._folded(key)
        found = []
        for encoded in self._groups.get(self._folded(without_internal(key)), ()):
            stored = key_of(encoded)
            spelling = {name: stored.get(name) for name in key}
            state = row_states.get(self._tx, self._table_no, encoded)
            if state is not None and self._folded(spelling) == wanted:  # the group includes rows with other tokens
                found.append((_precedence(state, is_exact=spelling == key), spelling))
        found.sort(key=lambda each: each[0], reverse=True)
        return [*{cbor.encode(spelling): spelling for _, spelling in found}.values()] or [key]

    def current(self, key: Key, likely: Mapping[str, Any] | None) -> Key:
        """Return the first of a full key's spellings. This needs no search if it is `key`, or the key of `likely`."""
        for row in filter(None, (key, likely)):
            spelling = {name: row[name] for name in key}
            state = row_states.get(self._tx, self._table_no, cbor.encode(spelling))
            if state is not None and state.exists and self._folded(spelling) == self._folded(key):
                return spelling
        return self.find(key)[0]

    def _folded(self, key: Key) -> tuple[Any, ...]:
        return tuple(self.fold(name, key[name]) for name in sorted(key))

    @cached_property
    def _groups(self) -> dict[tuple[Any, ...], list[bytes]]:
        """The table's encoded keys, live or deleted, by their folded values without the token."""
        groups = defaultdict(list)
        for page in row_states.key_pages(self._tx, self._table_no, _KEYS_AT_ONCE):
            for encoded in page:
                groups[self._folded(without_internal(key_of(encoded)))].append(encoded)
        return groups


def _precedence(state: RowState, *, is_exact: bool) -> tuple[bool, bool, Rank]:
    """Return a sort key that is highest for the row which a reference most likely means."""
    return state.exists, state.exists and is_exact, state.tombstone or b""
