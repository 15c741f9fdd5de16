"""Create the tables that members define, and add or rename the columns that they add or rename (protocol §21).

The SQL is generated from validated names and types. Nothing is dropped, and an incompatible definition changes nothing.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from meshnode.engine.core.context import Context
from meshnode.engine.schema import alter, registry
from meshnode.engine.schema.registry import TableSpec
from meshnode.errors import NotFoundError, RegistrationError
from meshnode.limits import AUTOMATIC_CHANGES, AUTOMATIC_TABLES, PAYLOAD_COLUMNS, RENAMES_PER_TABLE
from meshnode.model.policy import TableClass
from meshnode.model.record import READER
from meshnode.model.schema_records import ColumnDefinition, TableDefinition, is_type_name
from meshnode.model.tokens import is_internal, plain_name, token_column
from meshnode.store.delivery.schema_filter import replicates
from meshnode.store.log import schema_records
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables import renames
from meshnode.store.tables.affinity import Affinity, affinity_of
from meshnode.store.tables.definition import Column, ReplicatedTable
from meshnode.store.tables.eligibility import table_exists
from meshnode.store.tables.origins import Origin
from meshnode.store.tables.renames import Rename
from meshnode.store.tables.table_writer import is_row_level

type Sources = Mapping[tuple[str, str], Sequence[TableDefinition]]
_GENERATED_END: Final = '")) WITHOUT ROWID'  # how the node's own CREATE TABLE statements end


def read_sources(context: Context, tx: Tx) -> Sources:
    """Return the current definitions by members that may write, by table and oldest first.

    This site's own are included, because a restored device gets back definitions that are newer than its tables.
    """
    sources = defaultdict(list)
    for site, body in sorted(schema_records.definitions(tx), key=lambda each: each.body.issued):
        member = context.membership.by_site.get(site)
        may_write = member is not None and member.cutoff is None and member.role != READER
        if may_write and not body.removed and has_usable_key(body):
            sources[body.schema, body.table].append(body)
    return sources


class DefinitionFollower:
    """Applies definitions within one transaction, and records the tables that it creates in `origins`."""

    def __init__(self, context: Context, tx: Tx, origins: dict[int, Origin], *, shared_file: bool) -> None:
        self._context = context
        self._tx = tx
        self._origins = origins
        self._shared_file = shared_file  # the store is in an application's database
        self._changes = 0

    def follow(self, sources: Sources) -> None:
        """Apply the definitions that the scope and policy accept, making at most AUTOMATIC_CHANGES changes."""
        for (schema, name), definitions in sources.items():
            entry = self._context.tables.entry(self._tx, schema, name)
            if not self._is_wanted(entry, definitions):
                continue
            if not entry.registered and self._may_create(entry, definitions):
                self._create(entry, definitions)
            for definition in definitions:
                self._merge(entry, definition)
            if self._changes >= AUTOMATIC_CHANGES:
                return

    def _is_wanted(self, entry: TableEntry, definitions: Sequence[TableDefinition]) -> bool:
        """Return whether to follow a table's definitions: it replicates here, and no application manages its schema."""
        policy = self._context.policy
        # `raw` is the opt-in table class. A registered table has its own class, and a new one takes the members'.
        raw = not entry.registered and any(each.raw for each in definitions)
        if entry.no in self._context.adopted or not policy.scope.contains(entry.schema, entry.name):
            return False
        # The store is in an application's database, and on another device the application made this table itself.
        if self._shared_file and any(each.by_sql or each.file for each in definitions):
            return False  # the application's own CREATE or ALTER TABLE would fail
        return replicates(self._tx, policy, entry.schema, entry.name, raw=raw)

    def _may_create(self, entry: TableEntry, definitions: Sequence[TableDefinition]) -> bool:
        """Return whether a table may be created: it was not removed here, its name is free, and the members agree."""
        context, tx = self._context, self._tx
        own = schema_records.definition_by(tx, context.site, entry.schema, entry.name)
        if (own is not None and own.removed) or table_exists(tx, entry.text) or not are_compatible(definitions):
            return False
        if sum(origin.automatic for origin in self._origins.values()) >= AUTOMATIC_TABLES:
            self._report(entry, f"at most {AUTOMATIC_TABLES} tables are created automatically")
            return False
        # A table that the application has dropped is still registered, and keeps its name.
        return all(each.text.lower() != entry.text.lower() for each in context.tables.registered(tx))

    def _create(self, entry: TableEntry, definitions: Sequence[TableDefinition]) -> None:
        """Create a table from the first definition. It gets the opt-in class `raw` if any member uses that."""
        context, tx, first = self._context, self._tx, definitions[0]
        key, columns = ({each.name: self._type_of(each) for each in part} for part in (first.key, first.columns))
        spec = TableSpec(entry.schema, entry.name, key, columns)
        try:
            registry.check_spec(spec)
        except RegistrationError as error:
            self._report(entry, str(error))
            return
        number = context.tables.number(tx, entry)
        # The table's history may use the columns' former names.
        former = [Rename(old, column.name) for column in first.columns for old in column.former_names]
        if former and not renames.read(tx, number):  # `write` would replace the renames already known here
            renames.write(tx, number, former[:RENAMES_PER_TABLE])
        if any(each.raw for each in definitions):
            context.tables.set_class(tx, entry, TableClass.RAW)
        tx.execute(registry.create_sql(spec))
        registry.register(context, tx, TableSpec(entry.schema, entry.name))
        self._origins[number] = Origin(automatic=True)
        self._changes += 1

    def _merge(self, entry: TableEntry, definition: TableDefinition) -> None:
        """Add or rename the columns that a member's definition has and the table lacks."""
        table = self._context.destination(self._tx, entry)
        if table is None or all(column.name in table.columns for column in definition.columns):
            return
        if not are_compatible((definition_of(self._tx, entry, table), definition)):
            return
        # Each change replaces the table's definition, so it is read again for every column.
        for column in definition.columns:
            table = self._context.destination(self._tx, entry)
            if table is not None and column.name not in table.columns and self._changes < AUTOMATIC_CHANGES:
                # A column that cannot be added or renamed is reported as a mismatch.
                with suppress(RegistrationError, NotFoundError):
                    self._changes += self._alter(entry, table, column)

    def _alter(self, entry: TableEntry, table: ReplicatedTable, column: ColumnDefinition) -> bool:
        """Rename or add a column that the table lacks. Return whether the table changed."""
        old = next((name for name in column.former_names if name in table.columns), None)
        if old is not None:
            if table.has_origin:
                return False  # a rename would hide every origin's values from the application
            current = table.columns[old]
            # If the member's name is one that the column had here, following it would undo a rename.
            if column.name in current.former_names or is_internal(column.name) or affinity(column) != current.affinity:
                return False
            alter.rename_column(self._context, self._tx, entry, old, column.name)
        else:
            # A column that was dropped or renamed here must not come back.
            former_columns = self._origins.get(table.no, Origin()).columns | table.aliases.keys()
            if (
                not former_columns.isdisjoint((column.name, *column.former_names))
                or len(table.columns) >= PAYLOAD_COLUMNS
            ):
                return False
            alter.add_column(self._context, self._tx, entry, column.name, self._type_of(column))
        return True

    def _type_of(self, column: ColumnDefinition) -> str:
        """Return the column's type, or its affinity's name if the type has a word that SQLite reserves."""
        try:
            self._tx.execute(f"EXPLAIN SELECT CAST(1 AS {column.type})").fetchall()
        except self._context.env.sqlite.Error as error:
            # A fault of the database, such as an I/O error, says nothing about the type.
            if not is_row_level(error):
                raise
            return affinity(column).value
        return column.type

    def _report(self, entry: TableEntry, reason: str) -> None:
        sample = f"table {entry.text!r} was not created: {reason}"
        self._context.record_notice(self._tx, "schema-limit", None, sample, table=entry.text)


def are_compatible(definitions: Iterable[TableDefinition]) -> bool:
    """Return whether the definitions have one key, and give each column one spelling and one affinity."""
    keys: set[frozenset[str]] = set()
    columns: dict[str, tuple[str, Affinity]] = {}
    for definition in definitions:
        keys.add(frozenset(column.name for column in definition.key))
        for column in (*definition.key, *definition.columns):
            described = column.name, affinity(column)
            if columns.setdefault(column.name.lower(), described) != described:
                return False
    return len(keys) <= 1


def has_usable_key(definition: TableDefinition) -> bool:
    """Return whether a member's definition uses the reserved key columns correctly (protocol §5.10).

    A table named `t:meshnode-token` must end its key with a token column, such as `id:meshnode-token`, which tells
    apart rows that got the same id. No other table may have an internal key column.
    """
    names, plain = [column.name for column in definition.key], plain_name(definition.table)
    if plain == definition.table:
        return not any(map(is_internal, names))
    has_token = len(names) > 1 and names[-1] == token_column(names[:-1])
    has_one_suffix = plain != "" and plain == plain_name(plain)
    return has_one_suffix and has_token and not any(map(is_internal, names[:-1]))


def affinity(column: ColumnDefinition) -> Affinity:
    return affinity_of(column.type, strict=False)


def definition_of(tx: Tx, entry: TableEntry, table: ReplicatedTable) -> TableDefinition:
    # A CREATE TABLE statement that does not end like the node's own was written by the application (`by_sql`).
    query = "SELECT substr(sql, -?) IS NOT ? FROM main.sqlite_master WHERE type = 'table' AND name = ?"
    (by_sql,) = tx.execute(query, (len(_GENERATED_END), _GENERATED_END, table.text)).fetchone()
    key, columns = tuple(map(_column, table.key)), tuple(map(_column, table.columns.values()))
    return TableDefinition(entry.schema, entry.name, key, columns, by_sql=bool(by_sql))


def _column(column: Column) -> ColumnDefinition:
    """Use the declared type if it gives an ordinary table the same affinity, and otherwise the affinity's name."""
    portable = is_type_name(column.declared) and affinity_of(column.declared, strict=False) is column.affinity
    return ColumnDefinition(column.name, column.declared if portable else column.affinity.value, column.former_names)
