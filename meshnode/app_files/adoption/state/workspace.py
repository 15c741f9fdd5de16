"""One store transaction on behalf of one adopted file."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from meshnode.app_files.adoption.state import base_rows, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.bindings import Binding, BoundTable
from meshnode.app_files.adoption.state.provenance import Provenance
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.sqlite import limits
from meshnode.app_files.sqlite.tables import Reference, Values
from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import write_captured
from meshnode.engine.conflicts.records import EventConflict
from meshnode.engine.core.ancestry_periods import periods
from meshnode.engine.core.context import Context, log_sums
from meshnode.engine.core.writer_state import Cache
from meshnode.merge.heads import RowHeads
from meshnode.merge.rows import RowState
from meshnode.model.conflict import Status
from meshnode.model.schema_records import HistoryCut, MergeRule
from meshnode.model.tokens import without_internal
from meshnode.store.log import schema_records
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.adopted_files import Queue
from meshnode.store.tables.counted_columns import CountedColumns
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.row_family import KeySpellings
from meshnode.store.tables.row_heads import HeadReader
from meshnode.tables.definitions.mesh_schema import MeshSchema
from meshnode.tables.definitions.versions import AppVersion


class _MeshCache(Cache):
    schema: MeshSchema | None = None


def mesh_schema(context: Context, tx: Tx) -> MeshSchema:
    """Return what the members have published, reading it again only if that has changed."""
    cache = context.cache(_MeshCache)
    if cache.schema is None or cache.schema.generation != schema_records.generation(tx):
        cache.schema = MeshSchema(tx)
    return cache.schema


class Workspace:
    """The transaction, the file's tables, and the lookups that capture and checkout share."""

    def __init__(
        self,
        context: Context,
        tx: Tx,
        file_no: int,
        tables: Sequence[BoundTable],
        bindings: Mapping[int, Binding],
        version: AppVersion | None,
    ) -> None:
        self.context = context
        self.tx = tx
        self.file_no = file_no
        self.tables = {table.no: table for table in tables}  # parents first
        self.now_ms = context.env.wall_ms()
        self.bindings = bindings
        self.version = version
        self.chosen_rows: dict[RowId, BaseRow | None] = {}  # the next bases of the rows that choices have written
        self._by_name = {table.app.name: table for table in tables}
        self._provenances: dict[int, Provenance] = {}
        self._defaults: dict[int, Values] = {}
        self._counted: dict[int, CountedColumns | None] = {}
        self._cuts: dict[int, list[HistoryCut]] = {}
        self._open_cuts: dict[int, list[HistoryCut]] = {}
        self._spellings: dict[int, KeySpellings] = {}

    @property
    def mesh(self) -> MeshSchema:
        return mesh_schema(self.context, self.tx)

    def provenance(self, table: BoundTable) -> Provenance:
        if table.no not in self._provenances:
            mesh = self.mesh
            defined = mesh.table(table.schema, table.name)
            previous = mesh.versions.previous(self.context.site, self.file_no)
            self._provenances[table.no] = Provenance(mesh.versions, defined, self.version, previous)
        return self._provenances[table.no]

    def cuts(self, table: BoundTable) -> list[HistoryCut]:
        """Return the records in which members say that they have dropped or skipped some of a table's events."""
        if table.no not in self._cuts:
            members = self.context.membership.by_site
            cuts = (schema_records.cut_by(self.tx, site, table.schema, table.name) for site in members)
            self._cuts[table.no] = list(filter(None, cuts))
        return self._cuts[table.no]

    def open_cuts(self, table: BoundTable) -> list[HistoryCut]:
        """Return the cuts that cover events which this log lacks. Without one, the rows' histories are whole."""
        if table.no not in self._open_cuts:
            sums = log_sums(self.context, self.tx)
            self._open_cuts[table.no] = [x for x in self.cuts(table) if not sums.holds(self.tx, table.no, x.authors)]
        return self._open_cuts[table.no]

    def has_whole_history_of_any(self, table_nos: Iterable[int]) -> bool:
        """Return whether any of these tables has no open cut."""
        return any(not self.open_cuts(self.tables[no]) for no in table_nos if no in self.tables)

    def implied_defaults(self, table: BoundTable) -> Values:
        """Return the defaults that every file shows in cells without an event.

        Older nodes left the nulls out of an insert, so such a cell normally means null. It means the default if:

        - The table has tokens. Those nodes never wrote such a table.
        - The column is NOT NULL.
        - A migration added the column, and its default is small enough to publish, so that the members agree on it.
        """
        if table.no not in self._defaults:
            defined = self.mesh.table(table.schema, table.name)
            self._defaults[table.no] = {
                name: default
                for name, default in table.checks.defaults.items()
                if table.token
                or table.app.columns[name].not_null
                or (limits.fits_definition(default) and defined.is_added(name))
            }
        return self._defaults[table.no]

    def reported_renames(self, table: BoundTable) -> list[tuple[str, str]]:
        """Return the file's columns for which a member reports a former name, each with that name."""
        renames = self.mesh.table(table.schema, table.name).renames()
        return [(name, former) for name, former in renames if name in table.app.columns]

    def known_renames(self, table: BoundTable) -> dict[str, str]:
        """Map columns to former names. One that a member reports counts unless this file is known to have had it."""
        binding = self.bindings[table.no]
        missed = {name: former for name, former in self.reported_renames(table) if not binding.has_had(former)}
        return missed | binding.renamed

    def former_names(self, table: BoundTable) -> dict[str, str]:
        """Map columns to former names, for a value that a user has chosen.

        Unlike `known_renames`, this includes the *unchecked* renames, whose migration may also have converted values.
        """
        binding = self.bindings[table.no]
        return self.known_renames(table) | binding.unchecked_renames | binding.renamed

    def carried_over(self, table: BoundTable, stored: StoreRow) -> Values:
        """Return the values that this file shows although a row has them only under their columns' former names.

        For a value that is listed as not converted, any member's rename counts, so that all files show the same.
        """
        renamed, provenance = self.bindings[table.no].renamed, self.provenance(table)
        if provenance.unconverted:
            reported = dict(self.reported_renames(table))
            listed = (name for name in reported if provenance.is_unconverted(name, stored.newest([name])))
            renamed = {name: reported[name] for name in listed} | renamed
        return store_rows.carry_over(self.tx, table, stored, renamed) if renamed else {}

    def new_names(self, table: BoundTable) -> dict[str, str]:
        """Map former names to columns. A former name that the table uses again belongs to another column."""
        return {former: name for name, former in self.former_names(table).items() if former not in table.cells}

    def may_be_edited_copies(self, table: BoundTable, column: str, one: Any, other: Any) -> bool:
        """Return whether two migrations' values for a new cell may be a dropped column's, although one is a filler.

        A user may have set `starred` to 0 unseen, before a migration copied it to `marked DEFAULT 0`.
        """
        binding, fills = self.bindings[table.no], self.provenance(table).fills
        lost = set(binding.once_dropped).difference(binding.renamed.values(), binding.once_renamed.values())
        return bool(lost) and fills(column, one) != fills(column, other)

    def current_values(self, table: BoundTable, stored: StoreRow, base: BaseRow | None) -> Values:
        """Return the store's version of a row as this file would have it.

        That adds the values stored under a column's former name, and the defaults and unsigned values in `base.kept`.
        """
        values = {**stored.values, **self.carried_over(table, stored)}
        return {**values, **base.still_kept(values)} if base else values

    def listed_row(self, table: BoundTable, values: Values) -> Values:
        """Return a row for a conflict, with its unwritten cells, so that choosing it also replaces later values.

        A cell that the row has under its column's former name is not unwritten.
        """
        unwritten = dict.fromkeys(table.app.columns) | self.implied_defaults(table)
        renamed = {name for former, name in self.new_names(table).items() if former in values}
        return {name: value for name, value in unwritten.items() if name not in renamed} | without_internal(values)

    def missing_columns(self, table: BoundTable) -> set[str]:
        """Return the columns that only other files have, unless those are at an older version."""
        return self.provenance(table).missing_columns({*table.cells, *self.former_names(table).values()})

    def merge_rules(self, table: BoundTable) -> Mapping[str, MergeRule]:
        """Return a table's merge rules by column, or none while the store's table is not usable."""
        replicated = self.context.destination(self.tx, self.context.tables.entry(self.tx, table.schema, table.name))
        return replicated.merge_rules if replicated else {}

    def is_contested(self, conflict: EventConflict) -> bool:
        """Return whether a conflict is open, or unlisted although its column has no merge rule."""
        rules = self.merge_rules(self.tables[conflict.table_no])
        return conflict.is_open or (conflict.status is Status.UNLISTED and conflict.column not in rules)

    def latest_columns(self, table: BoundTable) -> set[str]:
        """Return the columns whose writes never conflict, with each other or with a delete."""
        return {name for name, rule in self.merge_rules(table).items() if rule is MergeRule.LATEST}

    def counts_among(self, table: BoundTable, cells: Values) -> list[str]:
        """Return the columns in which these cells may be counts, so that an equal value may be a second change."""
        if table.no not in self._counted:
            replicated = self.context.destination(self.tx, self.context.tables.numbered(self.tx, table.no))
            self._counted[table.no] = None if replicated is None else CountedColumns(self.tx, replicated)
        columns = self._counted[table.no]
        return columns.among(cells) if columns else []

    def amounts_in_totals(self, table: BoundTable, row: Values) -> list[str]:
        """Return the totals in which a row has an amount that a second row with the same values would add to."""
        cells = {name: row.get(name) for name in sorted(table.app.totals - table.app.claimed)}
        amounts = {name: each for name, each in cells.items() if each and each != table.checks.defaults.get(name)}
        return self.counts_among(table, amounts) if amounts else []

    def heads(self, row: RowId, state: RowState) -> RowHeads | None:
        """Return a row's heads with its whole history, or None while the store's table is not usable."""
        context, tx = self.context, self.tx
        if (replicated := context.destination(tx, context.tables.numbered(tx, row.table_no))) is None:
            return None
        return HeadReader(tx, context.sites, replicated, periods(context, tx)).of_history(row.key, state)

    def sign(self, changes: Sequence[LocalChange]) -> None:
        """Sign the node's own changes, if there are any, as one changeset at the present time."""
        if changes:
            write_captured(self.context, self.tx, ((self.now_ms, each) for each in changes))

    def spellings(self, table: BoundTable) -> KeySpellings:
        """Return the lookup of a table's stored keys under the collations that the file's key has."""
        if table.no not in self._spellings:
            self._spellings[table.no] = KeySpellings(self.tx, table.no, table.app.uniques[0].collated_columns)
        return self._spellings[table.no]

    def parent_table(self, reference: Reference) -> BoundTable:
        return self._by_name[reference.parent]

    def parent_claims(self, table: BoundTable, row: Mapping[str, Any]) -> list[tuple[int, bytes]]:
        """Return the table number and the encoded key or unique value of each parent that a row refers to."""
        return [(self._by_name[each.parent].no, claim) for each in table.app.references if (claim := each.claim(row))]

    def shown_parent(self, reference: Reference, view: Mapping[str, Any]) -> BaseRow | None:
        """Return the shown row that a foreign key of the file's row `view` refers to, or None if null or dangling."""
        claim = reference.claim(view)
        found = None if claim is None else base_rows.holder(self.tx, self.parent_table(reference).no, claim)
        return None if found is None else found[1]

    def token_of(self, reference: Reference, parent: BaseRow) -> int | None:
        """Return the token by which a foreign key identifies its parent, or None if its values suffice."""
        column = self.parent_table(reference).token
        return parent.values[column] if column is not None and reference.target.is_key else None

    def translate(self, reference: Reference, parent: BaseRow | None) -> Values:
        """Return the mesh's values for a foreign key whose parent has another key in the file than in the mesh."""
        if parent is None or not parent.mapped:
            return {}
        pairs = zip(reference.columns, reference.parent_columns, strict=True)
        return {column: parent.mesh_row.get(target) for column, target in pairs if target in parent.mapped}

    def in_mesh(self, table: BoundTable, view: Values) -> Values:
        """Return a row of the file with its foreign keys as the mesh has them."""
        own = dict(view)
        for reference in table.app.references:
            own.update(self.translate(reference, self.shown_parent(reference, view)))
        return own

    def has_queued(self, *queues: Queue) -> bool:
        marks = ", ".join("?" * len(queues))
        sql = f"SELECT 1 FROM meshnode_unsigned WHERE file_no = ? AND queue IN ({marks}) LIMIT 1"  # noqa: S608
        return self.tx.execute(sql, (self.file_no, *map(int, queues))).fetchone() is not None

    def requeue(self, queue: Queue) -> None:
        """Let the rows of a queue be signed with the next captured writes."""
        sql = "UPDATE meshnode_unsigned SET queue = ? WHERE file_no = ? AND queue = ?"
        self.tx.execute(sql, (Queue.WRITTEN.value, self.file_no, queue.value))

    def retry_deferred(self, row: RowId) -> None:
        """Let one row be signed with the next captured writes, if it was deferred."""
        sql = "UPDATE meshnode_unsigned SET queue = ? WHERE table_no = ? AND key = ? AND queue = ?"
        self.tx.execute(sql, (Queue.WRITTEN.value, *row, Queue.DEFERRED.value))

    def enqueue(self, row: RowId, queue: Queue, at_ms: int) -> None:
        """Queue a base row for signing, with the time of its change, capped at the present."""
        self.enqueue_all([(row, queue, at_ms)])

    def enqueue_all(self, rows: Iterable[tuple[RowId, Queue, int]]) -> None:
        """Queue base rows for signing. A row that is queued already keeps the later of its two times."""
        self.tx.executemany(
            "INSERT INTO meshnode_unsigned (file_no, queue, at_ms, table_no, key) VALUES (?, ?, ?, ?, ?)"
            " ON CONFLICT DO UPDATE"
            " SET file_no = excluded.file_no, queue = excluded.queue, at_ms = max(at_ms, excluded.at_ms)",
            [(self.file_no, int(queue), min(at_ms, self.now_ms), *row) for row, queue, at_ms in rows],
        )

    def notice(self, kind: str, table: BoundTable, sample: str) -> None:
        self.context.record_notice(self.tx, kind, None, sample, table=table.text)
