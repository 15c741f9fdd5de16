"""List the starter rows of a snapshot, and give each the key of its twin if the store has one."""

import re
from collections import defaultdict
from collections.abc import Collection, Iterable
from enum import Enum, auto
from typing import Final

from msgspec.structs import replace

from meshnode.app_files.adoption.row_identity.new_rows import content_token, keys_without_base, new_base
from meshnode.app_files.adoption.row_identity.originals import (
    Original,
    UsersData,
    digests_of,
    generated_columns,
    held_form,
    mesh_form,
)
from meshnode.app_files.adoption.row_identity.starter_lists import LISTED_CELLS, StarterRows
from meshnode.app_files.adoption.starters.twins import NO_SITE, Twin, Twins, unlisted
from meshnode.app_files.adoption.starters.yielding import Yielding
from meshnode.app_files.adoption.state import base_rows, store_rows
from meshnode.app_files.adoption.state.base_rows import Action, BaseRow, Unsigned
from meshnode.app_files.adoption.state.bindings import BoundTable, Scan
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.app_file import FileRow, Key
from meshnode.app_files.sqlite.tables import Values, differing
from meshnode.store.tables.adopted_files import Existing, FileState
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.queries import key_of

_DIGIT: Final = re.compile(r"\d")


class Origin(Enum):
    """Where a table's rows without a base come from."""

    DECLARED = auto()  # a declared migration
    CREATION = auto()  # the transaction that created the table, which counts as a migration
    USER = auto()  # the same, in a file that declares its migrations; they are listed only as having no reserved ids
    FORMER_MESH = auto()  # the device has joined another mesh; its list and the notes say which are starter rows


class StarterCapture:
    """Follows one snapshot, over several transactions. `new` has the tables that the file lacked before."""

    def __init__(
        self,
        workspace: Workspace,
        state: FileState,
        new: Collection[int],
        users_data: UsersData,
        *,
        is_declared: bool,
    ) -> None:
        self.tables: dict[int, NewRows] = {}
        self._starters = starters = StarterRows(workspace)
        self._is_declared = is_declared
        declares = is_declared or state.declares_migrations
        for no, table in workspace.tables.items():
            is_new, has_base = no in new, workspace.bindings[no].scan is not Scan.MATCH
            if is_declared and (is_new or has_base):
                self.tables[no] = NewRows(workspace, starters, table, Origin.DECLARED, is_new=is_new)
            elif is_new:
                origin = Origin.USER if declares else Origin.CREATION
                self.tables[no] = NewRows(workspace, starters, table, origin, is_new=True)
            elif not has_base and state.existing is Existing.MERGE and (is_declared or starters.own_keys(table)):
                self.tables[no] = NewRows(workspace, starters, table, Origin.FORMER_MESH, is_new=False)
            if declares and starters.own[no].declared_ms is None:
                starters.own[no] = replace(starters.own[no], declared_ms=0 if is_new else workspace.now_ms)
        for rows in self.tables.values():
            rows.users_data = users_data

    def finish(self, workspace: Workspace) -> None:
        """Decide the rows whose twins are deleted, now that their children are known, and publish the lists."""
        for rows in self.tables.values():
            if self._is_declared:
                self._follow_migration(workspace, rows.table)
            rows.complete(workspace)
        twins = {twin.row: twin for rows in self.tables.values() for twin in rows.taken}
        yielding, removed = Yielding(workspace, self._starters), set()
        for row, twin in twins.items():
            if not twin.stored.whole and (base := base_rows.get(workspace.tx, row)):
                values = mesh_form(workspace, workspace.tables[row.table_no], base.file_row)
                removed.update(yielding.removed_with(row, values, twins))
        for row in removed:  # with nothing to sign, the next checkout takes them out of the file
            base = base_rows.get(workspace.tx, row)
            base_rows.replace(workspace.tx, row, base, base and replace(base, unsigned=None))
        self._starters.publish(workspace)

    def _follow_migration(self, workspace: Workspace, table: BoundTable) -> None:
        """Give earlier starter rows the originals that a new installation of this release would have."""
        starters, yielding = self._starters, Yielding(workspace, self._starters)
        taken = {twin.row.key for twin in self.tables[table.no].taken}
        keys = [key for key in starters.own_keys(table) if key not in taken and starters.of_row(RowId(table.no, key))]
        bases = base_rows.load(workspace.tx, table.no, keys)
        rewrites = workspace.provenance(table).rewritten
        for key in keys:
            row, base = RowId(table.no, key), bases.get(key)
            originals = starters.of_row(row)
            last = originals[-1]
            digests, generated = last.digests, last.generated
            if base is None:  # what the migration would have made of a deleted row is unknown
                digests = {name: each for name, each in digests.items() if name not in rewrites}
            # On a reader, an update adds to the row's unsigned insert.
            elif base.unsigned and (base.unsigned.action is Action.UPDATE or base.unsigned.is_unedited_insert):
                changed, values = base.unsigned.unproven, mesh_form(workspace, table, base.file_row)
                digests = {name: each for name, each in digests.items() if name not in changed}
                # So is a result that may be computed from an edit.
                if not (base.unsigned.written or yielding.edited(table, base.values, originals) & base.values.keys()):
                    digests = digests_of(workspace, table, values)
                    generated = tuple(sorted({*generated, *generated_columns(table, values, workspace.now_ms)}))
            if digests != last.digests:
                starters.add(row, Original(key, starters.born_ms(row), digests, generated, last.derived), starters.site)


class NewRows:
    """The rows of one table that get a base. Call `survey` for each page, and `take_twin` or else `add` for a row."""

    def __init__(
        self, workspace: Workspace, starters: StarterRows, table: BoundTable, origin: Origin, *, is_new: bool
    ) -> None:
        self.table, self.origin = table, origin
        self.is_new = is_new  # the file did not have the table before
        self.taken: list[Twin] = []
        self.users_data = UsersData()
        self._to_parents = tuple(  # in a circle of references, each row's twin would depend on the other's
            name
            for reference in table.app.references
            if all(each.parent != table.app.name for each in workspace.parent_table(reference).app.references)
            for name in reference.columns
        )
        self._starters = starters
        self._now_ms = workspace.now_ms
        own = starters.own_keys(table)
        self._room = LISTED_CELLS // (len(table.app.names) + 1) - len(own)
        self._former = {table.app.key_of(key_of(key)): key for key in own if origin is Origin.FORMER_MESH}
        self._generated: dict[Key, tuple[str, ...]] = {}  # of each new row to list, by its key in the file
        self._added: dict[RowId, Original] = {}
        self._listed: Twins | None = None
        self._unlisted: Twins | None = None

    @property
    def explains_rows(self) -> bool:
        """Whether the rows that the table began with are known as starter rows, so that no question is needed."""
        return self.origin is not Origin.FORMER_MESH or bool(self._former)

    def survey(self, workspace: Workspace, rows: Iterable[FileRow]) -> None:
        """Pick the rows to list. If only generated values tell some of them apart, those count as ordinary values."""
        table, alike = self.table, defaultdict[str, dict[Key, str]](dict)
        names = table.app.columns if table.is_numbered else table.app.names
        for key, values, note in rows:
            if values is None or (note and note.is_edit) or len(self._generated) >= self._room:
                continue
            # After a join no row has a base, so only its note shows that a migration has inserted it since.
            if self.origin is Origin.FORMER_MESH and (key in self._former or not (note and note.is_seeded)):
                continue
            if base_rows.holder(workspace.tx, table.no, table.app.uniques[0].claim(key)) is None:
                seeming = generated_columns(table, values, self._now_ms)
                generated = self._generated[key] = tuple(name for name in seeming if not self._is_derived(name, values))
                others = [values[name] for name in names if name not in generated]
                alike[repr(others)][key] = repr([values[name] for name in generated])
        for group in alike.values():
            if len(set(group.values())) > 1:
                self._generated.update(dict.fromkeys(group, ()))

    def _is_derived(self, name: str, values: Values) -> bool:
        return self.users_data.may_explain(values[name], self._now_ms, is_key=name in self.table.app.key_names)

    def columns_to_match(self, values: Values) -> tuple[str, ...]:
        """Return the columns in which a row must equal its twin, since they may be computed from users' data.

        A UNIQUE name identifies a row, unless it has another parent or another user's id. A UNIQUE number, as in
        'INV-1', may be given to any row.
        """
        is_seeded = self.origin is Origin.FORMER_MESH and self.table.app.key_of(values) in self._generated
        if not (self.users_data.exists and (self.origin is Origin.DECLARED or is_seeded)):
            return ()
        app, seeming = self.table.app, generated_columns(self.table, values, self._now_ms)
        copied = [name for name in seeming if held_form(values[name], self._now_ms) in self.users_data.held]
        foreign_keys = {name for each in app.references for name in each.columns}
        unique = {name for each in app.indexes for name in each.columns or ()}.difference(foreign_keys, seeming)
        if any(_DIGIT.search(str(values.get(name))) for name in unique):
            return tuple(name for name in app.columns if name in copied or name not in seeming)
        return (*self._to_parents, *copied)

    def inserted_ms(self, values: Values) -> int | None:
        """Return the time for the birth token of a row that is to be listed, and None for any other."""
        return self._now_ms if self.table.app.key_of(values) in self._generated else None

    def take_twin(self, workspace: Workspace, values: Values) -> tuple[RowId, BaseRow] | None:
        """Return a starter row's place and base if it has a twin. Only what it adds to that is left to sign."""
        table, yielding = self.table, Yielding(workspace, self._starters)
        if self.origin is Origin.USER or not (originals := self._originals(workspace, values)):
            return None
        twin = self._find(workspace, values, originals)
        if twin is None or base_rows.get(workspace.tx, twin.row) is not None:
            return None
        self.taken.append(twin)
        self.add(workspace, values, twin.row)
        key = {name: twin.stored.values[name] for name in table.key_names}
        base = new_base(workspace, table, key, values, Unsigned(Action.INSERT, list(table.app.columns)))
        if not twin.stored.whole:
            return twin.row, base  # it comes back, unless `StarterCapture.finish` finds that it can go
        own = mesh_form(workspace, table, values)
        is_new = table.app.key_of(values) not in self._former
        edited = () if is_new else yielding.edited(table, own, originals)
        replacing, added, conflicting = yielding.compare(own, originals, edited, twin, is_new=is_new)
        base.unsigned = Unsigned(Action.UPDATE, replacing, [*added, *conflicting], watched=not edited)
        base.unsigned.cleared = [name for name in conflicting if values[name] is None]
        base.kept = {name: values[name] for name in (*replacing, *added, *conflicting)}
        # The cells that yield pass for outdated ones, and the twin's that are replaced for ones that the file showed.
        base.values = {name: each for name, each in own.items() if name not in base.kept} | key
        base.values.update({name: twin.stored.values.get(name) for name in replacing})
        base.mapped = {name: values[name] for name in differing(values, base.mesh_row, table.app.names)}
        return twin.row, base

    def former_row(self, workspace: Workspace, file_key: Key) -> tuple[RowId, Values] | None:
        """Return the starter row that had this key before a join, with its key and untouched stored cells."""
        if file_key not in self._former:
            return None
        row = RowId(self.table.no, self._former[file_key])
        stored = store_rows.load(workspace.tx, self.table, row.key)
        values = stored.values if stored else {}
        edited = Yielding(workspace, self._starters).edited(self.table, values, self._starters.of_row(row))
        return row, {**{name: each for name, each in values.items() if name not in edited}, **key_of(row.key)}

    def add(self, workspace: Workspace, values: Values, row: RowId) -> None:
        """Record the key that a row has got in the mesh."""
        table, file_key = self.table, self.table.app.key_of(values)
        if file_key in self._former:
            self._starters.move(RowId(table.no, self._former[file_key]), row.key)
        elif file_key in self._generated:
            generated = self._generated[file_key]
            has_generated_key = table.has_own_token or not set(generated).isdisjoint(table.key_names)
            is_born = has_generated_key and store_rows.load(workspace.tx, table, row.key) is None
            born_ms = self._now_ms if is_born else self._starters.born_ms(row)
            self._added[row] = Original(row.key, born_ms, {}, generated, self.columns_to_match(values))

    def complete(self, workspace: Workspace) -> None:
        """List the new rows. Their foreign keys are known only now that every parent has a base."""
        for row, original in self._added.items():
            digests = {}
            if self.origin is not Origin.USER and (base := base_rows.get(workspace.tx, row)):
                digests = digests_of(workspace, self.table, mesh_form(workspace, self.table, base.file_row))
            self._starters.add(row, replace(original, digests=digests), self._starters.site)

    def _originals(self, workspace: Workspace, values: Values) -> list[Original]:
        table, file_key = self.table, self.table.app.key_of(values)
        if file_key in self._former:
            return self._starters.of_row(RowId(table.no, self._former[file_key]))
        if file_key not in self._generated:
            return []
        digests = digests_of(workspace, table, mesh_form(workspace, table, values))
        for reference in table.app.references:  # in a circle of references, a parent may be read after its child
            if None not in reference.parent_values(values) and workspace.shown_parent(reference, values) is None:
                digests = {name: each for name, each in digests.items() if name not in reference.columns}
        return [Original(b"", 0, digests, self._generated[file_key], self.columns_to_match(values))]

    def _find(self, workspace: Workspace, values: Values, originals: list[Original]) -> Twin | None:
        """Search the rows that the file lacks: the listed ones first, because the others must be read from the log."""
        table, starters = self.table, self._starters
        listed = starters.originals[table.no]
        if twin := self._stored_under(workspace, self._former.get(table.app.key_of(values)), originals):
            return twin
        if self._listed is None:
            in_file = base_rows.load(workspace.tx, table.no, [*listed])
            self._listed = Twins(workspace, starters, table, listed.keys() - in_file.keys())
        # In a table that is new to the file, this device's listed rows are those of an earlier installation.
        if twin := self._listed.take(workspace, originals, () if self.is_new else [starters.site]):
            return twin
        if self._unlisted is None:
            keys = [key for key in keys_without_base(workspace, table) if key not in listed]
            undeclared = starters.own[table.no].declared_ms is not None or table.token is None
            for each in unlisted(workspace, table, keys, undeclared=undeclared):
                starters.add(RowId(table.no, each.key), each, NO_SITE)
            self._unlisted = Twins(workspace, starters, table, listed.keys() & keys)
        if (twin := self._unlisted.take(workspace, originals)) or not table.is_numbered:
            return twin
        # After compaction, only its token shows how an unlisted row began.
        token = content_token(workspace.in_mesh(table, values))
        return self._stored_under(workspace, table.encode_key({**values, table.key_names[-1]: token}), originals)

    def _stored_under(self, workspace: Workspace, key: bytes | None, originals: list[Original]) -> Twin | None:
        stored = store_rows.load(workspace.tx, self.table, key) if key else None
        return Twin(RowId(self.table.no, key), stored, originals) if key and stored else None
