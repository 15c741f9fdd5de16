"""First contact: match the rows of a file that has no base with the rows of the store.

This is the path for adoption, and for a file that was restored, replaced or stripped of the node's tables. Equal rows
cost no event, and rows that the mesh has never seen are added. Elsewhere the mesh wins and the file's value is kept as
a conflict, unless a note proves a write that is not signed yet. Such a write is in conflict with whatever it replaces.
Only `shown_events` can prove that a conflict is needless. Missing rows are not deletions.

A file with no sign of being the one that synced passes for a backup only if the mesh has had all its values. Otherwise
the user is asked.

In arguments, `own` is the file's row with its foreign keys as the mesh has them. A file is `pristine` if it has no
trace of an adoption.

`state.existing` says what is known about the file's rows:

| `Existing`     | The file                                                                    |
|----------------|-----------------------------------------------------------------------------|
| `COPY`         | Is a copy of the mesh's data, so one id means one row                       |
| `MERGE`        | Is a separate database, so its ids mean nothing in the mesh                 |
| `ASK`          | May be either; the user is asked if it matters                              |
| `UNIDENTIFIED` | Has taken the place of the file that synced, and may be its backup          |
| `EDITED`       | Was edited while it had no triggers, and its base was not kept              |
| `CURRENT`      | Has shown all that the store has, so each noted difference is a new write   |
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Any

from meshnode.app_files.adoption.first_contact import former_keys, partners, reused_ids
from meshnode.app_files.adoption.first_contact.pairing import Pairing
from meshnode.app_files.adoption.first_contact.shown_events import ShownEvents
from meshnode.app_files.adoption.row_identity import key_changes
from meshnode.app_files.adoption.row_identity.likeness import may_identify
from meshnode.app_files.adoption.row_identity.new_rows import content_token, insert_token, mesh_key, new_base
from meshnode.app_files.adoption.state import base_rows, file_conflicts, questions, store_rows
from meshnode.app_files.adoption.state.base_rows import Action, BaseRow, Hidden, Unsigned
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.file_conflicts import Version
from meshnode.app_files.adoption.state.store_rows import StoreRow, written_ms
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.app_file import FileRow, Key, Note
from meshnode.app_files.sqlite.id_blocks import LAST_ID
from meshnode.app_files.sqlite.tables import Values, differing, same_value
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.event import Event
from meshnode.model.formatting import KEY_CHARACTERS, value_text
from meshnode.model.schema_records import MergeRule
from meshnode.model.tokens import plain_name
from meshnode.store.log import gaps, history_gaps, removed_ranges
from meshnode.store.tables import row_states, token_keys, whole_rows
from meshnode.store.tables.adopted_files import Existing, FileState, Queue
from meshnode.store.tables.pending_rows import RowId


class Matcher:
    """Matches the rows of one table, over several transactions.

    `synced_ms` is the time of the file's last checkout, and `captured` the number of the last note that was captured
    before the base was discarded. `new_ids` has unused ids, and `pairing` identifies a separate database's rows.
    """

    def __init__(
        self,
        table: BoundTable,
        state: FileState,
        synced_ms: int,
        captured: int,
        new_ids: Iterator[int],
        pairing: Pairing | None,
    ) -> None:
        self.moved: set[Any] = set()  # the keys of the rows that get another
        self.lacks_deleted_row = False  # the file has deleted a synced row that the store has yet to receive
        self.former_keys: dict[Key, list[Key]] = {}  # by present key, where the notes may show a key change
        self.shown = ShownEvents()
        self.first_edit = 0  # the notes before this one are a declared migration's
        self._table = table
        self._state = state
        self._synced_ms = synced_ms
        self._captured = captured
        self._new_ids = new_ids
        self._last_id = -LAST_ID - 2  # the last dense id that was given out
        self._pairing = pairing
        self._is_outdated = False  # a row has been seen to be an earlier version of the mesh's
        self._store_is_empty = False  # the store has no row of the table, so there is nothing to look up
        self._unsaved: list[tuple[RowId, BaseRow, Queue, int]] = []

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
        """Check the result once all rows are read, and clean up. Raises QuestionError."""
        tx, table = workspace.tx, self._table
        # Other rows under the mesh's ids, and no earlier version of any of its rows: this may be another database.
        if self._state.existing is Existing.UNIDENTIFIED and self.moved and not self._is_outdated:
            raise self._question(min(self.moved), "differs from the mesh's row with that id")
        if self._pairing:
            self._pairing.finish(workspace)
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
        is_migrated = note.seq < self.first_edit  # then its values are as old as their input
        unchanged = (name for name in changed if written_ms(stored.newest([name])) <= self._synced_ms)
        candidates = unchanged if lacks_history or is_migrated else changed
        unsigned.written = [name for name in candidates if not _has_had(events, name, own.get(name))]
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
        if self._pairing and (twin := self._pairing.take_twin(workspace, values)):
            self._unsaved.append((*twin, Queue.FOUND, state.modified_ms))
            return
        own = workspace.in_mesh(table, values)
        if self._pairing:
            key = self._pairing.identify(workspace, values, own, note)
        elif table.is_numbered:
            key = self._identify_by_id(workspace, own, note)
        elif table.has_own_token:  # the application chooses the key, which a profile's rule may renumber
            key = self._identify_by_key(workspace, values, own, note)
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
        if stored is not None:
            found.cleared += self._maybe_cleared(workspace, row, own, stored)
            note = self._unsigned_write(workspace, row, own, stored, note)
            self._classify_write(workspace, row, base, own, stored, note)
            if note is None or not (note.is_edit or note.inserted_ms):
                self._yield_outdated(workspace, row, base, own, stored, note)
        elif state.was_ahead:  # sign the nulls too, or another device's older values could fill those cells
            found.cleared = [name for name in table.app.columns if own.get(name) is None]
        queue, at_ms = (Queue.WRITTEN, note.written_ms) if note else (Queue.FOUND, state.modified_ms)
        self._unsaved.append((row, base, queue, at_ms))

    def _maybe_cleared(self, workspace: Workspace, row: RowId, own: Values, stored: StoreRow) -> list[str]:
        """Return the columns in which the file has a null, and may have had the store's value before.

        Such a null is kept as a conflict, like any other value. A copy that has never synced can only have had the
        values that the row started with, and a separate database none.
        """
        table = self._table
        names = [name for name in table.app.columns if own.get(name) is None and stored.values.get(name) is not None]
        if not names or self._state.existing is Existing.MERGE:
            return []
        if workspace.context.site in workspace.mesh.table(table.schema, table.name).by_site:
            return names
        events = whole_rows.history(workspace.tx, *row)
        return [name for name in names if not _has_had(events, name, None)]

    def _unsigned_write(
        self, workspace: Workspace, row: RowId, own: Values, stored: StoreRow, note: Note | None
    ) -> Note | None:
        """Return the note of a write that the store's row may lack, or None. Raises QuestionError."""
        state = self._state
        if note is not None and self._is_signed(workspace, row, note):
            note = None
        # In a backup, only a write after it was made explains a value that is new to the mesh.
        if state.existing is Existing.UNIDENTIFIED and (note is None or state.pristine):
            self._require_known_values(workspace, row, own, stored)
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
            seen = {} if note.inserted_ms else self.shown.current_cells(table, stored)
            if self._synced_ms:  # otherwise the file has never had the mesh's counts
                self._record_equal_sums(workspace, row, stored, [*changed, *seen], note.written_ms)
            self._mark_edits(workspace, row, base, stored, note)
            base.values, base.kept = base.values | seen, dict.fromkeys(seen) | base.kept

    def _yield_outdated(
        self, workspace: Workspace, row: RowId, base: BaseRow, own: Values, stored: StoreRow, note: Note | None
    ) -> None:
        """Let the store's later writes replace, without a conflict, what the last checkout left in an unedited row."""
        table, unsigned = self._table, base.unsigned
        assert unsigned is not None
        changed = differing(own, stored.values, table.app.columns)
        if (stored.whole and not changed) or (earlier := self.shown.cells_at_checkout(workspace.tx, row)) is None:
            return
        rewritten = differing(own, {**table.checks.defaults, **earlier}, table.app.columns)
        if stored.whole:
            outdated = (stored.values.keys() & changed) - {*rewritten, *unsigned.written}
            base.values = base.values | {name: base.kept.pop(name, None) for name in outdated}
            unsigned.unproven = [name for name in unsigned.unproven if name not in outdated]
        elif not rewritten or (note and note.seq < self.first_edit):  # a later migration may have copied an edit here
            base.unsigned = Unsigned(Action.UPDATE)

    def _record_equal_sums(
        self, workspace: Workspace, row: RowId, stored: StoreRow, skipped: list[str], at_ms: int
    ) -> None:
        """Record a conflict for each sum or total that equals another device's write, which the file may have missed.

        If both devices raised a count from 4 to 5, the values are equal although one increment is missing.
        """
        site, table = workspace.context.site, self._table
        rules = {**table.profile.merge, **workspace.merge_rules(table)}  # the profile's are declared after matching
        defaults = {**table.checks.defaults, **table.profile.defaults}
        sums = [name for name, rule in rules.items() if rule is MergeRule.SUM]
        totals = [name for name in workspace.amounts_in_totals(table, stored.values) if name not in rules]
        for name in (each for each in (*sums, *totals) if each not in skipped):
            rank, value = stored.newest([name]), stored.values.get(name)
            if value and value != defaults.get(name) and rank[SITE_OF_RANK] != site:
                ours = Version.local(site, at_ms, value)
                file_conflicts.keep_value(workspace.tx, row, name, ours, Version(rank, value), workspace.now_ms)

    def _require_known_values(self, workspace: Workspace, row: RowId, own: Values, stored: StoreRow) -> None:
        """Raise QuestionError if sync would overwrite a value that the mesh has never had, as no backup has one.

        If the row differs only in values that the mesh has had, set `_is_outdated`.
        """
        table = self._table
        overwritten = list(table.app.columns)  # all of them, if the store's row is deleted
        if stored.whole:  # a column that the mesh has never filled takes the file's value
            # An insert omits its nulls, so an unwritten column counts as filled if an author of the row has it.
            filled = {*stored.state.columns, *workspace.provenance(table).left_null(stored.state, overwritten)}
            changed = differing(own, stored.values, [name for name in overwritten if name in filled])
            overwritten = differing(own, {**table.checks.defaults, **stored.values}, changed)
        # A value that no event can carry never syncs, so the mesh cannot have had it.
        overwritten = [name for name in overwritten if not limits.value_problem(own[name])]
        if not overwritten:
            return
        events = whole_rows.history(workspace.tx, *row)
        for name in overwritten:
            is_empty_in_deleted_row = not stored.whole and _is_unset(table, name, own[name])
            if not is_empty_in_deleted_row and not _has_had(events, name, own[name]):
                key = ", ".join(map(value_text, table.app.key_of(own)))
                raise self._question(key, f"has a value in column {name!r} that the mesh is not known to have had")
        self._is_outdated = True

    def _question(self, key: object, finding: str) -> questions.QuestionError:
        evidence = f"row {str(key)[:KEY_CHARACTERS]} of table {self._table.app.name!r} {finding}"
        return questions.about_existing_rows(evidence, self._state.existing)

    def _match_delete(self, workspace: Workspace, values: Sequence[Any], note: Note, at_ms: int) -> None:
        """Capture the delete of the key `values`, unless it is signed already or the row has been inserted again."""
        table = self._table
        if self._pairing and (former := self._pairing.former_starter_row(workspace, tuple(values))):
            _queue_delete(workspace, *former, at_ms)  # other devices then delete their untouched twins
            return
        key = dict(zip(self._table.app.key_names, values, strict=True))
        # The note has only the id. That identifies a row only in a copy of the mesh's data.
        if table.token is not None:
            rows = token_keys.rows_with_key(workspace.tx, table.no, key)
            seen = [token for token, _ in rows if not self._is_newer_than_file(token, None)]
            if self._state.existing is not Existing.COPY or not seen:
                self.lacks_deleted_row |= self._may_have_synced(note)
                return
            key[table.token] = seen[0]  # live rows come first, and then the oldest
        row = RowId(table.no, table.encode_key(key))
        if self._is_signed(workspace, row, note):
            return
        stored = store_rows.load(workspace.tx, table, row.key)
        self.lacks_deleted_row |= stored is None and self._may_have_synced(note)
        if stored is None or not stored.state.exists:
            return
        if stored.state.tombstone is not None and written_ms(stored.state.tombstone) >= at_ms:
            return  # the store's row was inserted after this delete
        shown = key | self.shown.current_cells(table, stored)  # the delete is in conflict with the other cells
        if self._state.existing is Existing.CURRENT:  # the file had shown every write up to the delete
            later = {name for name, rank in stored.state.columns.items() if written_ms(rank) > at_ms}
            shown = {name: value for name, value in stored.values.items() if name not in later}
        _queue_delete(workspace, row, shown, at_ms)

    def _may_have_synced(self, note: Note) -> bool:
        """Return whether other members may have a noted row that the store lacks."""
        # A row without a noted insert was in the file already. Even an inserted one may have been signed if the file
        # `was_ahead`, that is, has synced rows that this store lacks.
        return self._state.existing is Existing.COPY and (self._state.was_ahead or not note.inserted_ms)

    # --- Tables with tokens

    def _identify_by_id(self, workspace: Workspace, own: Values, note: Note | None) -> Values:
        """Return the id and token of a row that SQLite has numbered: those of its match in the store, or new ones."""
        table, existing = self._table, self._state.existing
        id_column, token_column = table.key_names
        row_id = own[id_column]
        hashed = content_token(own)
        inserted_ms = note and note.inserted_ms
        new_token = insert_token(workspace, {id_column: row_id}, inserted_ms) if inserted_ms else hashed
        if self._store_is_empty:
            return {id_column: row_id, token_column: new_token}
        same_id = token_keys.rows_with_id(workspace.tx, table.no, id_column, row_id)
        unmatched = []
        for token, _ in same_id:
            key = {id_column: row_id, token_column: token}
            if found := partners.load_unmatched(workspace, table, key):
                stored, _ = found
                if self._is_certain_match(own, hashed, stored):
                    return key
                unmatched.append(key)
        if existing is Existing.ASK:
            if same_id and not inserted_ms:  # only the user knows whether this is another version or another row
                raise self._question(row_id, "differs from the mesh's row with that id")
            match = None
        else:
            match = self._likely_match(workspace, own, unmatched, inserted_ms)
            if match and self._keep_apart(workspace, own, match, note):
                return {id_column: row_id, token_column: new_token}  # a checkout handles the clash
        return match or {id_column: self._new_id(workspace, row_id, is_taken=bool(same_id)), token_column: new_token}

    def _is_certain_match(self, own: Values, hashed: int, stored: StoreRow) -> bool:
        """Return whether a stored row with the same id is this row: it is equal, or began equal."""
        token_column = self._table.key_names[-1]
        # A row that was found at adoption has a hash of its values at that time for a token.
        began_equal = stored.values[token_column] == hashed
        # Until the user has said whether the file is a copy, a live row that differs now raises that question.
        must_ask_if_edited = self._state.existing is Existing.ASK and stored.whole
        return (began_equal and not must_ask_if_edited) or partners.is_equal(self._table, own, stored)

    def _likely_match(
        self, workspace: Workspace, own: Values, keys: list[Values], inserted_ms: int | None
    ) -> Values | None:
        """Return which of the store's differing rows with the same id is another version of this row, or None.

        `keys` are those rows' keys. `inserted_ms` is when a note says that the application inserted the row, if any
        does.
        """
        state, token_column = self._state, self._table.key_names[-1]
        candidates = [key for key in keys if not self._is_newer_than_file(key[token_column], inserted_ms)]
        # The file seems too old to have any of them. If it has no reliable date, the values may prove otherwise.
        if not candidates and state.existing is Existing.UNIDENTIFIED:
            column_count = len(self._table.app.columns)
            candidates = [key for key in keys if self._count_shared_values(workspace, own, key) == column_count]
        elif not candidates and state.existing is Existing.COPY and not (inserted_ms or state.released_ms):
            candidates = [key for key in keys if self._resembles(workspace, own, key)]
        # Leave out an unrelated row whose id the application has given to this one by an UPDATE.
        candidates = [key for key in candidates if not self._has_moved_onto(workspace, own, key)]
        same_insert_time = [key for key in candidates if token_keys.born_ms(key[token_column]) == inserted_ms]
        return self._most_alike(workspace, own, same_insert_time or candidates) if candidates else None

    def _keep_apart(self, workspace: Workspace, own: Values, key: Values, note: Note | None) -> bool:
        """Return whether an inserted row only shares its id with the store's row `key`.

        If so, and that row is live, it gets a conflict, because the application may have deleted it.
        """
        table, state, note = self._table, self._state, note or Note(self._state.modified_ms)
        if state.existing is not Existing.COPY:
            return False
        if not note.inserted_ms and self.shown.cells_at_checkout(workspace.tx, RowId(table.no, table.encode_key(key))):
            return False  # the file had the store's row
        if not reused_ids.may_be_new(workspace, table, key, note, synced_ms=self._synced_ms, was_ahead=state.was_ahead):
            return False
        return not self._resembles(workspace, own, key) and reused_ids.keep_if_unlike(workspace, table, key, own, note)

    def _new_id(self, workspace: Workspace, row_id: int, *, is_taken: bool) -> int:
        """Return the id for a row that the mesh lacks: its own if that is free, or else an unused one.

        Rows arrive in id order. Where ids are consecutive, later rows move up too, so that the order stays.
        """
        table = self._table
        if table.has_blocks:
            return next(self._new_ids) if is_taken else row_id
        ids = range(max(row_id, self._last_id + 1), LAST_ID + 1)
        self._last_id = next(
            (each for each in ids if not table.keys_like(workspace.tx, {table.key_names[0]: each})), row_id
        )
        return self._last_id

    def _identify_by_key(self, workspace: Workspace, values: Values, own: Values, note: Note | None) -> Values:
        """Return the replicated key of a row whose key the application chooses: a stored row's, or a new one.

        `values` is the row in the file. An equal row with this key is the same row. So is a differing one, unless
        devices count the key for themselves and the file cannot have seen that row. The file's row is then new, and a
        checkout renumbers it.
        """
        table = self._table
        inserted_ms = note and note.inserted_ms
        key, token = mesh_key(workspace, table, values), table.key_names[-1]
        candidates = []
        for known, stored in () if self._store_is_empty else partners.with_key(workspace, table, values):
            if partners.is_equal(self._table, own, stored):
                return known
            is_unseen = self._is_newer_than_file(known[token], inserted_ms)
            if not (table.app.renumbers_key and is_unseen):
                candidates.append(known)
        if candidates and self._synced_without_token(workspace):
            # The file synced with another replicated table, so this is a new row, and the younger one in the clash.
            inserted_ms = workspace.now_ms
        elif candidates:
            match = self._most_alike(workspace, own, candidates)
            if not (table.app.renumbers_key and self._keep_apart(workspace, own, match, note)):
                return match
        hashed = partners.hashed_token(workspace, table, values, own)
        return {**key, token: insert_token(workspace, key, inserted_ms) if inserted_ms else hashed}

    def _synced_without_token(self, workspace: Workspace) -> bool:
        """Return whether the file synced this table without tokens until its release.

        That is a separate replicated table, whose name lacks the token suffix. So the file has seen none of this one.
        """
        table, site = self._table, workspace.context.site
        plain, keyed = (
            workspace.mesh.table(table.schema, name).by_site.get(site) for name in (plain_name(table.name), table.name)
        )
        # Both are this device's published definitions. One has a `file` if it describes a table of an adopted file.
        return bool(plain and plain.file and not (keyed and keyed.file) and self._state.released_ms)

    def _most_alike(self, workspace: Workspace, own: Values, keys: list[Values]) -> Values:
        """Return the first of the rows with one id that has had the most of these values. It may be a deleted one."""

        def likeness(key: Values) -> tuple[bool, int]:
            # Compaction removes a deleted row's values, so one equal null must not speak for a row that came later.
            may_have_shown = token_keys.born_ms(key[self._table.key_names[-1]]) <= self._synced_ms
            is_plausible = may_have_shown or self._resembles(workspace, own, key)
            return is_plausible, self._count_shared_values(workspace, own, key)

        return keys[0] if len(keys) == 1 else max(keys, key=likeness)

    def _count_shared_values(self, workspace: Workspace, own: Values, key: Values) -> int:
        """Count the values of a row of the file that the store's row with this key has ever had."""
        events = whole_rows.history(workspace.tx, self._table.no, self._table.encode_key(key))
        return sum(_has_had(events, name, own[name]) for name in self._table.app.columns)

    def _resembles(self, workspace: Workspace, own: Values, key: Values) -> bool:
        """Return whether the store's row has had most of a row's identifying values, in the columns that both fill."""
        table = self._table
        events = whole_rows.history(workspace.tx, table.no, table.encode_key(key))
        written = {name for event in events for name in event.columns or ()}.intersection(table.app.columns)
        written.difference_update(*(each.columns for each in table.app.references))  # all siblings share these
        had = [_has_had(events, name, own[name]) for name in written if may_identify(table, name, own[name])]
        return 2 * sum(had) > len(had)

    def _has_moved_onto(self, workspace: Workspace, own: Values, key: Values) -> bool:
        """Return whether the application changed a row's id to that of an unrelated row, which the store has at `key`.

        It did if the row has more in common with the store's row under one of its former ids.
        """
        column, token_column = self._table.key_names
        former = (
            {column: row_id, token_column: token}
            for (row_id,) in self.former_keys.get((own[column],), ())
            for token, _ in token_keys.rows_with_id(workspace.tx, self._table.no, column, row_id)
        )
        shared = partial(self._count_shared_values, workspace, own)
        return any(shared(each) > shared(key) for each in former)

    def _is_newer_than_file(self, token: int, inserted_ms: int | None) -> bool:
        """Return whether the store's row was created after the file was copied, so that they only share an id.

        `token` dates the store's row, and `inserted_ms` is the time of the file's own insert, if it has a note.
        """
        born_ms = token_keys.born_ms(token)
        if inserted_ms is None:  # a file without the node's tables has got no row since its release, if it ever synced
            return self._state.pristine and born_ms > self._state.released_ms
        # The application has inserted this id. The store's row is neither that insert, nor one that it has replaced.
        return born_ms != inserted_ms and born_ms >= self._synced_ms


def _is_unset(table: BoundTable, column: str, value: Any) -> bool:
    """Return whether a value is null or the column's default."""
    return value is None or same_value(value, table.checks.defaults.get(column))


def _queue_delete(workspace: Workspace, row: RowId, shown: Values, at_ms: int) -> None:
    """Queue the delete of a row without a base. It is in conflict with any of the store's cells outside `shown`."""
    if base_rows.get(workspace.tx, row) is None:  # otherwise another row of the file stands for it
        base = BaseRow(shown, hidden=Hidden.DELETED, unsigned=Unsigned(Action.DELETE))
        base_rows.replace(workspace.tx, row, None, base)
        workspace.enqueue(row, Queue.WRITTEN, at_ms)


def _has_had(events: Sequence[Event], column: str, value: Any) -> bool:
    """Return whether a cell has ever had a value. An insert leaves its nulls out."""
    payloads = [event.columns for event in events if event.columns is not None]
    if value is None and payloads and column not in payloads[0]:
        return True
    return any(column in payload and same_value(payload[column], value) for payload in payloads)
