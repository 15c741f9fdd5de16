"""Find a declared migration's input: for each author, the clock up to which the file had all writes (protocol §21).

No checkout runs between the start of a block and its capture, even after a kill. The base then still says what the file
had, and every write that has arrived since is queued.
"""

from collections.abc import Iterator, Mapping
from itertools import chain
from typing import Final

from meshnode.app_files.adoption.state import base_rows, file_conflicts, store_rows
from meshnode.app_files.adoption.state.bindings import BoundTable, Scan
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.engine.apply.local_writes import is_writer
from meshnode.model import changeset
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.hlc import CLOCK_BYTES, U64_MAX, ZERO, Hlc, Rank
from meshnode.model.schema_records import MAX_INPUTS
from meshnode.store.blobs import waiting_rows
from meshnode.store.log import event_log, watermarks
from meshnode.store.tables import pending_rows, row_states
from meshnode.store.tables.adopted_files import FileState, Queue

_PAGE_ROWS: Final = 1024


def find(workspace: Workspace, state: FileState) -> tuple[tuple[bytes, Hlc], ...]:
    """Call this before the migration is signed. A reader's converts nothing for others, and nor does a new file's."""
    tx, context = workspace.tx, workspace.context
    if state.version is None or not is_writer(context):
        return ()
    clocks = {context.site: context.clock}
    groups = [each for each in watermarks.read_all(tx) if each.table_no in workspace.tables]
    for group in groups:  # an author's events arrive in order, whatever their tables
        site = context.sites.site_of(tx, group.site_no)
        clocks[site] = max(clocks.get(site, ZERO), group.applied)
    for group in (each for each in groups if each.has_rejections or watermarks.is_stalled(tx, each)):
        site = context.sites.site_of(tx, group.site_no)
        clocks[site] = min(clocks[site], group.applied)
    for rank in _unshown_writes(workspace, state):
        site = rank[SITE_OF_RANK]
        # The file lacked the rest of that transaction too, even in rows that have been deleted since.
        clocks[site] = min(clocks.get(site, ZERO), _just_before(changeset.start_of(rank)))
    own = context.site, clocks.pop(context.site)
    return (own, *sorted(clocks.items()))[:MAX_INPUTS]


def _unshown_writes(workspace: Workspace, state: FileState) -> Iterator[Rank]:
    """Yield the store's writes that the file lacked. Those of hidden rows are published by `showing.unconverted`."""
    tx = workspace.tx
    queued = pending_rows.by_table({*pending_rows.of_file(tx, workspace.file_no), *file_conflicts.active_rows(tx)})
    unsigned = "SELECT key FROM meshnode_unsigned WHERE table_no = ? AND queue <> ?"  # a checkout leaves these out
    for no, table in workspace.tables.items():
        yield from chain.from_iterable(waiting_rows.of_rows(tx, no).values())
        if no in state.waiting or workspace.bindings[no].scan is Scan.MATCH:
            for keys in row_states.key_pages(tx, no, _PAGE_ROWS):
                yield from _unshown_in(workspace, table, keys)
        else:
            keys = [*queued.get(no, ()), *(key for (key,) in tx.execute(unsigned, (no, Queue.WRITTEN.value)))]
            for at in range(0, len(keys), _PAGE_ROWS):
                yield from _unshown_in(workspace, table, keys[at : at + _PAGE_ROWS])


def _unshown_in(workspace: Workspace, table: BoundTable, keys: list[bytes]) -> Iterator[Rank]:
    tx = workspace.tx
    bases = base_rows.load(tx, table.no, keys)
    for key, stored in store_rows.load_all(tx, table, keys).items():
        base = bases.get(key)
        if unshown := store_rows.unshown_writes(tx, table, base, stored):
            yield from (rank for rank, _ in unshown)
            shown = store_rows.shown_clocks(tx, table, base, stored) if base else {}
            names = {name for _, name in unshown} if stored.state.exists else set(table.cells)
            inserted = min(shown.values(), default=stored.state.tombstone or b"")
            events = (each for _, each in event_log.of_row(tx, table.no, key) if each.rank > inserted)
            yield from (each.rank for each in events if _is_unshown(each, names, shown))


def _is_unshown(event: Event, names: set[str], shown: Mapping[str, bytes]) -> bool:
    """Return whether the file lacked a write that one of its unshown cells, `names`, has replaced.

    A member shows such a write while it awaits the later one, so it must not pass for converted.
    """
    written = names if event.columns is None else names.intersection(event.columns)
    return any(shown.get(name, b"") < event.rank[:CLOCK_BYTES] for name in written)


def _just_before(hlc: Hlc) -> Hlc:
    return Hlc(hlc.physical, hlc.logical - 1) if hlc.logical else Hlc(max(hlc.physical - 1, 0), U64_MAX)
