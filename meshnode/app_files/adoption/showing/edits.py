"""Turn the base rows that a checkout has changed into edits of the file.

A hidden row is *displaced* if another row has its id. Its *local children*, in tables that do not sync, must not attach
to that row, so they are *parked* under an unused negative id until it returns.
"""

import io
import pickle
import zlib
from collections.abc import Iterator, Mapping
from typing import Any

from meshnode.app_files.adoption.row_identity import key_changes, rewrites
from meshnode.app_files.adoption.row_identity.key_changes import Fate
from meshnode.app_files.adoption.state import base_rows, moved_ids
from meshnode.app_files.adoption.state.base_rows import BaseRow, Hidden
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import AppTable, Values, differing
from meshnode.app_files.sqlite.writer import Edit
from meshnode.codec import cbor
from meshnode.store.sqlite.stored_bases import StoredValue
from meshnode.store.tables.pending_rows import RowId


class EditPages:
    """A checkout's edits, in pages that are written in turn. All but the last are kept compressed."""

    def __init__(self) -> None:
        self.tables: dict[str, AppTable] = {}  # those that have edits, by name
        self._packed: list[bytes] = []
        self._deferred: list[StoredValue] = []  # those in the packed pages, which refer to them by index
        self._last: list[Edit] = []

    def __bool__(self) -> bool:
        return bool(self.tables)

    def __iter__(self) -> Iterator[Edit]:
        return (edit for page in self.pages() for edit in page)

    def add(self, page: list[Edit]) -> None:
        if self._last:
            edits = [(row, table.name, rest) for row, table, *rest in self._last]
            self._packed.append(self._pack(edits))
        self.tables.update((edit.table.name, edit.table) for edit in page)
        self._last = page

    def pages(self) -> Iterator[list[Edit]]:
        for packed in self._packed:
            yield [Edit(row, self.tables[name], *rest) for row, name, rest in self._unpack(packed)]
        yield self._last

    def _pack(self, edits: object) -> bytes:
        data = io.BytesIO()
        pickler = pickle.Pickler(data)
        pickler.persistent_id = self._set_aside  # type: ignore[method-assign]
        pickler.dump(edits)
        return zlib.compress(data.getbuffer(), level=1)

    def _set_aside(self, value: object) -> int | None:
        if type(value) is not StoredValue:
            return None
        self._deferred.append(value)
        return len(self._deferred) - 1

    def _unpack(self, packed: bytes) -> Any:
        unpickler = pickle.Unpickler(io.BytesIO(zlib.decompress(packed)))  # noqa: S301  # made by `_pack`
        unpickler.persistent_load = self._deferred.__getitem__  # type: ignore[method-assign]
        return unpickler.load()


class FileEdits:
    """Compares the base rows from before and after a checkout. `rows` are those that the edits depend on."""

    def __init__(
        self, workspace: Workspace, before: Mapping[RowId, BaseRow | None], after: Mapping[RowId, BaseRow | None]
    ) -> None:
        self._workspace, self._after = workspace, after
        self._shown = {row: (_if_shown(before[row]), _if_shown(after[row])) for row in after}  # old and new
        place = {no: at for at, no in enumerate(workspace.tables)}  # parents first
        self._edited = sorted(filter(self._needs_edit, after), key=lambda row: place[row.table_no])
        self._tables_with_inserts = {
            row.table_no for row, base in after.items() if base is not None and before[row] is None
        }
        # The rows that have given up their id to another, and may now come back under that one or a new one.
        displaced = [row for row, base in before.items() if base is not None and self._is_displaced(row, base)]
        self._displaced = {self._identity(row, before[row]) for row in displaced}
        self._inserted_keys = {self._identity(row, after[row]): row.key for row in self._edited if before[row] is None}
        self._local_values = {
            self._identity(row, base): base.local for row, base in before.items() if base and base.local
        }
        self._reattachments = [each for row in displaced if (each := self._reattach_children(row, before[row]))]
        # The caller saves these rows for undo, which is needed only if the file is going to be written.
        self.rows = [*dict.fromkeys([*self._edited, *displaced])] if self._edited or self._reattachments else []
        self._fates = {row: self._trace(row) for row in self._edited if after[row] is None}

    def all(self) -> list[Edit]:
        """Return the edits, parent tables first."""
        pairs = {row: self._shown[row] for row in self._edited}
        rekeyed_by_app = self._join_key_changes(pairs)
        self._keep_file_keys(pairs)
        edits = []
        for row, (old, new) in pairs.items():
            table = self._workspace.tables[row.table_no].app
            if old and new:
                is_remapped = row not in rekeyed_by_app and bool(differing(old.file_row, new.file_row, table.key_names))
                # Triggers need not expect a key change that no application asked for.
                edits.append(Edit(row, table, old.file_row, new.file_row, moves=is_remapped, is_remapped=is_remapped))
            elif old:
                edits.append(self._removal(row, old))
            elif new:
                edits.append(self._insertion(row, new))
        return [*edits, *self._reattachments]

    def _join_key_changes(self, pairs: dict[RowId, tuple[BaseRow | None, BaseRow | None]]) -> set[RowId]:
        """Join the removal of each old key with the insert of its new one, so that the file's triggers see an UPDATE.

        `pairs` has each row before and after. Return the new keys that an application chose, rather than sync.
        """
        rekeyed_by_app = set()
        for row, new_key in self._fates.items():
            if not isinstance(new_key, bytes):
                continue
            moved = RowId(row.table_no, new_key)
            is_inserted = moved in pairs and pairs[moved][0] is None
            if is_inserted:
                old, _ = pairs.pop(row)
                pairs[moved] = (old, pairs[moved][1])
                if self._identity(row, old) not in self._inserted_keys:  # renumbering by sync keeps a row's identity
                    rekeyed_by_app.add(moved)
        return rekeyed_by_app

    def _keep_file_keys(self, pairs: dict[RowId, tuple[BaseRow | None, BaseRow | None]]) -> None:
        """Leave a row and its local values in place if only its replicated key has changed (`Capture._free_key`).

        Its former key was deleted and inserted again for another row, so that is the one to add to the file.
        """
        for row, (old, new) in pairs.items():
            table = self._workspace.tables[row.table_no]
            if old and new and new.revived and table.token is None and old.mapped != new.mapped:
                moved = RowId(row.table_no, table.encode_key(old.file_row))
                if moved in pairs and pairs[moved][0] is None:
                    pairs[row], pairs[moved] = (None, new), (old, pairs[moved][1])

    def _insertion(self, row: RowId, new: BaseRow) -> Edit:
        """Return the edit that adds a row. If it was hidden, it gets its local children and local values again."""
        table, identity = self._workspace.tables[row.table_no].app, self._identity(row, new)
        parked = self._with_parking_id(row, new) if identity in self._displaced else None
        saved = self._local_values.get(identity, {})
        local = {name: saved[name] for name in table.local if name in saved}
        # `is_remapped` keeps an ON UPDATE action from clearing the references of the parked children.
        return Edit(row, table, None, new.file_row, predecessor=parked, is_remapped=True, local=local)

    def _reattach_children(self, row: RowId, old: BaseRow | None) -> Edit | None:
        """Return the edit that moves a displaced row's parked children to the row that it has been merged with."""
        workspace, table = self._workspace, self._workspace.tables[row.table_no]
        key = row.key if self._after[row] else key_changes.trace(workspace, table, row.key)
        new = base_rows.get(workspace.tx, RowId(row.table_no, key)) if isinstance(key, bytes) else None
        if old is None or new is None or new.hidden is not Hidden.DUPLICATE or new.rival is None:
            return None
        parked = self._with_parking_id(row, old)
        survivor = self._parent_for_children(RowId(row.table_no, new.rival))
        return Edit(row, table.app, None, None, predecessor=parked, successor=survivor, is_remapped=True)

    def _trace(self, row: RowId) -> bytes | Fate:
        """Return the new key of a row whose key is gone, or else whether it is known to have been deleted."""
        fate = key_changes.trace(self._workspace, self._workspace.tables[row.table_no], row.key)
        if isinstance(fate, bytes):  # its author has marked the key change, which is more certain than a token
            return fate
        if renumbered := self._inserted_keys.get(self._identity(row, self._shown[row][0])):
            return renumbered
        # Without a new row in the table, it cannot have been a key change.
        return Fate.DELETED if fate is Fate.UNKNOWN and row.table_no not in self._tables_with_inserts else fate

    def _needs_edit(self, row: RowId) -> bool:
        old, new = self._shown[row]
        if old is None or new is None:
            return old is not new
        return bool(differing(old.file_row, new.file_row, self._workspace.tables[row.table_no].app.names))

    def _removal(self, row: RowId, old: BaseRow) -> Edit:
        """Return the edit that takes a row out of the file, with what that means for the rows that refer to it."""
        edit = Edit(row, self._workspace.tables[row.table_no].app, old.file_row, None)
        fate = self._fates.get(row)
        if isinstance(fate, bytes):  # its key has changed
            key: Any = cbor.load_untrusted(fate)  # validated when it was stored
            successor = self._parent_for_children(RowId(row.table_no, fate)) or {**old.file_row, **key}
            return edit._replace(successor=successor)
        if fate is not None and (saved := self._saved_as(row, old)):
            has_moved = differing(saved, old.file_row, edit.table.key_names)
            return edit._replace(successor=saved, is_remapped=True) if has_moved else edit._replace(is_reinserted=True)
        if fate is not None:
            return edit._replace(deleted=fate is Fate.DELETED, may_have_moved=fate is not Fate.DELETED)
        base = self._after[row]  # the row still exists, and is only hidden
        if base is not None and (base.hidden is Hidden.DUPLICATE or self._is_displaced(row, base)):
            return edit._replace(successor=self._parent_for_children(row), is_remapped=True)
        return edit

    def _saved_as(self, row: RowId, old: BaseRow) -> Values | None:
        """Return what the local children of a deleted row should refer to, if it may only have been saved.

        That is a row that the application has inserted in its place, even if another row has taken the id since.
        """
        workspace, table = self._workspace, self._workspace.tables[row.table_no]
        elsewhere = None
        for key in rewrites.reinsertions(workspace, table, row.key) if table.no in self._tables_with_inserts else ():
            parent = self._parent_for_children(RowId(table.no, key))
            if parent is None and isinstance(new_key := key_changes.trace(workspace, table, key), bytes):
                parent = self._parent_for_children(RowId(table.no, new_key))
            if parent and not differing(parent, old.file_row, table.app.key_names):
                return parent
            elsewhere = elsewhere or parent
        return elsewhere

    def _is_displaced(self, row: RowId, base: BaseRow) -> bool:
        """Return whether another row has a hidden row's id, or may get it because the table's ids are consecutive."""
        table = self._workspace.tables[row.table_no]
        if table.is_numbered and not table.has_blocks:
            return base.hidden not in (Hidden.NO, Hidden.DUPLICATE, Hidden.DELETED)
        return base.hidden is Hidden.SAME_ID

    def _identity(self, row: RowId, base: BaseRow | None) -> tuple[int, object]:
        """Return a row's table and birth token, which survive renumbering. Without a token, return `row`."""
        table = self._workspace.tables[row.table_no]
        return (row.table_no, base.values[table.key_names[-1]]) if base is not None and table.has_own_token else row

    def _with_parking_id(self, row: RowId, base: BaseRow) -> Values:
        """Return a row with the unused negative id under which its local children are parked."""
        column, token = self._workspace.tables[row.table_no].key_names
        return {**base.file_row, column: moved_ids.parking_id(base.values[token])}

    def _parent_for_children(self, row: RowId) -> Values | None:
        """Return what a row's local children should refer to: itself, the row shown instead, or an unused id."""
        base = base_rows.get(self._workspace.tx, row)
        if base is not None and self._is_displaced(row, base):
            return self._with_parking_id(row, base)
        if base is not None and base.hidden is Hidden.DUPLICATE and base.rival is not None:
            base = base_rows.get(self._workspace.tx, RowId(row.table_no, base.rival))
        return None if base is None else base.file_row


def _if_shown(base: BaseRow | None) -> BaseRow | None:
    return None if base is None or base.hidden else base
