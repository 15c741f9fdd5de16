"""Tell a whole row from the remainder that an edit leaves of a deleted row, and recover the rest (protocol §5.10).

Suppose that desk deletes a note, and lap, which is offline, later sets its `done`. The merge brings the row back with
only that column. An application must not be shown this remainder, but it must be shown a new row that reuses the key.

Both are upserts after a delete, so the events do not say which is which. A row counts as inserted again if the device
that deleted it wrote it, or if it has every column that its writer knew. A device that inserts over another's delete
therefore signs a delete of its own first. For older releases, which do not, `_looks_inserted` makes an estimate.
"""

from collections.abc import Iterable, Iterator
from functools import cached_property
from itertools import islice
from typing import Any, Final

from msgspec.structs import replace

from meshnode.merge.rows import RowState
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.hlc import Rank, hlc_of_rank
from meshnode.model.tokens import is_internal
from meshnode.store.blobs import large_values
from meshnode.store.log import event_log, schema_records
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import row_states
from meshnode.store.tables.definition import ReplicatedTable

_SAMPLE: Final = 256  # rows whose columns are taken as examples of an insert

COPIED_WHOLE: Final = bytes(64)
COPIED_INCOMPLETE: Final = bytes(16) + b"\1" * 48
"""Placeholder ranks with which a copy that has no log, such as an attached app's, records the node's verdict."""


def is_whole(state: RowState, columns: Iterable[str]) -> bool:
    """Return whether a live row was never deleted, has all these columns, or was written again by its deleter.

    A write by any other site may be an edit that never saw the delete.
    """
    if state.tombstone is None or all(name in state.columns for name in columns):
        return True
    deleter = state.tombstone[SITE_OF_RANK]
    return any(rank is not None and rank[SITE_OF_RANK] == deleter for rank in (state.upsert, *state.columns.values()))


def was_reinserted(tx: Tx, table_no: int, key: bytes, state: RowState) -> bool:
    """Return whether the log shows that a row's deleter wrote it again. Later edits may have replaced all of that."""
    tombstone = state.tombstone
    return tombstone is not None and any(
        event.rank > tombstone and event.site == tombstone[SITE_OF_RANK]
        for _, event in event_log.of_row(tx, table_no, key)
    )


def needs_delete_first(state: RowState, site: bytes) -> bool:
    """Return whether `site` must sign a delete before it inserts this key, so that peers see an insert, not an edit.

    The only exception is a row that the same site has already deleted.
    """
    return state.exists or state.tombstone is None or state.tombstone[SITE_OF_RANK] != site


class WholeRows:
    """Applies `is_whole` to one table within one snapshot.

    A row needs only the columns that its writer had, so that adding a column never makes a row incomplete.
    """

    def __init__(self, tx: Tx, entry: TableEntry, table: ReplicatedTable) -> None:
        self._tx = tx
        self._entry = entry
        self._table = table

    def is_incomplete(self, key: bytes, state: RowState) -> bool:
        """Return whether the row exists, but only as the remainder of an edit."""
        if not state.exists or is_whole(state, self._table.columns):
            return False
        if state.upsert == COPIED_INCOMPLETE:  # an attached app's copy has no log, only the node's verdict
            return True
        # The writes that show may be edits of a new row, so also look for its insert in the log.
        return not self._is_insert(key, state) and self.first_insert(key, state) is None

    def first_insert(self, key: bytes, state: RowState) -> Rank | None:
        """Return the rank of the write that inserted a deleted row again, which later edits may have overwritten."""
        if state.tombstone is None or state.upsert is None:
            return None
        # An insert writes every column, so it cannot be newer than the oldest write that still shows.
        oldest = min(state.columns.values(), default=state.upsert)
        for _, event in event_log.of_row(self._tx, self._table.no, key):
            if not state.tombstone < event.rank <= oldest:
                continue
            written = dict.fromkeys(self._local_names(event.columns or ()), event.rank)
            if self._is_insert(key, RowState(state.tombstone, event.rank, written)):
                return event.rank
        return None

    def _is_insert(self, key: bytes, state: RowState) -> bool:
        """Return whether the state has all the columns that its last writer's table had."""
        entry, write = self._entry, state.upsert
        assert write is not None
        if is_whole(state, self._table.columns):
            return True
        definition = schema_records.definition_by(self._tx, write[SITE_OF_RANK], entry.schema, entry.name)
        # The writer's published table definition shows its columns only if it was in effect at the time.
        if definition is not None and not definition.removed and definition.issued < hlc_of_rank(write):
            return is_whole(state, self._local_names(column.name for column in definition.columns))
        return self._looks_inserted(key, state, has_definition=definition is not None)

    def _looks_inserted(self, key: bytes, state: RowState, *, has_definition: bool) -> bool:
        """Estimate whether a deleted row was inserted again, when its writer's columns at the time are unknown.

        A conflict with the delete speaks against that, since it shows a write that had not seen the delete.
        """
        if any(is_whole(state, columns) for columns in self._examples):
            return True  # it is as complete as some row that was never deleted
        # ADD COLUMN appends, so a writer with an older schema would have set exactly the first columns.
        lacks_last_columns = state.columns.keys() == set(islice(self._table.columns, len(state.columns) or 1))
        if not has_definition and lacks_last_columns and not has_delete_conflict(self._tx, self._table.no, key):
            return True
        if before := self._columns_before_delete(key, state):
            return is_whole(state, before)
        return not has_delete_conflict(self._tx, self._table.no, key)

    @cached_property
    def _examples(self) -> set[frozenset[str]]:
        """The sets of columns that rows which were never deleted have."""
        states = (state for _, state, _ in row_states.page(self._tx, self._table.no, b"", _SAMPLE))
        return {self._local_names(state.columns) for state in states if state.tombstone is None} - {frozenset()}

    def _columns_before_delete(self, key: bytes, state: RowState) -> frozenset[str]:
        """Return the columns that the row had before its last delete, as far as the log shows."""
        events = (event for _, event in event_log.of_row(self._tx, self._table.no, key))
        return self._local_names(undeleted(each for each in events if each.rank < (state.tombstone or b"")))

    def _local_names(self, names: Iterable[str]) -> frozenset[str]:
        """Return the table's present names for these columns, without internal and unknown ones."""
        current = (self._table.aliases.get(name, name) for name in names)
        return frozenset(name for name in current if name in self._table.columns and not is_internal(name))


def has_delete_conflict(tx: Tx, table_no: int, key: bytes) -> bool:
    """Return whether this device has an unresolved conflict between a write to the row and a delete."""
    query = "SELECT 1 FROM meshnode_conflicts WHERE table_no = ? AND key = ? AND watched = 1 AND column_name IS NULL"
    return bool(tx.execute(query, (table_no, key)).fetchall())


def history(tx: Tx, table_no: int, key: bytes) -> list[Event]:
    """Return the logged events of a row, oldest first, with the large values whose content is here."""
    return [_loaded(tx, event) if event.referring else event for _, event in event_log.of_row(tx, table_no, key)]


def _loaded(tx: Tx, event: Event) -> Event:
    """Return an upsert with its references to large values replaced by their content, where that is here."""
    return replace(event, columns={name: large_values.load(tx, cell) for name, cell in (event.columns or {}).items()})


def histories(tx: Tx, table_no: int, keys: Iterable[bytes]) -> Iterator[tuple[bytes, list[Event]]]:
    return ((key, history(tx, table_no, key)) for key in keys)


def undeleted(events: Iterable[Event], table: ReplicatedTable | None = None) -> dict[str, Any]:
    """Return the cells that a row would have if its last delete had not happened.

    With `table`, return only the cells that it accepts, under their current names.
    """
    deleted: dict[str, Any] = {}
    live: dict[str, Any] = {}
    deleter = None
    for event in events:
        if event.columns is None:
            deleted.update(live)
            live = {}
            deleter = event.site
            continue
        if event.site == deleter:  # it has seen its delete, so this is a new row
            deleted = {}
        live.update(event.columns if table is None else table.accepted(event.columns))
    return {**deleted, **live}
