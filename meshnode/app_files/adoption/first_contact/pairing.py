"""Identify the rows of a separate database (`Existing.MERGE`), whose ids mean nothing in the mesh."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from meshnode.app_files.adoption.first_contact import former_births, partners
from meshnode.app_files.adoption.row_identity.new_rows import content_token, insert_token, mesh_key
from meshnode.app_files.adoption.starters.capturing import NewRows
from meshnode.app_files.adoption.state import store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.app_file import FileRow, Key, Note
from meshnode.app_files.sqlite.id_blocks import LAST_ID
from meshnode.app_files.sqlite.tables import Rule, Unique, Values, differing
from meshnode.model.schema_records import MergeRule
from meshnode.store.tables import row_states, token_keys
from meshnode.store.tables.definition import quote
from meshnode.store.tables.pending_rows import RowId

_MAX_CANDIDATES: Final = 64  # any number of rows may break an undeclared rule


class Pairing:
    """Gives the rows of one table their keys in the mesh, for a `Matcher`.

    `starters` is given if some may be starter rows. `new_ids` has unused ids, and `root_id` is one that means the same
    row on both sides.
    """

    def __init__(self, table: BoundTable, starters: NewRows | None, new_ids: Iterator[int], root_id: Any) -> None:
        self.moved_twins: set[Any] = set()  # the keys of the starter rows whose twins have others
        self._table = table
        self._starters = starters
        self._new_ids = new_ids
        self._last_id = -LAST_ID - 2  # the last dense id that was given out
        self._root_id = root_id
        self._indexes: list[Unique] = []
        self._store_is_empty = False
        self._births: dict[int, int] | None = None  # see `former_births`

    def survey(self, workspace: Workspace, rows: Sequence[FileRow]) -> None:
        """Prepare for a page of rows."""
        self._store_is_empty = not row_states.keys_after(workspace.tx, self._table.no, b"", 1)
        if self._starters:
            self._starters.survey(workspace, rows)

    def take_twin(self, workspace: Workspace, values: Values) -> tuple[RowId, BaseRow] | None:
        """Return the place and base of a starter row that the mesh has too."""
        table = self._table
        twin = self._starters.take_twin(workspace, values) if self._starters else None
        if twin and len(table.app.key) == 1 and table.key_names[0] in twin[1].mapped:
            self.moved_twins.update(table.app.key_of(values))
        return twin

    def identify(self, workspace: Workspace, values: Values, own: Values, note: Note | None) -> Values:
        """Return the replicated key of any other row. `own` is the row with its foreign keys as the mesh has them."""
        table = self._table
        if table.is_numbered:
            return self._identify_by_id(workspace, own, note)
        if table.has_own_token:
            return self._identify_by_key(workspace, values, own, note)
        return self._by_unique_value(workspace, own) or mesh_key(workspace, table, values)

    def record(self, workspace: Workspace, values: Values, row: RowId) -> None:
        """Record the key that a row has got in the mesh."""
        if self._starters:
            self._starters.add(workspace, values, row)

    def former_starter_row(self, workspace: Workspace, file_key: Key) -> tuple[RowId, Values] | None:
        """Return the starter row that had a key which the application has deleted, with its untouched cells."""
        return self._starters.former_row(workspace, file_key) if self._starters and self._table.token else None

    def finish(self, workspace: Workspace) -> None:
        for at in range(len(self._indexes)):
            workspace.tx.execute(f"DROP INDEX IF EXISTS meshnode_match_{self._table.no}_{at}")

    def _identify_by_id(self, workspace: Workspace, own: Values, note: Note | None) -> Values:
        table = self._table
        id_column, token_column = table.key_names
        row_id, hashed = own[id_column], content_token(own)
        if self._births is None:
            self._births = former_births.load(workspace.tx, table.no)
        inserted_ms = (note and note.inserted_ms) or (self._starters.inserted_ms(own) if self._starters else None)
        inserted_ms = self._births.get(row_id, inserted_ms)
        new_token = self._new_token(workspace, {id_column: row_id}, hashed, inserted_ms)
        if self._store_is_empty:
            return {id_column: row_id, token_column: new_token}
        same_id = token_keys.rows_with_id(workspace.tx, table.no, id_column, row_id)
        for token, _ in same_id:
            key = {id_column: row_id, token_column: token}
            if found := partners.load_unmatched(workspace, table, key):
                stored, _ = found
                is_root = row_id == self._root_id and stored.whole
                is_alike = token == hashed or is_root or partners.is_equal(table, own, stored)
                if is_alike and not self._were_inserted_apart(workspace, key, inserted_ms):
                    return key
        match = self._by_unique_value(workspace, own)
        return match or {id_column: self._new_id(workspace, row_id, is_taken=bool(same_id)), token_column: new_token}

    def _identify_by_key(self, workspace: Workspace, values: Values, own: Values, note: Note | None) -> Values:
        """Return the key of a row whose key the application chooses. One that devices count names only an equal row."""
        table = self._table
        known = [*partners.with_key(workspace, table, values)]
        for key, stored in known:
            if partners.is_equal(table, own, stored):
                return key
        if known and not table.app.renumbers_key:
            return max(known, key=lambda each: each[1].whole)[0]
        key, hashed = mesh_key(workspace, table, values), partners.hashed_token(workspace, table, values, own)
        token = self._new_token(workspace, key, hashed, note and note.inserted_ms)
        return self._by_unique_value(workspace, own) or {**key, table.key_names[-1]: token}

    def _new_token(self, workspace: Workspace, key: Values, hashed: int, inserted_ms: int | None) -> int:
        """Return a token from the time of a row's insert, or else `hashed`, which equal rows get on every device."""
        if self._table.app.rules and not self._store_is_empty:
            inserted_ms = workspace.now_ms  # in a clash, the mesh's row must be the older one
        return insert_token(workspace, key, inserted_ms) if inserted_ms else hashed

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

    def _were_inserted_apart(self, workspace: Workspace, key: Values, inserted_ms: int | None) -> bool:
        """Return whether a row of a separate database and the store's row `key` are from two users' inserts."""
        table = self._table
        row_id, token = (key[name] for name in table.key_names)
        if not inserted_ms or row_id == self._root_id:
            return False
        if token_keys.born_ms(token) in (0, inserted_ms):  # it predates adoption, or both come from one former mesh
            return False
        defined = workspace.mesh.table(table.schema, table.name)
        return not former_births.is_seeded(workspace.tx, defined, table.no, table.encode_key(key))

    def _by_unique_value(self, workspace: Workspace, own: Values) -> Values | None:
        """Return the key of the store's row that has one of this row's unique values, or None.

        A value that a `renumber` rule covers identifies no row. The result is also None if the two rows have values to
        merge, which is left to a checkout.
        """
        table, tx = self._table, workspace.tx
        if self._starters and self._starters.columns_to_match(own):  # it has no twin, so a checkout lists the clash
            return None
        if not self._indexes:  # the store's table has no unique indexes; `finish` drops these again
            # The first of `uniques` is the key. `columns` is None for a partial or expression index.
            self._indexes = [
                each for each in table.app.uniques[1:] if each.columns is not None and each not in table.app.renumbers
            ]
            for at, unique in enumerate(self._indexes):
                # A profile's rule may have no columns, and then applies to all rows.
                indexed = f"{quote(table.text)} ({', '.join(_terms(unique)) or quote(table.key_names[0])})"
                tx.execute(f"CREATE INDEX IF NOT EXISTS meshnode_match_{table.no}_{at} ON {indexed}")
        # A profile's rule may cover only some rows.
        for unique in (each for each in self._indexes if each.covers(own)):
            where = " AND ".join(f"{term} = ?" for term in _terms(unique)) or "1"
            sql = f"SELECT {', '.join(map(quote, table.key_names))} FROM {quote(table.text)} WHERE {where}"  # noqa: S608
            names = unique.names if isinstance(unique, Rule) else unique.columns or ()
            for found in tx.execute(f"{sql} LIMIT {_MAX_CANDIDATES}", [own[name] for name in names]).fetchall():
                key = dict(zip(table.key_names, found, strict=True))
                if not partners.is_matched(workspace, table, key):
                    return None if unique in table.app.merges and self._needs_merging(workspace, own, key) else key
        return None

    def _needs_merging(self, workspace: Workspace, own: Values, key: Values) -> bool:
        """Return whether two rows differ in a column with a merge rule. They are then left for a checkout to merge."""
        table = self._table
        names = [name for name, rule in workspace.merge_rules(table).items() if rule is not MergeRule.LATEST]
        stored = store_rows.load(workspace.tx, table, table.encode_key(key)) if names else None
        return stored is not None and bool(differing(own, stored.values, names))


def _terms(unique: Unique) -> list[str]:
    """Return the SQL expressions in which two rows must agree to clash, including the columns of a rule's `where`."""
    terms = zip(unique.terms, unique.built_in_collations, strict=True)
    where = unique.where if isinstance(unique, Rule) else ()
    return [*(f"{term} COLLATE {collation}" for term, collation in terms), *(quote(name) for name, _ in where)]
