"""Find a starter row's twin in the store."""

from collections.abc import Iterable
from typing import Final, NamedTuple

from meshnode.app_files.adoption.row_identity import key_changes, starter_lists
from meshnode.app_files.adoption.row_identity.originals import Original, TwinIndex, digests_of, generated_columns
from meshnode.app_files.adoption.row_identity.starter_lists import StarterRows
from meshnode.app_files.adoption.state import store_rows
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.model.event import Event
from meshnode.store.log import event_log
from meshnode.store.tables import row_states, whole_rows
from meshnode.store.tables.pending_rows import RowId

NO_SITE: Final = b""
"""Stands for the author of a starter row that no device lists."""


class Twin(NamedTuple):
    row: RowId
    stored: StoreRow  # one that is not whole counts as deleted
    originals: list[Original]


class Twins:
    """Hands out some starter rows of one table as twins, each only once."""

    def __init__(self, workspace: Workspace, starters: StarterRows, table: BoundTable, keys: Iterable[bytes]) -> None:
        self._starters, self._table = starters, table
        # A listed row that has yet to arrive is left out.
        self._exists = {key: each[0].exists for key, each in row_states.load(workspace.tx, table.no, [*keys]).items()}
        self._index = TwinIndex(table, starters.of_rows(table, self._exists))

    def take(
        self, workspace: Workspace, originals: Iterable[Original], sites: Iterable[bytes] = (), *, partial: bool = False
    ) -> Twin | None:
        """Return the best twin of a row that `sites` list: a live one, then the most alike, then the oldest.

        A twin that was both deleted and edited has a conflict to decide, and is returned only with `partial`.
        """
        starters, table = self._starters, self._table
        ranked = [
            (not self._exists[key], -strength, starters.born_ms(RowId(table.no, key)), key)
            for original in originals
            for strength, key in self._index.twins(original)
            if key in self._exists
            and starters.sites[RowId(table.no, key)].isdisjoint(sites)  # one device's rows are distinct
        ]
        if not ranked:
            return None
        key = min(ranked)[-1]
        began = starters.of_row(RowId(table.no, key))
        if not self._exists.pop(key) and isinstance(changed := key_changes.trace(workspace, table, key), bytes):
            key = changed  # a user has changed its key
        stored = store_rows.load(workspace.tx, table, key)
        if stored is None or (stored.whole != stored.state.exists and not partial):
            return None
        return Twin(RowId(table.no, key), stored, began)


def unlisted(workspace: Workspace, table: BoundTable, keys: Iterable[bytes], *, undeclared: bool) -> list[Original]:
    """Read from the log how those of these rows began that may be starter rows, such as those of release 0.3.0.

    They came with a migration or with their table. With `undeclared`, so may any row whose author did not yet declare
    its migrations.
    """
    provenance, originals = workspace.provenance(table), []
    declared = {site: each.declared_ms for site, each in starter_lists.published(workspace, table).items()}
    for key in keys:
        insert = event_log.first_of_row(workspace.tx, table.no, key)
        if insert is None or insert.columns is None:
            continue
        token, declared_ms = (insert.key or {}).get(table.token or ""), declared.get(insert.site)
        came_with_table = table.has_own_token and isinstance(token, int) and token < 0
        is_undeclared = undeclared and (declared_ms is None or insert.hlc.physical <= declared_ms)
        if came_with_table or is_undeclared or provenance.came_with_migration(insert.rank):
            first, *later = whole_rows.history(workspace.tx, table.no, key) or [insert]
            migrated = [each for each in later if provenance.came_with_migration(each.rank)]
            originals += [_from_events(workspace, table, events) for events in ([first], [first, *migrated])]
    return originals


def _from_events(workspace: Workspace, table: BoundTable, events: list[Event]) -> Original:
    row = {name: value for each in events for name, value in {**(each.key or {}), **(each.columns or {})}.items()}
    defined = workspace.mesh.table(table.schema, table.name)
    # An insert omits its nulls, but also the columns that were added later.
    digests = {k: each for k, each in digests_of(workspace, table, row).items() if k in row or not defined.is_added(k)}
    return Original(events[0].key_bytes, 0, digests, generated_columns(table, row, None))
