"""Report the moves that make a row its own ancestor, such as two folders that were each put into the other.

The schema allows a cycle, and some applications make them on purpose. So the rows stay as they are, and a move that
closes a cycle in its own file is signed as *deliberate*. A cycle of several devices' moves is a conflict if none is.
Where the last move has no ancestry to say so, it is one only in the files in which a checkout closes it.

`before` and `after` have a checkout's rows as the file shows them, or None.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import cache, partial
from itertools import pairwise
from typing import Final

from msgspec.structs import replace

from meshnode.app_files.adoption.authoring.signing_queue import SigningPage
from meshnode.app_files.adoption.state import base_rows, file_conflicts, store_rows
from meshnode.app_files.adoption.state.base_rows import Action, BaseRow, Role
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Reference, Values, differing
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import Conflict
from meshnode.engine.core.ancestry_periods import periods
from meshnode.errors import UsageError
from meshnode.model.ancestry import decode_untrusted
from meshnode.model.conflict import SITE_OF_RANK, Detail, Kind, Status, Version
from meshnode.model.formatting import key_text
from meshnode.model.hlc import Rank, hlc_of_rank
from meshnode.model.tokens import without_internal
from meshnode.store.log import event_log, history_gaps
from meshnode.store.tables import pending_rows, row_heads, row_states, whole_rows
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.queries import key_of

_TEXT: Final = "two moves have made this row its own ancestor; preferring one undoes the other"
_TOGETHER: Final = b"cycle"  # the changeset that keeps the rows of a cycle in one checkout

type Bases = Mapping[RowId, BaseRow | None]


class FileCycles:
    """The cycles that the file has through the rows that are about to be signed."""

    def __init__(self, workspace: Workspace) -> None:
        self._workspace = workspace
        self._columns: dict[RowId, set[str]] = {}  # those by which each row is in a cycle
        self._found: list[RowId] = []

    def examine(self, page: SigningPage) -> None:
        """Look for cycles through the page's rows that were moved, rekeyed, inserted or matched with the store's."""
        for table in self._workspace.tables.values():
            for reference in _self_references(table):
                changes = dict(page.changes_to_known_rows(table.no))
                # A found row's moves are unknown, so `queue_found` has a checkout examine its cycles.
                found = {key for key, each in changes.items() if each.action is Action.FOUND}
                columns = set(reference.columns)
                moved = (key for key, each in changes.items() if columns.intersection([*each.written, *each.unproven]))
                # A new key's insert is signed together with the old key's delete.
                old_keys = {each.new_key: key for key, each in changes.items() if each.new_key}
                starts = {*found, *moved, *old_keys, *self._children_of_new_rows(page, table, reference)}
                for cycle in _cycles(_Parents(self._workspace, table, reference, {}).of, sorted(starts)):
                    for key in (*cycle, *(old_keys[each] for each in cycle if each in old_keys)):
                        self._columns.setdefault(RowId(table.no, key), set()).update(columns)
                    if not found.isdisjoint(cycle):
                        self._found += [RowId(table.no, key) for key in cycle]

    def _children_of_new_rows(self, page: SigningPage, table: BoundTable, reference: Reference) -> Iterable[bytes]:
        """Return the synced rows whose dangling reference an insert has filled, which can close a cycle too."""
        tx = self._workspace.tx
        if row_heads.sole_run(tx, table.no)[SITE_OF_RANK] == self._workspace.context.site:
            return ()  # a cycle among one device's rows is no conflict, and adopting a long list need not walk it
        children = _children(self._workspace, table, reference, page.new_rows(table.no))
        return row_states.load(tx, table.no, sorted(children))

    def mark(self, row: RowId, change: LocalChange) -> LocalChange:
        """Return a change to a row, marked as deliberate in the columns by which the row is in a cycle."""
        if row not in self._columns or self._columns[row].isdisjoint(change.columns or ()):
            return change
        return change.marked(deliberate=self._columns[row])

    def queue_found(self) -> None:
        """Make a checkout examine the cycles that the file had when it was adopted."""
        if self._found:
            pending_rows.add(self._workspace.tx, self._found, _TOGETHER)


def record(workspace: Workspace, before: Bases, after: Bases) -> None:
    """Bring the conflicts about cycles up to date after a checkout."""
    tx = workspace.tx
    for table in workspace.tables.values():
        references = _self_references(table)
        undecided = file_conflicts.undecided(tx, table.no, Kind.CYCLE) if references else []
        known = {(each.row.key, each.detail.first.rank, each.detail.second.rank) for each in undecided}
        current = set()
        for reference in references:
            for key, detail in _conflicts(workspace, table, reference, before, after, {x.row.key for x in undecided}):
                ranks = detail.first.rank, detail.second.rank
                # Keep the former parents now, because compaction may drop them before the user decides.
                sides = () if (key, *ranks) in known else ((key, ranks[0]), (detail.rival or b"", ranks[1]))
                undo = [_former_parent(workspace, table, reference, *each) for each in sides]
                with_undo = replace(detail, undo=undo)
                current.add(file_conflicts.add(tx, RowId(table.no, key), with_undo, workspace.now_ms, *ranks))
        # Close the conflicts whose cycle has ended, and reopen any that was closed while one of its rows was hidden.
        for conflict_id in sorted(current ^ {each.id for each in undecided}):
            conflict_store.set_status(tx, conflict_id, Status.OPEN if conflict_id in current else Status.RESOLVED)


def _conflicts(
    workspace: Workspace, table: BoundTable, reference: Reference, before: Bases, after: Bases, listed: set[bytes]
) -> Iterator[tuple[bytes, Detail]]:
    """Yield the conflicts along one foreign key that involve a checkout's rows, or those with a `listed` conflict."""
    shown = {key: new for (table_no, key), new in after.items() if table_no == table.no and new and not new.hidden}
    stayed = {key: old for key in shown if (old := before[RowId(table.no, key)]) and not old.hidden}
    parents = _Parents(workspace, table, reference, after)
    arrived = {key: new for key, new in shown.items() if key not in stayed}
    moved = {key for key, old in stayed.items() if _is_moved(old, shown[key], reference)}
    # A dangling reference whose parent arrives counts as a move too, although its row may not be in the checkout.
    moved.update(_children(workspace, table, reference, arrived.values()) - arrived.keys())
    # Other rows are not shown without their parents, so a cycle of new rows enters the file in one checkout.
    entering = (cycle[0] for cycle in _cycles(parents.among_given, shown))
    former_parents = _Parents(workspace, table, reference, before)
    for cycle in _cycles(parents.of, sorted({*moved, *listed, *entering, *parents.successors(former_parents)})):
        moves = sorted(_moves(workspace, table, reference, cycle), key=lambda move: move[1].rank, reverse=True)
        other = next((each for each in moves if each[1].site != moves[0][1].site), None)
        # One device made all the moves, so the cycle is the application's own.
        if other is None:
            continue
        moved_in_cycle = [key for key in cycle if key in moved]
        ranks = [rank for key, move in moves for rank in _equal_moves(workspace, RowId(table.no, key), reference, move)]
        is_deliberate = _is_deliberate(workspace, reference, ranks)
        if is_deliberate is None and listed.isdisjoint(cycle):  # it is the application's if the file had it before
            earlier = _cycles(former_parents.of, moved_in_cycle)
            is_deliberate = not moved_in_cycle or any(set(each).intersection(cycle) for each in earlier)
        if not is_deliberate:
            (key, last), (other_key, other_move) = moves[0], other
            yield key, Detail(Kind.CYCLE, last, other_move, text=_TEXT, rival=other_key)


def _children(workspace: Workspace, table: BoundTable, reference: Reference, rows: Iterable[BaseRow]) -> set[bytes]:
    """Return the table's rows that refer to any of these. A row without a parent is in no cycle, and is skipped."""
    claims = [claim for base in rows if reference.claim(base.file_row) for claim in base.claims]
    children = base_rows.linked_to_any(workspace.tx, table.no, claims, Role.CHILD, Role.CHILD)
    return {key for table_no, key in children if table_no == table.no}


def _is_moved(old: BaseRow, new: BaseRow, reference: Reference) -> bool:
    """Return whether a row has another parent, or the same one by another write, which may have another author."""
    columns = reference.columns
    return bool(differing(old.file_row, new.file_row, columns) or differing(old.clocks, new.clocks, columns))


def _equal_moves(workspace: Workspace, row: RowId, reference: Reference, move: Version) -> list[Rank]:
    """Return a move and the concurrent ones to the same parent, which it has won over without a conflict."""
    heads = row_heads.get(workspace.tx, *row)
    others = (each for each in whole_rows.history(workspace.tx, *row) if each.rank in heads) if heads else ()
    return [move.rank, *(x.rank for x in others if not differing(dict(x.columns or {}), move.value, reference.columns))]


def _is_deliberate(workspace: Workspace, reference: Reference, moves: Collection[Rank]) -> bool | None:
    """Return whether a move was signed as deliberate, or None if the last one is evicted or has no ancestry."""
    cells = event_log.ancestry_cells(workspace.tx, moves)
    for claims in map(decode_untrusted, filter(None, cells.values())):
        # A claim is the event's ancestry in one column. The one under None applies to the columns without their own.
        if any(claims.get(name, claims[None]).is_deliberate for name in reference.columns):
            return True
    last = max(moves)
    # `start` is None if the author was not signing ancestry then, so a missing flag proves nothing.
    return False if last in cells and periods(workspace.context, workspace.tx).start(last) is not None else None


def undo_move(workspace: Workspace, conflict: Conflict, *, first: bool) -> list[LocalChange]:
    """Return the changes that give one side's row its former parent, unless the cycle has ended.

    `first` selects the row of the conflict's first side, which is the later move. Raises UsageError.
    """
    table, detail = workspace.tables[conflict.row.table_no], conflict.detail
    keys = conflict.row.key, detail.rival or b""  # `rival` is the second side's row
    key, kept_key = keys if first else keys[::-1]
    move = detail.first if first else detail.second
    references = (each for each in _self_references(table) if move.value.keys() >= set(each.columns))
    reference = next((each for each in references if _Parents(workspace, table, each, {}).leads_to(key, key)), None)
    if reference is None:
        return []
    # `detail.undo` has the former parents as saved with the conflict, in case the log has been compacted since.
    cells = _former_parent(workspace, table, reference, key, move.rank) or detail.undo[0 if first else 1]
    if not cells:
        name = workspace.context.tables.numbered(workspace.tx, table.no).text
        raise UsageError(
            f"this device knows no former parent of row {key_text(without_internal(key_of(key)))}: move it in your "
            f"application. If its history was dropped, you can also decide on another device, or after "
            f"`meshnode rehydrate {name}`"
        )
    changes = [table.change(key_of(key), cells)]
    # Write the other move again, or an opposite decision on another device would undo it too, without a conflict.
    kept = store_rows.load(workspace.tx, table, kept_key)
    # A write to a row that is not `whole` would bring back part of a deleted row.
    if kept is not None and kept.whole:
        changes.append(table.change(kept.values, {name: kept.values.get(name) for name in cells}))
    return changes


class _Parents:
    """Finds each shown row's parent along one foreign key. `given` has versions that override the stored rows."""

    def __init__(self, workspace: Workspace, table: BoundTable, reference: Reference, given: Bases) -> None:
        self._tx, self._table_no, self._reference = workspace.tx, table.no, reference
        self._given = {row.key: base for row, base in given.items() if row.table_no == table.no}
        shown = ((key, base) for key, base in self._given.items() if base and not base.hidden)
        self._holders = {claim: key for key, base in shown for claim in base.claims}

    def of(self, key: bytes) -> bytes | None:
        return self.holder(self._claim(key))

    def leads_to(self, start: bytes, key: bytes) -> bool:
        """Return whether the ancestors of the row `start` end in a cycle through the row `key`."""
        return any(key in cycle for cycle in _cycles(self.of, [start]))

    def holder(self, claim: bytes | None) -> bytes | None:
        """Return the key of the shown row that has a unique value, or None."""
        if claim is None:
            return None
        stored = (key for _, key in base_rows.linked(self._tx, self._table_no, claim, Role.HOLDER))
        return self._holders.get(claim) or next((each for each in stored if each not in self._given), None)

    def among_given(self, key: bytes) -> bytes | None:
        """Return the key of a row's parent if that is one of the given rows, which takes no query."""
        return self._holders.get(self._claim(key) or b"")

    def successors(self, earlier: _Parents) -> Iterator[bytes]:
        """Yield the given rows that have taken over another's unique value, and so perhaps its children."""
        return (key for claim, key in self._holders.items() if earlier._holders.get(claim, key) != key)

    def _claim(self, key: bytes) -> bytes | None:
        base = self._given[key] if key in self._given else base_rows.get(self._tx, RowId(self._table_no, key))
        if base is None or base.hidden:
            return None
        return self._reference.target.claim(self._reference.parent_values(base.file_row))


def _cycles(parent_of: Callable[[bytes], bytes | None], keys: Iterable[bytes]) -> list[list[bytes]]:
    """Return the cycles among these rows and their ancestors, visiting each row once."""
    found, seen = [], set[bytes]()
    for start in keys:
        path: list[bytes] = []
        key: bytes | None = start
        while key is not None and key not in seen:
            seen.add(key)
            path.append(key)
            key = parent_of(key)
        if key in path:
            found.append(path[path.index(key) :])
    return found


def _former_parent(workspace: Workspace, table: BoundTable, reference: Reference, key: bytes, move: Rank) -> Values:
    """Return the cells that give a row its last parent outside its cycle, or `{}` if the log does not prove one."""
    tx, parents = workspace.tx, _Parents(workspace, table, reference, {})
    entry = workspace.context.tables.numbered(tx, table.no)
    # OLD_PEER is only a suspected gap, so it does not count.
    gaps = [gap for gap in history_gaps.of_table(tx, entry) if gap.reason != history_gaps.OLD_PEER]
    is_closed = cache(partial(history_gaps.is_closed, tx, entry))
    for cells, written_ms, replaced_ms in reversed(_earlier_parents(workspace, table, reference, key, move)):
        if any(written_ms <= gap.until_ms and replaced_ms <= gap.exact_from_ms and not is_closed(gap) for gap in gaps):
            break  # a missing event may have given it another parent in between
        parent = parents.holder(reference.target.claim(reference.parent_values(cells)))
        if parent is None or not parents.leads_to(parent, key):
            is_valid = not any(cells[name] is None and table.app.columns[name].not_null for name in reference.columns)
            return cells if is_valid else {}
    return {}


def _earlier_parents(
    workspace: Workspace, table: BoundTable, reference: Reference, key: bytes, move: Rank
) -> list[tuple[Values, int, int]]:
    """Return a foreign key's cells after each event between a row's insert and a move, oldest first.

    Each item is `(cells, written_ms, replaced_ms)`. `written_ms` is when the least recently written column was set, or
    -1 if a column never was. `replaced_ms` is the time of the next event.
    """
    events = [each for each in whole_rows.history(workspace.tx, table.no, key) if each.rank < move]
    start = max((at + 1 for at, each in enumerate(events) if each.columns is None), default=0)
    times = pairwise([*(each.hlc.physical for each in events[start:]), hlc_of_rank(move).physical])
    renamed = workspace.new_names(table)  # old events use a column's former name
    cells = {name: workspace.implied_defaults(table).get(name) for name in (*reference.columns, reference.cell)}
    written_ms, versions = dict.fromkeys(reference.columns, -1), []
    for event, (at_ms, next_ms) in zip(events[start:], times, strict=True):
        written = {renamed.get(name, name): value for name, value in (event.columns or {}).items()}
        cells = {name: written.get(name, value) for name, value in cells.items()}
        written_ms.update(dict.fromkeys(written_ms.keys() & written.keys(), at_ms))
        versions.append((cells, min(written_ms.values()), next_ms))
    return versions


def _moves(
    workspace: Workspace, table: BoundTable, reference: Reference, cycle: list[bytes]
) -> Iterator[tuple[bytes, Version]]:
    for key, stored in store_rows.load_all(workspace.tx, table, cycle).items():
        cells = {name: stored.values.get(name) for name in (*table.app.key_names, *reference.columns)}
        yield key, Version(stored.newest(reference.columns), cells)


def _self_references(table: BoundTable) -> list[Reference]:
    """Return the references along which a row can be moved. One that is part of the key cannot change."""
    references = (each for each in table.app.references if each.parent == table.app.name)
    return [each for each in references if table.app.columns.keys() >= set(each.columns)]
