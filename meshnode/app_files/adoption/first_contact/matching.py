"""First contact: match the rows of a file that has no base with the rows of the store.

This is the path for adoption, and for an *accident*: a file or store that was restored, replaced or stripped of the
node's tables. `copied_rows` or `pairing` finds each row's partner, and the table of actions is in
docs/internals/working-copies.md. In short, the mesh wins and the file's value is kept as a conflict, unless a note
proves a write that is not signed yet. Such a write is in conflict with whatever it replaces.

A file with no sign of being the one that synced passes for a backup only if the mesh has had all its values. Otherwise
the user is asked.

In arguments, `own` is the file's row with its foreign keys as the mesh has them. A file is `pristine` if it has no
trace of an adoption.

`state.existing` says what is known about the file's rows:

| `Existing`     | The file                                                                    |
|----------------|-----------------------------------------------------------------------------|
| `COPY`         | Is a copy of the mesh's data                                                |
| `MERGE`        | Is a separate database, so its ids mean nothing in the mesh                 |
| `ASK`          | May be either; the user is asked if it matters                              |
| `UNIDENTIFIED` | Has taken the place of the file that synced, and may be its backup          |
| `EDITED`       | Was edited while it had no triggers, and its base was not kept              |
| `CURRENT`      | Has shown all that the store has, so each noted difference is a new write   |
"""

from collections.abc import Iterable, Sequence
from typing import Any

from meshnode.app_files.adoption.first_contact import former_keys, missed_deletes, partners
from meshnode.app_files.adoption.first_contact.copied_rows import CopiedRows, has_had, unknown_values
from meshnode.app_files.adoption.first_contact.pairing import Pairing
from meshnode.app_files.adoption.row_identity import key_changes
from meshnode.app_files.adoption.row_identity.new_rows import mesh_key, new_base
from meshnode.app_files.adoption.state import base_rows, file_conflicts, questions, store_rows
from meshnode.app_files.adoption.state.base_rows import Action, BaseRow, Hidden, Unsigned
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.file_conflicts import VALUE, Detail, Version
from meshnode.app_files.adoption.state.shown_parents import reference_cells
from meshnode.app_files.adoption.state.store_rows import StoreRow, written_ms
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.app_file import FileRow, Key, KeyChange, Note
from meshnode.app_files.sqlite.tables import Values, differing
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.formatting import KEY_CHARACTERS, value_text
from meshnode.model.hlc import Rank
from meshnode.model.schema_records import MergeRule
from meshnode.store.log import gaps, history_gaps, removed_ranges
from meshnode.store.tables import row_states, whole_rows
from meshnode.store.tables.adopted_files import Existing, FileState, Queue
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.token_keys import born_ms


class Matcher:
    """Matches the rows of one table, over several transactions.

    `synced_ms` is the time of the file's last checkout, and `captured` the number of the last note that was captured
    before the base was discarded. `copied` identifies a copy's rows, and `pairing` a separate database's.
    `changes` are the key changes that the notes may show.
    """

    def __init__(
        self,
        table: BoundTable,
        state: FileState,
        synced_ms: int,
        captured: int,
        copied: CopiedRows,
        pairing: Pairing | None,
        changes: Iterable[KeyChange],
    ) -> None:
        self.moved: set[Any] = set()  # the keys of the rows that get another
        self.lacks_deleted_row = False  # the file has deleted a synced row that the store has yet to receive
        self._table = table
        self._state = state
        self._synced_ms = synced_ms
        self._captured = captured
        self._copied = copied
        self._pairing = pairing
        self._former_keys = {each.key: each.former for each in changes}
        self._store_is_empty = False  # the store has no row of the table, so there is nothing to look up
        self._unsaved: list[tuple[RowId, BaseRow, Queue, int]] = []
        self._maybe_deleted: dict[RowId, Rank] = {}  # new rows, each with the mesh's delete of a row that it may be

    def read(self, workspace: Workspace, rows: Iterable[FileRow]) -> None:
        """Give each row a base, and queue it for signing. Raises QuestionError.

        A row without `values` is a key that has a note and is no longer in the file.
        """
        self._store_is_empty = not row_states.keys_after(workspace.tx, self._table.no, b"", 1)
        refers_to_itself = any(each.parent == self._table.app.name for each in self._table.app.references)
        rows = [row for row in rows if limits.is_valid_key(row.key)]
        if self._pairing:
            self._pairing.survey(workspace, rows)
        for row in rows:
            if row.values is not None:
                self._match_row(workspace, row.values, row.note)
            elif row.note is not None and row.note.deleted_ms is not None:
                self._match_delete(workspace, row.key, row.note, row.note.deleted_ms)
            if refers_to_itself or not self._store_is_empty:  # the next row may look this one up
                self._save(workspace)
        self._save(workspace)

    def _save(self, workspace: Workspace) -> None:
        """Store the bases of the rows matched so far, and queue those rows for signing."""
        found, self._unsaved = self._unsaved, []
        after = {row: base for row, base, _, _ in found}
        before = base_rows.load(workspace.tx, self._table.no, [key for _, key in after])
        base_rows.replace_all(workspace.tx, ((row, before.get(row.key), base) for row, base in after.items()))
        workspace.enqueue_all((row, queue, at_ms) for row, _, queue, at_ms in found)

    def finish(self, workspace: Workspace) -> None:
        """Clean up once all rows are read."""
        tx, table = workspace.tx, self._table
        if self._pairing:
            self._pairing.finish(workspace)
        for row, delete in self._maybe_deleted.items():  # only now, because a row's parent may have come after it
            self._list_against_delete(workspace, row, delete)
        # Remove the queue entries of the discarded base.
        tx.execute(
            "DELETE FROM meshnode_unsigned WHERE table_no = ?"
            " AND key NOT IN (SELECT key FROM meshnode_base WHERE table_no = ?)",
            (table.no, table.no),
        )

    def _mark_edits(self, workspace: Workspace, row: RowId, base: BaseRow, stored: StoreRow, note: Note) -> None:
        """Record which differing cells of a written row are edits. Its note does not say, and the rest may be outdated.

        An edit is a value that the cell has never had.
        """
        tx, own, unsigned = workspace.tx, workspace.in_mesh(self._table, base.file_row), base.unsigned
        assert unsigned is not None
        changed = differing(own, stored.values, self._table.app.columns)
        events = whole_rows.history(tx, *row) if changed else []
        # With part of the log missing, a cell that changed after the last checkout may have had the file's value.
        lacks_history = removed_ranges.any_of(tx, (removed_ranges.COMPACTED, removed_ranges.EVICTED))
        lacks_history = lacks_history or gaps.has_declined_history(tx) or history_gaps.is_arriving(tx)
        is_migrated = note.seq and not note.is_edit  # then its values are as old as their input
        unchanged = (name for name in changed if written_ms(stored.newest([name])) <= self._synced_ms)
        candidates = unchanged if lacks_history or is_migrated else changed
        unsigned.written = [name for name in candidates if not has_had(events, name, own.get(name))]
        unsigned.unproven = [name for name in unsigned.unproven if name not in unsigned.written]
        unsigned.cleared = [name for name in changed if own.get(name) is None]
        base.kept.update({name: base.mesh_row.get(name) for name in unsigned.written})

    def _is_signed(self, workspace: Workspace, row: RowId, note: Note) -> bool:
        """Return whether the noted writes are events already. Their notes stay in the file until a checkout."""
        queued = "SELECT 1 FROM meshnode_unsigned WHERE table_no = ? AND key = ? AND queue <> ?"
        # A captured write is signed unless it is still queued. The FOUND queue has existing rows, and no writes.
        return note.seq <= self._captured and not workspace.tx.execute(queued, (*row, Queue.FOUND.value)).fetchall()

    def _match_row(self, workspace: Workspace, values: Values, note: Note | None) -> None:
        """Give a row of the file a replicated key and a base. Only a note makes its values count as new writes."""
        table, state = self._table, self._state
        old_keys = self._former_keys.get(table.app.key_of(values), [])
        if note and old_keys and table.has_own_token:  # taking a key counts as inserting it
            note = note._replace(inserted_ms=note.inserted_ms or note.written_ms)
        if self._pairing and (twin := self._pairing.take_twin(workspace, values)):
            self._unsaved.append((*twin, Queue.FOUND, state.modified_ms))
            return
        own = workspace.in_mesh(table, values)
        if self._pairing:
            key = self._pairing.identify(workspace, values, own, note)
        elif table.has_own_token:
            key = self._identify(workspace, values, own, note)
        else:
            key = mesh_key(workspace, table, values)
        row = RowId(table.no, table.encode_key(key))
        stored = None if self._store_is_empty else store_rows.load(workspace.tx, table, row.key)
        # The mesh may have renumbered the row since this file last saw it. Match it under its present key.
        renumbered = key_changes.load_renumbered(workspace, table, stored)
        if renumbered and not partners.is_matched(workspace, table, renumbered.values):
            key = {name: renumbered.values[name] for name in table.key_names}
            row, stored = RowId(table.no, table.encode_key(key)), renumbered
        if self._pairing:
            self._pairing.record(workspace, values, row)
        cleared = former_keys.cleared_columns(workspace, table, own)
        found = Unsigned(Action.FOUND, unproven=list(table.app.columns), cleared=cleared)
        base = new_base(workspace, table, key, values, found)
        if base.mapped and len(table.app.key) == 1:  # the row's key in the mesh is not its key in the file
            self.moved.update(table.app.key_of(values))
        nulls = [name for name in table.app.columns if own.get(name) is None]
        if stored is not None:
            if state.existing is not Existing.MERGE:  # a separate database has never had the values that it lacks
                found.cleared += differing(own, stored.values, nulls)
            note = self._unsigned_write(workspace, row, own, stored, note)
            self._classify_write(workspace, row, base, own, stored, note)
        elif state.was_ahead:  # sign the nulls too, or another device's older values could fill those cells
            found.cleared = nulls
        if stored is None and not self._pairing:
            if old_keys:
                self._match_key_change(workspace, old_keys, key, values, found)
            if table.app.key_of(own) != table.app.key_of(values):  # it follows a parent to another id
                self._remember_if_deleted(workspace, table.keys_like(workspace.tx, values), key)
        queue, at_ms = (Queue.WRITTEN, note.written_ms) if note else (Queue.FOUND, state.modified_ms)
        self._unsaved.append((row, base, queue, at_ms))

    def _identify(self, workspace: Workspace, values: Values, own: Values, note: Note | None) -> Values:
        """Return the key of a copied row's partner, or else a new one. Raises QuestionError."""
        table = self._table
        keys = [] if self._store_is_empty else table.keys_like(workspace.tx, mesh_key(workspace, table, values))
        if keys and (partner := self._copied.partner(workspace, keys, values, own, note)):
            return partner
        key = self._copied.new_key(workspace, values, own, note, is_taken=bool(keys))
        if not keys:
            return key
        insert = note if note and note.inserted_ms is not None else None
        may_be_other_database = self._state.existing in (Existing.ASK, Existing.UNIDENTIFIED)
        if may_be_other_database and not insert:
            raise self._question(own, "differs from the mesh's row with that id")
        self._remember_if_deleted(workspace, keys, key)  # even a noted insert may be a save by REPLACE
        if insert and insert.seq > self._captured:  # it may have replaced a row that the file had
            had = [each for each in keys if insert.deleted_ms or born_ms(each[table.key_names[-1]]) <= self._synced_ms]
            self._list_returning(workspace, had, insert.written_ms)
        return key

    def _match_key_change(
        self, workspace: Workspace, old_keys: Sequence[Key], key: Values, values: Values, unsigned: Unsigned
    ) -> None:
        """Handle a row without a partner that may have had one of `old_keys`. `key_changes.record` then links them."""
        tx, table = workspace.tx, self._table
        for old_key in filter(limits.is_valid_key, old_keys):
            old = dict(zip(table.app.key_names, old_key, strict=True))
            self._remember_if_deleted(workspace, table.keys_like(tx, old), key)
        holders = [table.encode_key(each) for each in table.keys_like(tx, values)]
        if self._copied.has_all_notes and not row_states.load(tx, table.no, holders):  # its key was certainly free
            unsigned.action, unsigned.written, unsigned.unproven = Action.INSERT, unsigned.unproven, []

    def _remember_if_deleted(self, workspace: Workspace, keys: Sequence[Values], new_key: Values) -> None:
        """Have `finish` list a row without a partner, if it may be one of `keys` that the mesh has deleted."""
        table = self._table
        rows = store_rows.load_all(workspace.tx, table, [table.encode_key(key) for key in keys]).values()
        if deletes := [each.state.tombstone for each in rows if each.state.tombstone and not each.whole]:
            self._maybe_deleted.setdefault(RowId(table.no, table.encode_key(new_key)), max(deletes))

    def _list_against_delete(self, workspace: Workspace, row: RowId, delete: Rank) -> None:
        table, base = self._table, base_rows.get(workspace.tx, row)
        if base is None:  # it has turned out to be a row that the mesh has renumbered
            return
        values = dict.fromkeys(table.app.columns) | base.file_row
        own, parents = workspace.in_mesh(table, values), reference_cells(workspace, table, values)
        cells = {name: own[name] for name in table.app.columns}
        kept = Version.local(workspace.context.site, self._state.modified_ms, cells)
        detail = Detail(VALUE, kept, Version(delete, None), parent_cells=[parents, {}])
        file_conflicts.add(workspace.tx, row, detail, workspace.now_ms, kept.rank)

    def _list_returning(self, workspace: Workspace, keys: Sequence[Values], deleted_ms: int) -> None:
        """Record a conflict for each live row that a noted write to their common key may have removed."""
        for stored in store_rows.load_all(workspace.tx, self._table, [*map(self._table.encode_key, keys)]).values():
            if stored.whole:
                missed_deletes.add_conflict(workspace, self._table, stored, deleted_ms)

    def _unsigned_write(
        self, workspace: Workspace, row: RowId, own: Values, stored: StoreRow, note: Note | None
    ) -> Note | None:
        """Return the note of a write that the store's row may lack, or None. Raises QuestionError."""
        state = self._state
        if note is not None and self._is_signed(workspace, row, note):
            note = None
        # In a backup, only a write after it was made explains a value that is new to the mesh.
        if state.existing is Existing.UNIDENTIFIED and (note is None or state.pristine):
            for name in unknown_values(workspace, self._table, own, stored):
                raise self._question(own, f"has a value in column {name!r} that the mesh is not known to have had")
        if note is None and state.existing is Existing.EDITED and stored.whole:
            return Note(state.modified_ms)  # the file was edited without triggers, so any row may have been written
        return note

    def _classify_write(
        self, workspace: Workspace, row: RowId, base: BaseRow, own: Values, stored: StoreRow, note: Note | None
    ) -> None:
        """Set `base.unsigned` to what the application has done to a row that the store has too.

        It stays FOUND, so that the mesh's values win, unless `note` shows a write that is certainly an insert or an
        update.
        """
        table, unsigned = self._table, base.unsigned
        assert unsigned is not None
        # This is decided now, because the file's own columns are published before signing.
        unsigned.nulls = workspace.provenance(table).left_null(stored.state, table.app.columns)
        changed = differing(own, stored.values, table.app.columns)
        if stored.whole and self._state.existing is Existing.MERGE:
            self._record_equal_sums(workspace, row, stored, changed, self._state.modified_ms)
        if note is None:
            return
        if not stored.whole:
            # An insert from before the store's delete may be the very row that was deleted.
            if note.inserted_ms and max(note.inserted_ms, note.deleted_ms or 0) > written_ms(stored.latest):
                base.unsigned = Unsigned(Action.INSERT, list(table.app.columns))
        elif self._state.existing is Existing.CURRENT:  # the file has shown all that the store has
            base.values, base.unsigned = stored.values, Unsigned(Action.UPDATE, changed)
            base.kept = {name: base.kept.get(name) for name in changed}
        else:
            if self._synced_ms:  # otherwise the file has never had the mesh's counts
                self._record_equal_sums(workspace, row, stored, changed, note.written_ms)
            self._mark_edits(workspace, row, base, stored, note)

    def _record_equal_sums(
        self, workspace: Workspace, row: RowId, stored: StoreRow, skipped: list[str], at_ms: int
    ) -> None:
        """Record a conflict for each sum or total that equals another device's write, which the file may have missed.

        If both devices raised a count from 4 to 5, the values are equal although one increment is missing.
        """
        site, table = workspace.context.site, self._table
        rules = {**table.profile.merge, **workspace.merge_rules(table)}  # the profile's are declared after matching
        defaults = {**table.checks.defaults, **table.stated_defaults}
        sums = [name for name, rule in rules.items() if rule is MergeRule.SUM]
        totals = [name for name in workspace.amounts_in_totals(table, stored.values) if name not in rules]
        for name in (each for each in (*sums, *totals) if each not in skipped):
            rank, value = stored.newest([name]), stored.values.get(name)
            if value and value != defaults.get(name) and rank[SITE_OF_RANK] != site:
                ours = Version.local(site, at_ms, value)
                file_conflicts.keep_value(workspace.tx, row, name, ours, Version(rank, value), workspace.now_ms)

    def _question(self, own: Values, finding: str) -> questions.QuestionError:
        key = ", ".join(map(value_text, self._table.app.key_of(own)))
        evidence = f"row {key[:KEY_CHARACTERS]} of table {self._table.app.name!r} {finding}"
        return questions.about_existing_rows(evidence, self._state.existing)

    def _match_delete(self, workspace: Workspace, values: Sequence[Any], note: Note, at_ms: int) -> None:
        """Capture the delete of the key `values`, unless it is signed already or the row has been inserted again."""
        table = self._table
        if self._pairing and (former := self._pairing.former_starter_row(workspace, tuple(values))):
            _queue_delete(workspace, *former, at_ms)  # other devices then delete their untouched twins
            return
        key = dict(zip(self._table.app.key_names, values, strict=True))
        if table.token is not None:  # the note has no token, so it identifies a row only in a copy of the mesh's data
            keys = table.keys_like(workspace.tx, key) if self._state.existing is Existing.COPY else []
            if (partner := self._copied.noted_partner(keys, note)) is None:
                self.lacks_deleted_row |= self._may_have_synced(note)
                if note.seq > self._captured:
                    self._list_returning(workspace, keys, at_ms)
                return
            key = partner
        row = RowId(table.no, table.encode_key(key))
        if self._is_signed(workspace, row, note):
            return
        stored = store_rows.load(workspace.tx, table, row.key)
        self.lacks_deleted_row |= stored is None and self._may_have_synced(note)
        if stored is None:
            return
        # Another device's delete is no reason to skip this one, since that may be half of a key change.
        tombstone = stored.state.tombstone
        is_later = tombstone is not None and written_ms(tombstone) >= at_ms
        if tombstone and is_later and (stored.state.exists or tombstone[SITE_OF_RANK] == workspace.context.site):
            return  # the store's row was inserted after this delete, or the delete is signed
        shown = key  # the delete is in conflict with the other cells
        if self._state.existing is Existing.CURRENT:  # the file had shown every write up to the delete
            later = {name for name, rank in stored.state.columns.items() if written_ms(rank) > at_ms}
            shown = {name: value for name, value in stored.values.items() if name not in later}
        _queue_delete(workspace, row, shown, at_ms)

    def _may_have_synced(self, note: Note) -> bool:
        """Return whether other members may have a noted row that the store lacks."""
        # A row without a noted insert was in the file already. Even an inserted one may have been signed if the file
        # `was_ahead`, that is, has synced rows that this store lacks.
        return self._state.existing is Existing.COPY and (self._state.was_ahead or not note.inserted_ms)


def _queue_delete(workspace: Workspace, row: RowId, shown: Values, at_ms: int) -> None:
    """Queue the delete of a row without a base. It is in conflict with any of the store's cells outside `shown`."""
    if base_rows.get(workspace.tx, row) is None:  # otherwise another row of the file stands for it
        base = BaseRow(shown, hidden=Hidden.DELETED, unsigned=Unsigned(Action.DELETE))
        base_rows.replace(workspace.tx, row, None, base)
        workspace.enqueue(row, Queue.WRITTEN, at_ms)
