"""Turn captured changes into events.

Capture leaves each change in its row's base. Signing takes it through four steps:

1. `row_changes` translates the file's keys to the mesh's, and drops the values that no event can carry.
2. Where the store has changed a cell that the file has not shown yet, `Comparison` picks the winner.
3. `Comparison.view` marks the events, so that every device derives a conflict for the loser.
4. The base takes the signed values and their clocks, and a checkout then writes any values that the store won.

A change that cannot be decided yet moves to another queue (`Queue`), and nothing of it is lost.
Events are dated when the application wrote, so that a node that was stopped does not win by signing late.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from itertools import chain
from typing import Final, NamedTuple

from msgspec.structs import replace

from meshnode.app_files.adoption.authoring import cycles, moved_deletes, parent_cells, parts, row_changes
from meshnode.app_files.adoption.authoring.captured_change import CapturedChange
from meshnode.app_files.adoption.authoring.signed_rows import SignedRows
from meshnode.app_files.adoption.authoring.signing_queue import SigningPage
from meshnode.app_files.adoption.row_identity import id_clashes, key_changes, starter_lists
from meshnode.app_files.adoption.state import file_conflicts
from meshnode.app_files.adoption.state.base_rows import Action, Unsigned
from meshnode.app_files.adoption.state.file_conflicts import Version
from meshnode.app_files.adoption.state.shown_parents import reference_cells
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.commits import NotedRow
from meshnode.app_files.sqlite.tables import differing
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import is_writer, may_write, write_captured, write_changesets
from meshnode.limits import MIB
from meshnode.model.hlc import Rank, Span
from meshnode.store.tables import pending_rows
from meshnode.store.tables.adopted_files import Queue
from meshnode.store.tables.pending_rows import RowId

PAGE_ROWS: Final = 2048  # existing rows signed in one transaction
PAGE_BYTES: Final = 32 * MIB  # their values, which a peer holds in memory together when it checks them out
_WRITTEN_PAGE_BYTES: Final = 4 * MIB  # captured writes are one changeset anyway, so their pages only cost memory


class Signed(NamedTuple):
    """The outcome of one call of `sign`."""

    rows: int
    events: int
    more: bool  # rows may remain
    span: Span | None = None  # that of a changeset of captured writes


def sign(workspace: Workspace, not_before_ms: int, check_stop: Callable[[], None]) -> Signed:
    """Sign one page of found rows. If none is left, sign all captured writes, which must form one changeset.

    `check_stop` is called between two pages, and may raise to roll the changeset back.
    """
    signer, rows = _Signer(workspace), 0
    if signer.may_sign and workspace.has_queued(Queue.DEFERRED):
        starter_lists.reissue_as_writer(workspace)
        workspace.requeue(Queue.DEFERRED)  # retry the rows that waited for the right to write, or for data in transit
    found_page = SigningPage(workspace, Queue.FOUND, PAGE_ROWS, PAGE_BYTES)

    def pages() -> Iterator[SigningPage]:
        if found_page.rows:
            yield found_page
            return
        if signer.may_sign:
            parts.queue_whole_versions(workspace)
        while workspace.has_queued(Queue.WRITTEN) and (page := signer.next_page()).rows:
            yield page

    def dated_changes() -> Iterator[tuple[int, LocalChange]]:
        nonlocal rows
        for page in pages():
            if rows:
                check_stop()
            rows += len(page.rows)
            with signer.opened(page):
                yield from signer.dated_changes(page, page.rows, not_before_ms)

    events = write_captured(workspace.context, workspace.tx, dated_changes())
    signer.finish()
    return Signed(rows, events, more=bool(found_page.rows))


def sign_commits(workspace: Workspace, commits: Sequence[Sequence[NotedRow]]) -> list[Signed] | None:
    """Sign commits that were captured together, each as a changeset in a millisecond of its own.

    Return None, having done nothing, unless their rows are exactly those that await signing, and none is deleted.
    """
    page = SigningPage(workspace, Queue.WRITTEN, PAGE_ROWS, PAGE_BYTES)
    queued = page.by_noted_row()
    is_exact = len(queued) == len(page.rows) and queued.keys() == set(chain(*commits))
    has_parts = any(workspace.tables[row.table_no].app.part_of for row in page.rows)  # they need their siblings
    if not is_exact or has_parts or workspace.has_queued(Queue.FOUND, Queue.DEFERRED):
        return None
    signer, context = _Signer(workspace), workspace.context
    changesets = (signer.dated_changes(page, map(queued.__getitem__, x), context.clock.physical + 1) for x in commits)
    with signer.opened(page):
        written = write_changesets(context, workspace.tx, changesets)
    signer.finish()
    pairs = zip(commits, written, strict=True)
    return [Signed(len(rows), events, more=False, span=span if events else None) for rows, (events, span) in pairs]


class _Signer:
    """Takes the rows of one or more pages through the four steps."""

    def __init__(self, workspace: Workspace) -> None:
        context = workspace.context
        self.may_sign = may_write(context)
        self._workspace = workspace
        self._signed = SignedRows(workspace)
        self._cycles = cycles.FileCycles(workspace)  # those that the file itself has are marked as deliberate
        self._earliest_ms = cache(self._find_earliest_ms)

    def _find_earliest_ms(self, table_no: int) -> int:
        """Return the earliest date that peers accept: after this device got its role, and after the horizon."""
        context, table = self._workspace.context, self._workspace.tables[table_no]
        member = context.membership.by_site.get(context.site)
        horizon = context.tables.entry(self._workspace.tx, table.schema, table.name).horizon
        return max(hlc.physical for hlc in (horizon, *(member.role_starts if member else ()))) + 1

    def next_page(self) -> SigningPage:
        """Read the next page of captured writes, which may refer to the rows of the one before."""
        self._signed.store_held()
        return SigningPage(self._workspace, Queue.WRITTEN, PAGE_ROWS, _WRITTEN_PAGE_BYTES)

    @contextmanager
    def opened(self, page: SigningPage) -> Iterator[None]:
        self._cycles.examine(page)
        yield
        self._signed.add(page.finished, page.dequeue())

    def dated_changes(
        self, page: SigningPage, rows: Iterable[RowId], not_before_ms: int
    ) -> Iterator[tuple[int, LocalChange]]:
        """Yield the changes to some rows of the open page, each with the time at which to sign it."""
        for row in rows:
            at_ms = page.rows[row]
            signed_ms = min(max(at_ms, not_before_ms, self._earliest_ms(row.table_no)), self._workspace.now_ms)
            changes = _sign_row(self._workspace, page, row, at_ms, self.may_sign)
            self._signed.expect(row, changes)
            for change in changes:
                yield signed_ms, self._cycles.mark(row, change)

    def finish(self) -> None:
        """Give the bases their clocks, and spare the rows a checkout where possible. Call it after the last event."""
        workspace, tx = self._workspace, self._workspace.tx
        up_to_date = [row for row, is_current in self._signed.is_current.items() if is_current]
        pending_rows.remove_alone(tx, up_to_date)  # a row stays queued as a part of a changeset
        self._signed.finish()
        pending_rows.add(tx, id_clashes.hidden_neighbors(workspace, up_to_date))  # as their checkout would have done
        self._cycles.queue_found()


def _sign_row(workspace: Workspace, page: SigningPage, row: RowId, at_ms: int, may_sign: bool) -> list[LocalChange]:
    """Return the changes to sign for a queued row. Update its base, and record its conflicts.

    `at_ms` is when the application wrote. Unless this device `may_sign`, a row with changes is deferred.
    """
    table = workspace.tables[row.table_no]
    base, stored = page.base(row), page.stored(row)
    if base is None or base.unsigned is None:  # signed already, for example as the second half of a key change
        page.finish(row, base)
        return []
    unsigned = base.unsigned
    if not may_sign and unsigned.action is Action.UPDATE:  # setting a value back withdraws a reader's edit
        unsigned = replace(unsigned, written=differing(base.mesh_row, base.values, unsigned.written))
    # A parent's parts must all win or all lose, so each counts as later than whatever the store has.
    is_in_version = table.app.part_of or unsigned.part_lists
    compared_ms = max(at_ms, workspace.context.clock.physical) if is_in_version else at_ms
    change = CapturedChange(workspace, row, base, stored, compared_ms, page.duplicates)
    decision = row_changes.decide(change, unsigned, page.parents.find)
    # If no column was written, dropping the change loses nothing.
    if not may_sign and unsigned == Unsigned(Action.UPDATE, parents=unsigned.parents):
        decision.changes.clear()

    # A reader keeps its conflicts to itself. A pause is temporary, so they wait until they can be shared.
    comparison, is_paused = decision.comparison, not may_sign and workspace.context.env.writes_paused()
    has_paused_conflicts = is_paused and comparison and comparison.conflicts and unsigned.unproven
    awaits_content = decision.lacks_content and decision.base is base  # the whole change waits for a large value
    may_be_delete = _may_be_delete(workspace, row, unsigned)
    awaits_move = may_be_delete and not decision.changes and _may_be_moving(workspace, row)
    if (decision.changes and not may_sign) or has_paused_conflicts or awaits_content or awaits_move:
        parent_cells.remember(workspace, row, base, base.unsigned)
        workspace.enqueue(row, Queue.DEFERRED, at_ms)
        return []

    page.finish(row, decision.base, is_current=decision.is_current)
    if decision.base is not None and decision.base.unsigned is not None:  # some columns were postponed
        page.flush()  # first, because it takes the finished rows off the signing queue
        workspace.enqueue(row, Queue.DEFERRED if decision.lacks_content else Queue.WAITING, at_ms)
    changes = decision.changes
    if comparison is not None:  # say what the file had seen
        unshown = comparison.equal_but_converted(changes, unsigned.unproven)
        view = comparison.view(changes, (*unsigned.written, *unsigned.cleared), unshown)
        view.name_lost_parents(decision.parent_cells)
        view.keep_open_conflicts(unsigned.unproven)
        changes = view.changes(unsigned.written if unsigned.action is Action.UPDATE else (), decision.uncertain)
    elif decision.uncertain:
        changes = [each.marked(uncertain=decision.uncertain) for each in changes]
    if decision.base is None:  # its open conflicts may have to restore it
        file_conflicts.keep_deleted_row(workspace.tx, row, (stored.values if stored else {}) | base.values)
    # Another device has deleted the key too. If that was a key change, the row lives on, in conflict with our delete.
    if may_be_delete and stored is not None and not stored.whole and stored.state.tombstone:
        own_delete = Version.local(workspace.context.site, at_ms, None)
        theirs = key_changes.deciding_delete(workspace, table, row.key, stored.state.tombstone)
        moved_deletes.list_missed_delete(workspace, row, own_delete, theirs)
    if unsigned.new_key is not None and not changes and stored is not None and stored.state.tombstone:
        _list_delete_of_moved_row(workspace, page, row, unsigned.new_key, stored.state.tombstone, at_ms)
    if changes and unsigned.new_key is not None:
        # The delete is half of a key change. Sign the new key now, because the two must be adjacent.
        delete, *duplicate_deletes = changes
        moved = RowId(table.no, unsigned.new_key)
        moved_deletes.relist_before_signing(workspace, row, moved.key)
        writes = _sign_row(workspace, page, moved, at_ms, may_sign)
        move = key_changes.mark(workspace, moved, delete, writes)
        return key_changes.with_duplicates(workspace, table, move, duplicate_deletes)
    return changes


def _list_delete_of_moved_row(
    workspace: Workspace, page: SigningPage, row: RowId, new_key: bytes, delete: Rank, at_ms: int
) -> None:
    """Record a conflict if the file has given a row another key without having seen the store delete or move it."""
    table, moved = workspace.tables[row.table_no], RowId(row.table_no, new_key)
    if key_changes.trace(workspace, table, row.key) != new_key and (base := page.base(moved)):
        ours = Version.local(workspace.context.site, at_ms, workspace.listed_row(table, base.mesh_row))
        theirs, parents = Version(delete, None), [reference_cells(workspace, table, base.file_row), {}]
        file_conflicts.keep_value(workspace.tx, moved, None, ours, theirs, workspace.now_ms, parent_cells=parents)


def _may_be_delete(workspace: Workspace, row: RowId, unsigned: Unsigned) -> bool:
    """Return whether the application may have deleted a row, rather than written to it or changed its key."""
    if unsigned.new_key is None:
        return unsigned.action is Action.DELETE
    return key_changes.may_be_other_row(workspace, workspace.tables[row.table_no], row.key, unsigned.new_key)


def _may_be_moving(workspace: Workspace, row: RowId) -> bool:
    """Return whether the store's delete of a row may turn out to be a key change, which conflicts with our delete."""
    fate = key_changes.trace(workspace, workspace.tables[row.table_no], row.key)
    return fate is key_changes.Fate.PENDING and is_writer(workspace.context)  # a reader's queue is not retried
