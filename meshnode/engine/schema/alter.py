"""Change a registered table: add, rename or retype columns, or stop replicating it (protocol §5.4)."""

from collections.abc import Collection, Mapping

from msgspec.structs import replace

from meshnode.engine.apply.local_writes import require_table
from meshnode.engine.core.context import Context
from meshnode.engine.delivery.policy import PolicyChange, set_class
from meshnode.engine.schema import registry, schema_changes
from meshnode.engine.schema.publishing import publish
from meshnode.engine.schema.registry import TableSpec
from meshnode.errors import NotFoundError, RegistrationError
from meshnode.limits import FORMER_NAMES, RENAMES_PER_TABLE
from meshnode.model.formatting import quoted
from meshnode.model.policy import TableClass
from meshnode.model.schema_records import ColumnDefinition, TableDefinition
from meshnode.model.tokens import is_internal
from meshnode.store.log import notices, schema_records
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableEntry, mark_removed
from meshnode.store.tables import origins, renames, shapes
from meshnode.store.tables.affinity import affinity_of
from meshnode.store.tables.conversion import convert_copied
from meshnode.store.tables.definition import ReplicatedTable, quote
from meshnode.store.tables.renames import Rename
from meshnode.store.tables.table_writer import is_row_level


def add_column(context: Context, tx: Tx, entry: TableEntry, name: str, declared: str) -> None:
    """Add a column and fill it from the log. Does nothing if the table has the column with this type.

    Raises RegistrationError, and changes nothing, if the name or the type cannot be used.
    """
    table = _require_alterable(context, tx, entry)
    if name in table.columns and table.columns[name].declared.upper() == declared.upper():
        return
    if name in table.aliases:  # events use this name for a renamed column
        raise _name_in_use(table, name)
    _check_new_column(entry, table, name, declared, replaces=None)
    _alter(context, tx, table, f"ADD COLUMN {quote(name)} {declared}")
    registry.refresh(context, tx)


def rename_column(context: Context, tx: Tx, entry: TableEntry, old: str, new: str) -> None:
    """Rename a column, keeping its values and clocks. Does nothing if that rename was already made.

    Raises NotFoundError for an unknown column, and RegistrationError if the rename is not allowed.
    """
    table = _require_alterable(context, tx, entry)
    if table.aliases.get(old) == new:
        return
    _check_rename(table, renames.read(tx, table.no), old, new)
    _check_new_column(entry, table, new, "", replaces=old)
    schema_changes.detect_schema_changes(context, tx)  # an earlier change must not be taken for part of this one
    _alter(context, tx, table, f"RENAME COLUMN {quote(old)} TO {quote(new)}")
    schema_changes.record_rename(context, tx, entry, Rename(old, new))
    registry.refresh(context, tx)


def declare_renames(context: Context, tx: Tx, spec: TableSpec) -> None:
    """Apply `spec.renamed`: rename the columns that still have an old name, and record every rename in any case.

    This precedes registration, so that no member sees a new name without its former ones and adds a second column.
    """
    if not spec.renamed:
        return
    registry.check_spec(spec)
    for name in (*spec.renamed, *spec.renamed.values()):
        registry.check_spec(TableSpec(spec.schema, spec.name, {name: ""}))  # validates the name
        if name in spec.key or is_internal(name):
            raise RegistrationError(f"column {quoted(name)} identifies the rows of {spec.text!r} and cannot be renamed")
    entry = context.tables.named(tx, spec.schema, spec.name)
    if not entry.registered:  # `named` may have found the marked name of an adopted table; use the exact one
        entry = context.tables.entry(tx, spec.schema, spec.name)
    for old, new in spec.renamed.items():
        table = context.destination(tx, entry)
        # If `new` is a former name of `old`, the rename would bring that name back, which is not allowed.
        if table is not None and old in table.columns and new not in table.columns[old].former_names:
            rename_column(context, tx, entry, old, new)
    if entry.no not in context.adopted:  # an adopted file follows its application's migrations instead
        declared = [Rename(*pair) for pair in spec.renamed.items()]
        schema_changes.add_renames(context, tx, context.tables.number(tx, entry), declared)
        registry.refresh(context, tx)


def _require_alterable(context: Context, tx: Tx, entry: TableEntry) -> ReplicatedTable:
    if entry.no in context.adopted:
        raise RegistrationError(
            f"table {entry.text!r} belongs to an adopted file: change it with a migration of the application"
        )
    return require_table(context, tx, entry.schema, entry.name)[1]


def _check_rename(table: ReplicatedTable, known: list[Rename], old: str, new: str) -> None:
    """Raise unless `old` is an ordinary column that can be renamed. A former name is never used again.

    `known` has the table's recorded renames, including those of other members.
    """
    if old in table.key_names:
        raise RegistrationError(
            f"column {quoted(old)} is part of the key of table {table.text!r} and cannot be renamed: every change "
            "identifies its row by that name"
        )
    if old not in table.columns or is_internal(old):
        hint = f": it was renamed to {quoted(table.aliases[old])}" if old in table.aliases else ""
        raise NotFoundError(f"table {table.text!r} has no column {quoted(old)}{hint}")
    if old == new:
        raise RegistrationError(f"column {quoted(old)} of table {table.text!r} already has that name")
    # `new` may already stand for this column, if another member has made the same rename.
    if table.aliases.get(new, old) != old or new in table.columns[old].former_names:
        raise _name_in_use(table, new)
    if len(table.columns[old].former_names) >= FORMER_NAMES:
        raise RegistrationError(f"column {quoted(old)} has reached the limit of {FORMER_NAMES} former names")
    if len(known) >= RENAMES_PER_TABLE and (old, new) not in known:
        raise RegistrationError(f"table {table.text!r} has reached the limit of {RENAMES_PER_TABLE} column renames")


def _name_in_use(table: ReplicatedTable, name: str) -> RegistrationError:
    return RegistrationError(
        f"{quoted(name)} is a former name of column {quoted(table.aliases[name])} in table {table.text!r}, and "
        "changes still use it: choose another name"
    )


def _check_new_column(
    entry: TableEntry, table: ReplicatedTable, name: str, declared: str, *, replaces: str | None
) -> None:
    """Raise RegistrationError unless the table can have this column, in addition or instead of `replaces`."""
    others = [each for each in table.columns if each != replaces]
    for taken in (*table.key_names, *others):
        if taken.lower() == name.lower():  # column names are case-insensitive in SQLite
            raise RegistrationError(f"table {table.text!r} already has a column {quoted(taken)}")
    columns = dict.fromkeys(others, "") | {name: declared}
    registry.check_spec(TableSpec(entry.schema, entry.name, dict.fromkeys(table.key_names, ""), columns))


def _alter(context: Context, tx: Tx, table: ReplicatedTable, clause: str) -> None:
    _run_ddl(context, tx, [f"ALTER TABLE {table.quoted} {clause}"], f"alter table {table.text!r}")
    context.schema.definitions.pop(table.no, None)  # the cached definition is out of date


def _run_ddl(context: Context, tx: Tx, statements: list[str], purpose: str) -> None:
    try:
        for statement in statements:
            tx.execute(statement)
    except context.env.sqlite.Error as error:
        if not is_row_level(error):  # a fault of the database, such as a full disk, and not of the statement
            raise
        raise RegistrationError(f"SQLite cannot {purpose}: {error}") from error


def remove_table(context: Context, tx: Tx, entry: TableEntry, *, linked: Collection[bytes]) -> PolicyChange:
    """Unregister a table and tell the members. Its SQL table, row states and events are kept (protocol §5.4).

    The table also becomes private. Peers' events are then acknowledged and dropped instead of being held against their
    quota, and registering the table again requests them like any table that becomes shared.
    """
    if entry.no is None or not entry.registered:
        raise NotFoundError(f"table {entry.text!r} is not registered")
    if entry.no in context.adopted:
        raise RegistrationError(
            f"table {entry.text!r} belongs to an adopted file: run `meshnode release FILE`, and then "
            "`meshnode adopt FILE --local TABLE` to sync only the other tables"
        )
    if entry.table_class is not TableClass.PRIVATE:  # a record would reveal a private table's name
        publish(context, tx, replace(_last_definition(context, tx, entry, entry.no), removed=True))
    mark_removed(tx, entry.no, entry.table_class)  # registering it again restores this class
    context.tables.unregister(tx, entry)
    context.schema.definitions.pop(entry.no, None)  # the cached SQL definition
    schema_changes.detect_schema_changes(context, tx)  # drops its guards, so that SQL can write it
    for kind in ("table-unusable", "schema-drift", "withheld"):
        notices.end(tx, kind, table=entry.text)
    return set_class(context, tx, entry, TableClass.PRIVATE, linked=linked)


def _last_definition(context: Context, tx: Tx, entry: TableEntry, table_no: int) -> TableDefinition:
    """Return this site's published definition of a table, or else a minimal one with only its key."""
    published = schema_records.definition_by(tx, context.site, entry.schema, entry.name)
    if published is not None:
        return published
    shape = shapes.read(tx, table_no)[0]  # the SQL table may already be dropped
    key = tuple(ColumnDefinition(name) for name, _ in (shape.key if shape else ()))
    return TableDefinition(entry.schema, entry.name, key, ())


def claim(context: Context, tx: Tx, spec: TableSpec) -> None:
    """Give an automatically created table the spec's columns and types. Its other columns and its rows stay.

    This lets the first `table add` succeed after the table has arrived from a peer (protocol §21). The table then no
    longer counts as automatic. Does nothing for any other table. A different key is left for `register` to refuse.
    """
    entry = context.tables.named(tx, spec.schema, spec.name)
    table_origins = origins.read(tx)
    if entry.no not in table_origins or not table_origins[entry.no].automatic:
        return
    origins.write(tx, table_origins | {entry.no: replace(table_origins[entry.no], automatic=False)})
    table = context.destination(tx, entry)
    if table is None or entry.no in context.adopted or not _has_key(table, spec.key):
        return
    registry.check_spec(spec)
    types = {**spec.key, **spec.columns}
    present = (*table.key, *table.columns.values())
    if any(types.get(each.name, each.declared).upper() != each.declared.upper() for each in present):
        _retype(context, tx, table, spec)
    for name, declared in spec.columns.items():
        if name not in table.columns and name not in table.aliases:
            add_column(context, tx, entry, name, declared)


def _has_key(table: ReplicatedTable, key: Mapping[str, str]) -> bool:
    """Return whether the table's primary key has the names and affinities of `key`, which maps names to SQL types."""
    wanted = {name: affinity_of(declared, strict=False) for name, declared in key.items()}
    return wanted == {column.name: column.affinity for column in table.key}


def _retype(context: Context, tx: Tx, table: ReplicatedTable, spec: TableSpec) -> None:
    """Recreate the table with the spec's types. The retyped columns are then filled from the log again."""
    key = {column.name: spec.key[column.name] for column in table.key}
    columns = {name: spec.columns.get(name, column.declared) for name, column in table.columns.items()}
    # Dropping the table also drops its indexes and triggers, so they are created again.
    query = "SELECT sql FROM main.sqlite_master WHERE tbl_name = ? COLLATE NOCASE AND type <> 'table' AND sql NOT NULL"
    dependents = [sql for (sql,) in tx.execute(query, (table.text,)).fetchall()]
    names = ", ".join(map(quote, (*key, *columns)))
    statements = [
        f"CREATE TABLE main.meshnode_copy AS SELECT {names} FROM {table.quoted}",  # noqa: S608
        f"DROP TABLE {table.quoted}",
        registry.create_sql(TableSpec(spec.schema, spec.name, key, columns)),
        f"INSERT INTO {table.quoted} SELECT * FROM main.meshnode_copy",  # noqa: S608
    ]
    action = f"change the column types of table {table.text!r}"
    _run_ddl(context, tx, statements, action)
    affinities = {name: affinity_of(declared, strict=False) for name, declared in columns.items()}
    retyped = {name: each for name, each in affinities.items() if each is not table.columns[name].affinity}
    convert_copied(tx, "main.meshnode_copy", table.quoted, list(key), retyped)  # the log may lack some values
    _run_ddl(context, tx, ["DROP TABLE main.meshnode_copy", *dependents], action)
    # Drop the cached definitions, so that `refresh` sees the new types and refills those columns.
    context.schema.definitions.clear()
    registry.refresh(context, tx)
