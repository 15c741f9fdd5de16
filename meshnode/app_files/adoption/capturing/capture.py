"""Compare rows read from the file with their base, and queue the differences for signing.

Reading a row twice changes nothing, so capture can be repeated after a crash.

A note names only a key, so the change is inferred from what the file and the base have there:

| In the file | In the base | Captured as                                                                    |
|-------------|-------------|--------------------------------------------------------------------------------|
| A row       | Nothing     | An insert                                                                      |
| Nothing     | A row       | A delete                                                                       |
| A row       | A row       | An update. If the key was inserted again, `rewrites` says which row it now has |

The new values go into `BaseRow.kept`. The rest of the base stays as the file last showed it, so that signing can tell
which of the store's writes the application has never seen.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import chain
from typing import Any, NamedTuple

from msgspec.structs import replace

from meshnode.app_files.adoption.capturing.base_page import BasePage
from meshnode.app_files.adoption.row_identity import key_changes, rewrites, unwatched_rows
from meshnode.app_files.adoption.row_identity.new_rows import insert_token, keys_without_base, mesh_key, new_base
from meshnode.app_files.adoption.row_identity.rewrites import Write
from meshnode.app_files.adoption.starters.capturing import NewRows
from meshnode.app_files.adoption.state import base_rows, exemptions, store_rows
from meshnode.app_files.adoption.state.base_rows import Action, BaseRow, Hidden, Role, Unsigned
from meshnode.app_files.adoption.state.bindings import BoundTable, Scan
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.app_file import FileRow, Key, KeyChange, Note
from meshnode.app_files.sqlite.tables import Values, differing, same_value
from meshnode.codec.digest import blake3_256
from meshnode.codec.encoders import msgpack_encoder
from meshnode.store.tables import migration_marks, pending_rows, skipped_versions, whole_rows
from meshnode.store.tables.pending_rows import RowId
from meshnode.tables.definitions.versions import Order

_encode = msgpack_encoder(enc_hook=lambda value: bytes(value) if isinstance(value, bytes) else repr(value))


class VersionChanged(NamedTuple):
    """The migration in a snapshot."""

    version_id: bytes
    watched: bool  # the node was running
    seeds: Seeds  # the rows that other devices' migrations have inserted
    converts: bool = True  # otherwise only the inserts are its own
    edits: dict[RowId, int] | None = None  # if it is declared, this collects the other changes, with their times
    computed: Collection[tuple[int, str]] = ()  # by table number, new columns that it has updated without notes
    refilled: Collection[tuple[int, int]] = ()  # if it is not declared, each refilled table with the time of its delete

    @property
    def is_declared(self) -> bool:
        return self.edits is not None

    def explains(self, note: Note, *, is_insert: bool = False) -> bool:
        """Return whether a write is the migration's. Any may be, unless the migration is declared."""
        return not self.is_declared or (not note.is_edit and (is_insert or self.converts))


class Capture:
    """Captures rows of one table.

    `migration` is given if the snapshot has one, which may explain any change. `at_ms` dates a released file's writes.
    With `starters`, the inserted rows are starter rows.
    """

    def __init__(
        self,
        workspace: Workspace,
        table: BoundTable,
        migration: VersionChanged | None = None,
        at_ms: int | None = None,
        starters: NewRows | None = None,
    ) -> None:
        self._is_released = at_ms is not None
        self._starters = starters
        self._unnoted = Note(at_ms or workspace.now_ms)
        self._workspace = workspace
        self._tx = workspace.tx
        self._table = table
        self._binding = workspace.bindings[table.no]
        self._page = BasePage(workspace, table)
        self._identified: dict[tuple[object, ...], tuple[RowId, Values]] = {}  # the results of `_identify`
        self._snapshot_migration = migration
        self._migration: VersionChanged | None = None  # the same, if it explains the write that is being captured
        shared = (table.app.columns[name] for name in self._binding.shared)
        self._arrival_values = {column.name: table.checks.arrival_value(column) for column in shared}

    def read(self, rows: Sequence[FileRow], moved: Collection[Key] = ()) -> list[FileRow]:
        """Capture rows, and return the keys of others that must be read too.

        Those had a unique value that one of these rows has now. REPLACE deletes such rows without firing a trigger.
        `moved` has the keys that a row has left or taken in an UPDATE.
        """
        rows = [row for row in rows if limits.is_valid_key(row.key)]
        claims = {row.key: self._table.checks.claims(row.values) for row in rows if row.values}
        if self._starters is None:  # those write bases themselves
            self._load_page(rows, claims)
        displaced = self._displaced(rows, claims)
        if self._starters is not None:
            self._starters.survey(self._workspace, rows)
        rows = sorted((_with_delete(row) if row.key in displaced else row for row in rows), key=_reinsertion_order)
        in_doubt = unwatched_rows.keys_in_doubt(self._workspace, self._table, rows if self._is_unwatched() else ())
        for row in rows:
            found = self._holder(row.key)
            write = self._write_of(row, found, is_moved=row.key in moved, is_in_doubt=row.key in in_doubt)
            self._capture_key(row, found, write, claims.get(row.key))
            displaced.pop(row.key, None)
        self._page.unload()
        return [*displaced.values()]

    def _load_page(self, rows: Sequence[FileRow], claims: Mapping[Key, list[bytes]]) -> None:
        """Load what capturing these rows usually needs. `claims` has those of each."""
        workspace, table, page = self._workspace, self._table, self._page
        key_claims = [table.app.uniques[0].claim(row.key) or b"" for row in rows]
        prefixes = tuple(index.prefix for index in table.app.indexes)
        page.load_holders([*key_claims, *(claim for claim in chain(*claims.values()) if claim.startswith(prefixes))])
        changed_claims, new_rows = set[bytes](), []
        for (key, values, note), key_claim in zip(rows, key_claims, strict=True):
            holders = page.holders(key_claim)
            changed_claims |= set(claims.get(key, ())).symmetric_difference(holders[0][1].claims if holders else ())
            if values and not holders:
                new_rows.append((values, note or self._unnoted))
        page.load_dependents(changed_claims)
        if table.app.key_references:
            page.load_parents(claim for values, _ in new_rows for claim in workspace.parent_claims(table, values))
        keys = ((mesh_key(workspace, table, values, page.shown_parent), note) for values, note in new_rows)
        page.load([self._identify(key, note)[0] for key, note in keys])

    def _displaced(self, rows: Sequence[FileRow], claims: Mapping[Key, list[bytes]]) -> dict[Key, FileRow]:
        """Return the other rows that had one of the unique values which these have now. `claims` has those of each."""
        table, displaced = self._table.app, dict[Key, FileRow]()
        prefixes = tuple(index.prefix for index in table.indexes)
        for row in rows:
            for claim in claims.get(row.key, ()):
                for _, holder in self._page.holders(claim) if claim.startswith(prefixes) else ():
                    if (key := table.key_of(holder.file_row)) != row.key:
                        displaced[key] = FileRow(key, None, Note((row.note or self._unnoted).written_ms))
        return displaced

    def _identify(self, key: Values, note: Note) -> tuple[RowId, Values]:
        """Return a new row's id and its replicated key, which gets a birth token if it needs one and has none."""
        table, born_ms = self._table, note.inserted_ms or note.written_ms
        if (inputs := (born_ms, *key.items())) not in self._identified:
            if table.token is not None and table.token not in key:
                key = key | {table.token: insert_token(self._workspace, key, born_ms)}
            self._identified[inputs] = RowId(table.no, table.encode_key(key)), key
        return self._identified[inputs]

    def first_unchanged(self, rows: Sequence[FileRow]) -> int | None:
        """Return the index of the first row that equals its base, apart from any new columns."""
        for at, (key, values, _) in enumerate(rows):
            if values and (found := self._holder(key)):
                _, base = found
                new_cells = {name: base.file_row.get(name) for name in self._binding.added}
                if rewrites.is_unchanged(self._workspace, self._table, base, values | new_cells):
                    return at
        return None

    def read_reused_ids(self, rows: Sequence[FileRow]) -> None:
        """Capture the changed rows above the last unchanged one, which may have taken deleted rows' ids unseen."""
        workspace, table = self._workspace, self._table
        if not self._is_released:  # a rebuild may have converted them, so those that are still alike keep their tokens
            unlike = unwatched_rows.keys_in_doubt(workspace, table, rows)
            rows = [row for row in rows if row.key in unlike]
        write = rewrites.unwatched_write(workspace, table)
        for row in rows:
            if row.values and (found := self._holder(row.key)):
                self._capture_key(row, found, write)
                self._page.flush()
                # It may also be the same row. Marking it as moved makes another device's delete a conflict.
                key_changes.record(workspace, table, [KeyChange(row.key, [row.key], was_taken=False)])

    def forget(self, keys: Iterable[bytes]) -> None:
        """Drop the base of rows that left the file without a note, so that the next checkout puts them back."""
        for row in (RowId(self._table.no, key) for key in keys):
            base_rows.replace(self._tx, row, base_rows.get(self._tx, row), None)
            self._tx.execute("DELETE FROM meshnode_unsigned WHERE table_no = ? AND key = ?", row)

    def _holder(self, key: Key) -> tuple[bytes, BaseRow] | None:
        holders = self._page.holders(self._table.app.uniques[0].claim(key))
        return holders[0] if holders else None

    def _write_of(
        self, row: FileRow, found: tuple[bytes, BaseRow] | None, *, is_moved: bool, is_in_doubt: bool
    ) -> Write:
        """Return how a row of the file relates to the base that is `found` under its key."""
        workspace, table, (_, values, note) = self._workspace, self._table, row
        if values is None or found is None:
            return Write.NEW_ROW
        _, base = found
        may_be_reinserted = self._is_released if note is None else note.inserted_ms or note.deleted_ms
        if may_be_reinserted:  # `rewrites` looks up its parents, which may be in this page
            self._page.flush()
        if note is None:  # a scan has read it
            if self._is_released and rewrites.has_new_parent(workspace, table.app.key_references, base, values):
                # Its parent may only have been edited, so an equal row must still conflict with a concurrent delete.
                return Write.NEW_ROW if differing(values, base.file_row, table.app.columns) else Write.EVERY_CELL
        elif (migration := self._migration_of(note)) is None or not migration.is_declared:
            if is_moved and note.deleted_ms is not None:  # an UPDATE of the key leaves no doubt
                return Write.NEW_ROW
            if (write := rewrites.noted_write(workspace, table, base, values, note)) is not Write.EDIT:
                may_be_copy = migration and (table.no, note.deleted_ms) in migration.refilled
                return Write.EVERY_CELL if may_be_copy else write
        return Write.EVERY_CELL if is_in_doubt else Write.EDIT

    def _is_unwatched(self) -> bool:
        """Return whether a user may have reused keys without leaving notes."""
        if migration := self._snapshot_migration:
            return self._binding.scan is Scan.REBUILT and not migration.is_declared
        return self._binding.scan is Scan.REBUILT and not self._is_released  # `read_reused_ids` has examined that

    def _capture_key(
        self, file_row: FileRow, found: tuple[bytes, BaseRow] | None, write: Write, claims: list[bytes] | None = None
    ) -> None:
        """Capture one key as an update, or as a delete, an insert or both.

        `found` is the row that had the key. `claims` are those of the file's row, if they are known already.
        """
        table, key, values, note = self._table, file_row.key, file_row.values, file_row.note or self._unnoted
        self._migration = self._migration_of(note, is_insert=found is None)
        if found is not None:
            stored_key, base = found
            row = RowId(table.no, stored_key)
            self._record_write_span(row, note)
            if note.stale:
                base = _as_read_by_editor(base, note.stale)
            same_key = table.app.key_of(base.file_row) == tuple(key)  # not so if NOCASE equates two keys
            if values is not None and self._migration is not None:  # a migration may empty a table and fill it again
                note = Note(note.written_ms, seq=note.seq)  # so forget the delete and the insert
            if values is not None and same_key and write is not Write.NEW_ROW:
                self._update(stored_key, base, values, note, write, claims)
                return
            if values is not None or same_key:  # a missing key 'A' must not delete the row 'a'
                self._delete(row, base, note.deleted_ms or note.written_ms)
        if values is not None:
            self._insert(values, note, claims)

    def _delete(self, row: RowId, base: BaseRow, at_ms: int) -> None:
        gone = replace(base, hidden=Hidden.DELETED, claims=[], parents=[], unsigned=Unsigned(Action.DELETE))
        self._save(row, base, gone, at_ms)

    def _free_key(self, row: RowId, at_ms: int) -> BaseRow | None:
        """Make room for an insert under a replicated key, and return the base that it replaces.

        Suppose that tag 1 was merged into tag 9, so that the file shows the link `(1, 4)` as `(9, 4)`. If the
        application creates another tag 1 and links it, the first link must become `(9, 4)` in the mesh too.
        """
        base = self._page.get(row)
        if base is None or base.hidden or base.mapped.keys().isdisjoint(self._table.app.key_names):
            return base
        self._capture_as_shown(row, base, self._table.app.key_names, at_ms)
        return self._page.get(row)

    def _capture_as_shown(self, row: RowId, base: BaseRow, columns: Collection[str], at_ms: int) -> None:
        """Capture the form that a checkout gave to some columns as if the application had written it."""
        table = self._table
        values = dict.fromkeys(table.app.columns) | base.file_row
        if set(columns).isdisjoint(table.app.key_names):
            unmapped = replace(base, mapped={name: each for name, each in base.mapped.items() if name not in columns})
            self._update(row.key, unmapped, values, Note(at_ms), Write.EDIT)
            return
        self._page.unload()
        children = set(base_rows.linked_to_any(self._tx, table.no, base.claims, Role.CHILD, Role.CHILD))
        self._delete(row, base, at_ms)
        self._insert(values, Note(at_ms))
        self._page.flush()
        for child in sorted(each for each in children if each.table_no in self._workspace.tables):
            Capture(self._workspace, self._workspace.tables[child.table_no])._follow_parent(child, table, at_ms)

    def _follow_parent(self, row: RowId, parent: BoundTable, at_ms: int) -> None:
        """Capture a row's references to a parent whose mapped key has just become its replicated key."""
        base = base_rows.get(self._tx, row)
        if base is not None and not base.hidden:
            references = (each for each in self._table.app.references if each.parent == parent.app.name)
            if mapped := [name for each in references for name in each.columns if name in base.mapped]:
                self._capture_as_shown(row, base, mapped, at_ms)
                self._page.flush()

    def _migration_of(self, note: Note, *, is_insert: bool = False) -> VersionChanged | None:
        migration = self._snapshot_migration
        return migration if migration and migration.explains(note, is_insert=is_insert) else None

    def _insert(self, values: Values, note: Note, claims: list[bytes] | None = None) -> None:
        workspace, table, starters = self._workspace, self._table, self._starters
        if starters or self._migration:  # both look for a row of the store that has no base yet
            self._page.flush()
        if starters and (twin := starters.take_twin(workspace, values)):
            self._save(twin[0], None, twin[1], note.written_ms)
            return
        is_listed = starters and starters.inserted_ms(values)
        key = mesh_key(workspace, table, values, self._page.shown_parent)
        # Each device's migration inserts the same rows. Take the key of another device's, so as not to add a copy.
        if self._migration is not None and table.is_numbered and not is_listed:
            key = self._migration.seeds.take(workspace, table, values) or key
        row, key = self._identify(key, note)
        self._record_write_span(row, note)
        if starters:
            starters.add(workspace, values, row)
        names = list(table.app.columns)
        unsigned = Unsigned(Action.INSERT, unproven=names) if self._migration else Unsigned(Action.INSERT, names)
        before = self._free_key(row, note.written_ms)
        after = new_base(workspace, table, key, values, unsigned, claims)
        if before is not None and before.hidden is Hidden.DELETED:
            unsigned.action = Action.RECREATE
            after.set_clocks(before.clocks)  # the application saw those writes, so replacing them is no conflict
        self._save(row, before, after, note.written_ms)

    def _update(
        self, key: bytes, before: BaseRow, values: Values, note: Note, write: Write, claims: list[bytes] | None = None
    ) -> None:
        table, binding = self._table, self._binding
        changed = differing(values, before.file_row, table.app.columns)
        # An editor has changed its stale cells, even if it has arrived at the number that the file had by then.
        changed += [name for name in note.stale or () if name in table.app.columns and name not in changed]
        if note.may_cancel_out:  # signing an unchanged total makes another device's concurrent change of it a conflict
            totals = {name: values[name] for name in sorted(table.app.totals - table.app.claimed - {*changed})}
            changed += self._workspace.counts_among(table, totals)
        if claims is None or table.app.undeclared:
            claims = table.checks.claims(values | exemptions.still_valid(table.app.undeclared, before, changed))
        after = replace(
            before,
            kept={**before.kept, **{name: values[name] for name in changed}},
            mapped={name: value for name, value in before.mapped.items() if name not in changed},
            claims=claims,
        )
        # A checkout may have redirected a foreign key, so index the parents in the file and those in the mesh.
        parent_claims = self._workspace.parent_claims
        after.parents = sorted({*parent_claims(table, values), *parent_claims(table, after.mesh_row)})
        written, unproven = self._classify(values, before, changed, note)
        if binding.shared:  # columns that have just stopped being local count as written, if they were ever set
            unset = self._never_set(key, values)
            written = [name for name in (*written, *binding.shared) if name not in unset]
        if write is Write.EVERY_CELL:
            # Signing a new column's default, or a value that a migration has missed, would pass it off as a user's.
            left_out = {*unproven, *binding.added, *before.unconverted, *before.outdated}
            left_out.update(self._workspace.merge_rules(table))  # they have no conflict to gain, only an edit to lose
            written = [name for name in table.app.columns if name in written or name not in left_out]
        earlier = before.unsigned or Unsigned(Action.UPDATE)
        has_new_rule = any(each.claim_in(after.claims) != each.claim_in(before.claims) for each in table.app.undeclared)
        # Even without a changed value, signing may have to exempt the row from a unique rule, or name another parent.
        if written or unproven or has_new_rule or set(after.parents) != set(before.parents):
            after.unsigned = self._combine(earlier, changed, written, unproven)
            nulled = (name for name in unproven if self._may_be_cleared(before, name, values[name]))
            after.unsigned.cleared = list(dict.fromkeys([*earlier.cleared, *nulled]))
            after.unsigned.signs_all = write is Write.EVERY_CELL or earlier.signs_all
        if changed or after != before:
            self._save(RowId(table.no, key), before, after, note.written_ms)

    def _may_be_cleared(self, before: BaseRow, name: str, value: Any) -> bool:
        """Return whether a null or default may have replaced a value, although `before.values` has none in that column.

        That happens after renumbering, and if a new column has taken a dropped one's place. A user may have cleared the
        dropped one unseen, so the cell must be signed, unlike that of a column that is really new.
        """
        binding = self._binding
        if value is None and before.kept.get(name) is not None:
            return True
        if name not in binding.added or name in binding.renamed:
            return False
        is_blank = value is None or same_value(value, self._table.checks.defaults.get(name))
        return is_blank and any(not same_value(before.mesh_row.get(each), value) for each in binding.lost_columns)

    def _combine(self, earlier: Unsigned, changed: list[str], written: list[str], unproven: list[str]) -> Unsigned:
        """Add an update to a change that is not signed yet. A user wrote `written`, and perhaps `unproven`."""
        return Unsigned(
            earlier.action,
            written=list(dict.fromkeys([*earlier.written, *written])),
            unproven=[name for name in dict.fromkeys([*earlier.unproven, *unproven]) if name not in written],
            watched=self._migration.watched if self._migration else earlier.watched,
            # These two mark cells whose earlier value awaits a decision, which a new value makes unnecessary.
            postponed=[name for name in earlier.postponed if name not in changed],
            nulls=[name for name in earlier.nulls if name not in changed],
            was_postponed=earlier.was_postponed or bool(earlier.postponed),
            parents=earlier.parents,
        )

    def _never_set(self, key: bytes, values: Values) -> list[str]:
        """Return the formerly local columns that this device has not set, which yield to another device's value.

        Such a cell still has the value from when its column last synced, or the placeholder that a checkout inserted.
        """
        table, stored = self._table, store_rows.load(self._tx, self._table, key)
        has_mesh_value = {*self._workspace.implied_defaults(table), *(stored.values if stored else ())}
        writes = [event.columns or {} for event in whole_rows.history(self._tx, table.no, key)]
        unset = []
        for name in self._binding.shared:
            value, logged = values[name], [each[name] for each in writes if name in each]
            is_superseded = len(logged) >= 2 and same_value(value, logged[-2])  # the latest write has replaced it
            is_placeholder = same_value(value, self._arrival_values[name])
            # If the mesh has no value, other files need even a placeholder, unless it is null.
            if is_superseded or (is_placeholder and (name in has_mesh_value or value is None)):
                unset.append(name)
        return unset

    def _record_write_span(self, row: RowId, note: Note) -> None:
        """Record the span of a row's noted writes, so that history can say that versions in it were never signed."""
        has_skipped = skipped_versions.record(self._tx, row, note.first_ms or note.written_ms, note.written_ms)
        if (migration := self._snapshot_migration) and (has_skipped or self._may_clear_renamed(migration, note)):
            mark = migration_marks.Mark(self._workspace.context.next_position, migration.version_id)
            migration_marks.mark_row(self._tx, row, mark)

    def _may_clear_renamed(self, migration: VersionChanged, note: Note) -> bool:
        """Return whether a user's write may have cleared a column that RENAME COLUMN had filled without a note.

        If too few rows still have their values, the column counts as new, and its null is not signed.
        """
        may_be_users = note.is_edit if migration.is_declared else bool(note.seq)
        return may_be_users and bool(self._binding.traced.keys() - self._binding.renamed.keys())

    def _classify(self, values: Values, before: BaseRow, changed: list[str], note: Note) -> tuple[list[str], list[str]]:
        """Split a row's changed columns into those that a user wrote, and those that a migration may have."""
        added, renamed = self._binding.added, self._binding.renamed
        defaults = self._table.checks.defaults
        implied = self._workspace.implied_defaults(self._table)
        old = [name for name in changed if name not in added]
        # A new column needs an event only if other files would not show the same value without one.
        new = [
            name
            for name in added
            if name in self._binding.once_dropped  # the store has the values of an earlier column with this name
            or self._binding.dropped  # even a default may be computed from a dropped column
            or (name in renamed and renamed[name] in before.mesh_row)  # its value is still under the former name
            or (values[name] is None and name in defaults)  # they would show the default
            or (name in changed and not same_value(values[name], implied.get(name)))
            or (values[name] is not None and self._may_have_computed(name, note))  # such as position 0
        ]
        # Any new column may have been filled by a migration. If the snapshot has one, it may explain the others too.
        return (old, new) if self._migration is None else ([], [*old, *new])

    def _may_have_computed(self, name: str, note: Note) -> bool:
        """Return whether a declared migration has updated the row, so that even a new column's default is a result."""
        migration = self._migration
        if migration is None or not migration.is_declared:
            return False
        return bool(note.seq) or (self._table.no, name) in migration.computed

    def _save(self, row: RowId, before: BaseRow | None, after: BaseRow, at_ms: int) -> None:
        """Store a captured row's base, and queue the rows that depend on a unique value that it gains or loses."""
        self._page.replace(row, before, after)
        if after.unsigned is not None:
            self._page.enqueue(row, at_ms)
            edits = self._snapshot_migration.edits if self._snapshot_migration else None
            if edits is not None and self._migration is None:
                edits[row] = at_ms
        old_claims = set() if before is None or before.hidden else set(before.claims)
        for claim in sorted(old_claims.symmetric_difference(after.claims)):
            if dependents := self._page.dependents(claim):
                dependents = [(role, other) for role, other in dependents if other != row]
                self._queue_children([other for role, other in dependents if role is Role.CHILD], claim, at_ms)
                # The others want or had that value, so decide again if they are shown.
                pending_rows.add(self._tx, [other for role, other in dependents if role is not Role.CHILD])
        if before is not None and before.aliases:
            self._page.flush()
            rivals = base_rows.linked_to_any(self._tx, row.table_no, before.aliases, Role.ALIAS, Role.RIVAL)
            pending_rows.add(self._tx, rivals)

    def _queue_children(self, rows: list[RowId], claim: bytes, at_ms: int) -> None:
        """Queue the children of a parent that has appeared or gone: for checkout if hidden, or else for signing."""
        for row, base in self._page.get_each(rows):
            if base is None or row.table_no not in self._workspace.tables:
                continue
            if base.hidden:
                pending_rows.add(self._tx, [row])
            elif base.unsigned is None:  # a child now refers to another row, or to none
                self._page.replace(row, base, replace(base, unsigned=Unsigned(Action.UPDATE)))
                self._page.enqueue(row, at_ms)
            elif base.unsigned.parents:  # so does one whose change is deferred
                others = {cell: each for cell, each in base.unsigned.parents.items() if each.claim != claim}
                self._page.replace(row, base, replace(base, unsigned=replace(base.unsigned, parents=others)))


def _with_delete(row: FileRow) -> FileRow:
    """Note a delete of a displaced row whose key was inserted, since REPLACE removes a row without a note."""
    note = row.note
    return row._replace(note=note._replace(deleted_ms=note.deleted_ms or note.inserted_ms)) if note else row


def _reinsertion_order(row: FileRow) -> int:
    """Put the rows that were deleted and inserted again last, each after a parent that was inserted before it."""
    return row.note.seq if row.values and row.note and row.note.deleted_ms else 0


def _as_read_by_editor(base: BaseRow, stale: Values) -> BaseRow:
    """Return a base in which some cells have the values that an editor had read, so that later writes are unseen."""
    kept = {name: base.mesh_row.get(name) for name in stale}
    as_read = replace(base, values=base.values | stale, kept=base.kept | kept)
    as_read.set_clocks({name: clock for name, clock in base.clocks.items() if name not in stale})
    return as_read


class Seeds:
    """The rows that other devices' migrations have inserted and this file lacks, indexed by their inserted values.

    Such a row, like a default category, gets another id on each device, and would otherwise appear once per device.
    """

    def __init__(self) -> None:
        self._keys: dict[int, dict[bytes, list[Values]]] = {}

    def take(self, workspace: Workspace, table: BoundTable, values: Values) -> Values | None:
        """Return the key of a row that equals this one apart from its id, or None. Each is returned once."""
        if table.no not in self._keys:
            self._keys[table.no] = _find(workspace, table)
        keys = self._keys[table.no].get(_digest(table, workspace.in_mesh(table, values)))
        return keys.pop(0) if keys else None


def _find(workspace: Workspace, table: BoundTable) -> dict[bytes, list[Values]]:
    provenance, keys = workspace.provenance(table), dict[bytes, list[Values]]()
    for _, events in whole_rows.histories(workspace.tx, table.no, keys_without_base(workspace, table)):
        insert = events[0] if events and provenance.came_with_migration(events[0].rank) else None
        # A row from an older version than the file's came with an earlier migration than the one that just ran.
        if insert and insert.columns is not None and provenance.order(insert.rank) is not Order.OLDER:
            keys.setdefault(_digest(table, dict(insert.columns)), []).append(dict(insert.key or {}))
    return keys


def _digest(table: BoundTable, values: Values) -> bytes:
    return blake3_256(_encode([values.get(name) for name in table.app.columns]))
