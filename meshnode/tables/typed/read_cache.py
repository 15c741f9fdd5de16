"""What a connection remembers between reads, so that a read costs what its answer does.

Each snapshot begins by checking SQLite's count of commits, so nothing here outlives the data that it describes.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from meshnode.merge.rows import RowState
from meshnode.store.log import changes
from meshnode.store.sqlite import migrations
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import adopted_files, file_rows, pending_rows, queries, row_states
from meshnode.store.tables.key_sql import KeySql
from meshnode.store.tables.whole_rows import is_whole
from meshnode.tables.typed.seen_rows import SEEN_ROWS, Source

_PLANS: Final = 256
_CHANGES_FOLLOWED: Final = 1000  # after more changes, it is cheaper to scan again


class ReadCache:
    """The state of a database as of one commit. An adopted file has no registry and no change feed."""

    def __init__(self) -> None:
        self.commit: int | None = None  # SQLite's `data_version`
        self.schema_version: int | None = None
        self.last_change = 0
        self.entries: list[TableEntry] = []  # the registered tables
        self.renamed: set[int] = set()  # the numbers of those with renamed columns
        self.adopted: frozenset[int] = frozenset()
        self.only_in_store: set[tuple[str, str]] = set()  # the schemas and names of those that are not adopted
        self.has_files = False  # whether any file is adopted
        self._is_store = False
        self._registry: list[tuple[int, str, str, bytes | None]] = []
        self._plans: dict[object, Any] = {}
        self._tables: dict[tuple[str, str], CachedTable] = {}

    @staticmethod
    def of(tx: Tx) -> ReadCache:
        """Return a reader's cache, updated for this snapshot. The writer cannot use one: it sees no commits."""
        cache: ReadCache = tx.cache.get(__name__) or tx.cache.setdefault(__name__, ReadCache())
        return cache.update(tx)

    def update(self, tx: Tx) -> ReadCache:
        commit = tx.execute("PRAGMA data_version").fetchone()[0]
        if commit == self.commit:
            return self
        version = tx.execute("PRAGMA schema_version").fetchone()[0]
        if version != self.schema_version:
            self._is_store = migrations.is_present(tx)
        registry, adopted = [], frozenset[int]()
        if self._is_store:
            sql = "SELECT no, schema, name, renames FROM meshnode_tables WHERE registered = 1"
            registry = tx.execute(sql).fetchall()
            self.last_change, self.has_files = queries.last_change(tx), bool(adopted_files.read_all(tx))
            adopted = pending_rows.adopted_tables(tx) if self.has_files else adopted
        if (version, registry, adopted) != (self.schema_version, self._registry, self.adopted):
            self.schema_version, self._registry, self.adopted = version, registry, adopted
            self.entries = [TableEntry(schema, name, no) for no, schema, name, _ in registry]
            self.renamed = {no for no, _, _, renames in registry if renames}
            self.only_in_store = {(each.schema, each.name) for each in self.entries if each.no not in adopted}
            self._plans, self._tables = {}, {}
        self.commit = commit
        return self

    def plan[T](self, key: object, build: Callable[[], T]) -> T:
        """Return a value that depends only on the schema, building it if necessary."""
        plan: T | None = self._plans.get(key)
        if plan is None:
            if len(self._plans) >= _PLANS:
                self._plans.clear()
            plan = self._plans[key] = build()
        return plan

    def source(self, tx: Tx, table: str, key_names: Sequence[str]) -> Source:
        """Return the name under which the rows that are read from a table are remembered."""
        _, _, path = tx.execute("PRAGMA database_list").fetchall()[0]
        source = Source.of(path, table)
        SEEN_ROWS.set_key_names(source, key_names)
        return source

    def table(self, tx: Tx, name: tuple[str, str]) -> CachedTable:
        """Raises NotFoundError if the table is not registered, or cannot be used."""
        if name not in self._tables:
            self._tables[name] = CachedTable(tx, self, queries.Table(tx, *name))
        return self._tables[name]


class CachedTable:
    """A table's definition, and the facts about its rows that take a scan to find. The change feed updates those."""

    def __init__(self, tx: Tx, cache: ReadCache, table: queries.Table) -> None:
        self.cache = cache
        self.definition = table.destination
        self.keys = KeySql(tx, table.destination)
        self.is_adopted = table.destination.no in cache.adopted
        self._counted: tuple[int | None, int, int | None] = None, 0, None  # a commit, its last change, and `count`
        self._table = table
        self._last_change = cache.last_change
        self._matches = self.keys.matches("meshnode_keys.column1")
        self._versions: tuple[int | None, dict[bytes, dict[str, Any]]] = None, {}  # as of a commit
        self._examples: dict[str, bytes | None] = {}  # for each condition, the key of a matching row if there is one
        self._partial: dict[frozenset[str], set[bytes]] = {}  # by the required columns

    def rows(self, tx: Tx) -> queries.Table:
        return self._table.in_snapshot(tx)

    def count(self, tx: Tx) -> int | None:
        """Count the rows of the SQL table. Return None if plain SQL has added or removed some."""
        commit, since, known = self._counted
        if commit != self.cache.commit:
            total = tx.execute(f"SELECT count(*) FROM {self.definition.quoted}").fetchone()[0]  # noqa: S608
            # Counting the live rows takes a scan, which is needless if the change feed explains the total.
            changed = None if known is None else self._changes_after(tx, since)
            is_explained = known is not None and changed is not None and total == known + sum(map(_rows_added, changed))
            self.note_count(total if is_explained or total == row_states.count_live(tx, self.definition.no) else None)
        return self._counted[2]

    def note_count(self, total: int | None) -> None:
        self._counted = self.cache.commit, self.cache.last_change, total

    def last_valid_versions(self, tx: Tx) -> dict[bytes, dict[str, Any]]:
        if self.is_adopted and self._versions[0] != self.cache.commit:
            self._versions = self.cache.commit, file_rows.last_valid_versions(tx, self.definition.no)
        return self._versions[1]

    def any_row(self, tx: Tx, condition: str) -> bool:
        """Return whether a row matches an SQL condition."""
        self._follow_changes(tx)
        if condition not in self._examples:
            sql = f"SELECT {self.keys.encoded()} FROM {self.definition.quoted} WHERE {condition} LIMIT 1"  # noqa: S608
            self._examples[condition] = next((key for (key,) in tx.execute(sql).fetchall()), None)
        return self._examples[condition] is not None

    def partial_rows(self, tx: Tx, required: frozenset[str]) -> set[bytes]:
        """Return the keys of the rows that a delete has left without a required column, or possibly incomplete."""
        self._follow_changes(tx)
        if required not in self._partial:
            self._partial[required] = self._partial_among(row_states.resurrected(tx, self.definition.no), required)
        return self._partial[required]

    def _partial_among(self, states: Iterable[tuple[bytes, RowState]], required: frozenset[str]) -> set[bytes]:
        columns = self.definition.columns
        live = ((key, state) for key, state in states if state.exists)
        return {key for key, state in live if state.cleared(required) or not is_whole(state, columns)}

    def _follow_changes(self, tx: Tx) -> None:
        """Update the facts by looking only at the rows that have changed."""
        since, now = self._last_change, self.cache.last_change
        if since == now:
            return
        # Until the update is complete, an error must leave no outdated facts.
        examples, partial = self._examples, self._partial
        self._examples, self._partial, self._last_change = {}, {}, now
        if (changed := self._changes_after(tx, since)) is None:
            return
        keys = {each.key_bytes for each in changed if each.op != changes.FORGET}
        for condition, example in examples.items():
            if example is not None and example not in keys:
                self._examples[condition] = example
            elif (found := self._example_among(tx, list(keys), condition)) or example is None:
                self._examples[condition] = found  # otherwise only a scan can tell whether another row matches
        states = [(key, state) for key, (state, _) in row_states.load(tx, self.definition.no, list(keys)).items()]
        self._partial = {each: (known - keys) | self._partial_among(states, each) for each, known in partial.items()}

    def _changes_after(self, tx: Tx, since: int) -> list[changes.RowEffect] | None:
        """Return the table's latest changes, or None if they are too many or no longer retained."""
        if not since <= self.cache.last_change <= since + _CHANGES_FOLLOWED or queries.oldest_change(tx) > since + 1:
            return None
        sql = "SELECT change FROM meshnode_changes WHERE seq > ? AND table_no = ?"
        return [changes.unpack(data) for (data,) in tx.execute(sql, (since, self.definition.no))]

    def _example_among(self, tx: Tx, keys: list[bytes], condition: str) -> bytes | None:
        for chunk in row_states.chunks(keys):
            sql = (
                f"SELECT meshnode_keys.column1 FROM (VALUES {', '.join(['(?)'] * len(chunk))}) AS meshnode_keys"  # noqa: S608
                f" CROSS JOIN {self.definition.quoted} ON {self._matches} WHERE {condition} LIMIT 1"
            )
            if found := tx.execute(sql, chunk).fetchall():
                return bytes(found[0][0])
        return None


def _rows_added(change: changes.RowEffect) -> int:
    """Estimate a change's effect on the number of rows. The feed does not tell every edit from an insert."""
    return int(not (change.old or change.old_delta)) if change.exists else -1
