"""Turn the base rows that a checkout has changed into edits of the file."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from meshnode.features.adoption.file.tables import Values, differing
from meshnode.features.adoption.file.writer import Edit
from meshnode.features.adoption.sync import base_rows, key_changes
from meshnode.features.adoption.sync.base_rows import BaseRow, Hidden
from meshnode.features.adoption.sync.key_changes import Fate
from meshnode.features.adoption.sync.workspace import Workspace
from meshnode.store.tables.pending_rows import RowId


class FileEdits:
    """Compares the base rows from before and after a checkout. `rows` are those that the file must change."""

    def __init__(
        self, workspace: Workspace, before: Mapping[RowId, BaseRow | None], after: Mapping[RowId, BaseRow | None]
    ) -> None:
        self._workspace, self._after = workspace, after
        self._shown = {row: (_if_shown(before[row]), _if_shown(after[row])) for row in after}
        place = {no: at for at, no in enumerate(workspace.tables)}
        self.rows = sorted(filter(self._changes, after), key=lambda row: place[row[0]])
        self._live = {row[0] for row, base in after.items() if base is not None}
        self._extended = {row[0] for row, base in after.items() if base is not None and before[row] is None}
        self._fates = {row: self._trace(row) for row in self.rows if after[row] is None}

    def all(self) -> list[Edit]:
        """Return the edits, parents first. A key change is one UPDATE, so that triggers see what the author's did."""
        pairs = {row: self._shown[row] for row in self.rows}
        renamed = set()
        for row, fate in self._fates.items():
            if isinstance(fate, bytes) and (heir := (row[0], fate)) in pairs and pairs[heir][0] is None:
                pairs[heir] = (pairs.pop(row)[0], pairs[heir][1])
                renamed.add(heir)
        kept = (*pairs.items(), *(each for each in self._shown.items() if each[0] not in pairs))
        held = Counter((row[0], claim) for row, (old, new) in kept if old and new for claim in old.claims)
        edits = []
        for row, (old, new) in pairs.items():
            table = self._workspace.tables[row[0]].app
            if old and new:
                takes = any(held[row[0], claim] for claim in new.claims if claim not in old.claims)
                is_remapped = row not in renamed and bool(differing(old.view, new.view, table.key_names))
                edits.append(Edit(row, table, old.view, new.view, takes or is_remapped, is_remapped=is_remapped))
            else:
                edits.append(self._removal(row, old) if old else Edit(row, table, None, new.view if new else None))
        return edits

    def _trace(self, row: RowId) -> bytes | Fate:
        """Return the new key or the fate of a row that is gone. A new key would be among the same checkout's rows."""
        if row[0] not in self._live:
            return Fate.DELETED
        fate = key_changes.trace(self._workspace, self._workspace.tables[row[0]], row[1])
        return Fate.DELETED if fate is Fate.UNKNOWN and row[0] not in self._extended else fate

    def _changes(self, row: RowId) -> bool:
        old, new = self._shown[row]
        if old is None or new is None:
            return old is not new
        return bool(differing(old.view, new.view, self._workspace.tables[row[0]].app.names))

    def _removal(self, row: RowId, old: BaseRow) -> Edit:
        """Return the edit that takes a row out of the file, with what that means for the rows that refer to it."""
        edit, fate = Edit(row, self._workspace.tables[row[0]].app, old.view, None), self._fates.get(row)
        if isinstance(fate, bytes):
            successor = self._stand_in((row[0], fate))
            return edit._replace(successor=successor, may_have_moved=successor is None)
        if fate is not None:
            return edit._replace(deleted=fate is Fate.DELETED, may_have_moved=fate is Fate.UNKNOWN)
        base = self._after[row]
        if base is not None and base.hidden is Hidden.DUPLICATE:
            return edit._replace(successor=self._stand_in(row), is_remapped=True)
        return edit

    def _stand_in(self, row: RowId) -> Values | None:
        """Return a row as the file has it or would have it, or the equal row that is shown instead."""
        base = base_rows.get(self._workspace.tx, row)
        if base is not None and base.hidden is Hidden.DUPLICATE and base.rival is not None:
            base = base_rows.get(self._workspace.tx, (row[0], base.rival))
        return None if base is None else base.view


def _if_shown(base: BaseRow | None) -> BaseRow | None:
    return None if base is None or base.hidden else base
