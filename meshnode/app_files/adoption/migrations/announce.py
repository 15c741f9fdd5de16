"""Publish a file's version and the definitions of its tables."""

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from meshnode.app_files.adoption.profiles.selection import published_form
from meshnode.app_files.adoption.state.bindings import Binding, BoundTable, read_bindings, store_type
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import limits
from meshnode.engine.core.context import Context
from meshnode.engine.schema import merge_rules
from meshnode.engine.schema.publishing import publish
from meshnode.model.hlc import ZERO
from meshnode.model.policy import TableClass
from meshnode.model.schema_records import (
    Application,
    ColumnDefinition,
    Creation,
    FileTable,
    FileVersion,
    ForeignKey,
    Outline,
    TableDefinition,
    VersionChange,
)
from meshnode.store.log import event_log, schema_records
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.adopted_files import FileOptions
from meshnode.store.tables.definition import Column
from meshnode.tables.definitions.versions import version_of

_NO_ACTION: Final = "NO ACTION"
_NOT_FILLED: Final = (0, False)


def announce_version(workspace: Workspace, change: VersionChange) -> None:
    """Publish a migration, tables that came or went without one, or a version that the members do not know yet."""
    latest = workspace.mesh.versions.latest(workspace.context.site, workspace.file_no)
    is_known = latest is not None and latest.version == version_of(change.version)
    if change.migrated or change.created or change.dropped or not is_known:
        publish(workspace.context, workspace.tx, change)


def correct_version(workspace: Workspace, version: FileVersion | None) -> bool:
    """Publish the file's version again if this device has last published another, and return whether it had.

    After a restore, the members send back the records of migrations that the restored file has not had.
    """
    context = workspace.context
    latest = workspace.mesh.versions.latest(context.site, workspace.file_no)
    if latest is None or latest.version == workspace.version or context.env.writes_paused():
        return False
    return publish(context, workspace.tx, VersionChange(workspace.file_no, version, context.clock, migrated=False))


def end_migration(workspace: Workspace, written_ms: int) -> None:
    """Publish that the file's migration is over, if a user's write would otherwise pass for part of it.

    Members attribute events up to the published `until_ms` to the migration. That time can be later than `written_ms`,
    as when a peer's clock is ahead.
    """
    clock = workspace.context.clock
    latest = workspace.mesh.versions.latest(workspace.context.site, workspace.file_no)
    if latest is not None and latest.change.migrated and max(clock.physical, written_ms) <= latest.change.until_ms:
        if latest.change.input is not None:  # name its last event, by which members know that they have them all
            site_no = workspace.context.sites.number(workspace.tx, workspace.context.site)
            clock = min(clock, max(event_log.newest(workspace.tx, site_no) or ZERO, latest.change.after))
        change = VersionChange(workspace.file_no, latest.change.version, clock, migrated=False)
        publish(workspace.context, workspace.tx, change)


def announce_tables(
    workspace: Workspace,
    options: FileOptions,
    creations: Mapping[str, Creation],
    outline: Outline | None,
    application: Application | None,
) -> None:
    """Publish the definitions of the file's tables, or their removal. `publish` skips those that have not changed."""
    carrier = _profile_carrier(workspace, options)  # only one definition describes the file as a whole
    for no, binding in read_bindings(workspace.tx, workspace.file_no).items():
        # A binding remains after its table is gone.
        if no not in workspace.tables:
            announce_removal(workspace.context, workspace.tx, no)
        elif binding.name not in options.created:
            merge_rules.inherit(workspace.context, workspace.tx, no, binding.renamed)  # renamed columns keep theirs
            definition = _definition(
                workspace, workspace.tables[no], binding, options.flags.table(binding.name).references
            )
            assert definition.file is not None
            profile = published_form(options.chosen) if no == carrier else None
            file = replace(definition.file, profile=profile, creation=creations.get(binding.name))
            file = replace(file, outline=outline, application=application) if no == carrier else file
            publish(workspace.context, workspace.tx, replace(definition, file=file))
        else:  # a table of `table add`, which the file only shows
            table = workspace.tables[no]
            key = tuple(map(_name_and_type, table.app.key))
            others = tuple(map(_name_and_type, table.app.columns.values()))
            publish(workspace.context, workspace.tx, TableDefinition(table.schema, table.name, key, others))


def announce_removal(context: Context, tx: Tx, table_no: int) -> None:
    entry = context.tables.numbered(tx, table_no)
    if latest := schema_records.definition_by(tx, context.site, entry.schema, entry.name):
        publish(context, tx, replace(latest, removed=True))


def _profile_carrier(workspace: Workspace, options: FileOptions) -> int | None:
    """Return the table in whose definition the file's profile is published.

    A definition reaches only the members that get its table, so shared tables are preferred, and then raw ones.
    """

    def narrowness(no: int) -> tuple[bool, bool, int]:
        table_class = workspace.context.tables.numbered(workspace.tx, no).table_class
        return table_class is not TableClass.SHARED, table_class is not TableClass.RAW, no

    app_tables = (no for no, table in workspace.tables.items() if table.app.name not in options.created)
    return min(app_tables, key=narrowness, default=None)


def _definition(
    workspace: Workspace, table: BoundTable, binding: Binding, answers: Mapping[str, object]
) -> TableDefinition:
    """Describe a table for the members: its columns and constraints, and what migrations have done to it.

    `answers` has what the user has said about the tables that columns refer to without a foreign key.
    """
    app = table.app
    key = [*map(_name_and_type, app.key), *([ColumnDefinition(table.token, "INTEGER")] if table.token else [])]
    others = [
        replace(
            _name_and_type(column),
            not_null=column.not_null,
            default=default if limits.fits_definition(default := table.checks.defaults.get(name)) else None,
            renamed_from=binding.renamed.get(name, ""),
            filler=binding.fillers.get(name),
            rewritten_by=tuple(binding.rewritten_by.get(name, ())),
            filled_ms=binding.filled.get(name, _NOT_FILLED)[0],
            filled_all=binding.filled_every_row(name),
            computed_by=binding.computed_by.get(name, b""),
            by_trigger=name in app.totals,
        )
        for name, column in app.columns.items()
    ]
    others += [ColumnDefinition(each, "BLOB") for each in app.internal_cells]
    earlier = schema_records.definition_by(workspace.tx, workspace.context.site, table.schema, table.name)
    file = FileTable(
        workspace.file_no,
        app.name,
        app.rowid_key,
        # Only plain constraints are published, which a member can recreate from column names alone.
        uniques=tuple(each.columns for each in app.indexes if each.columns and set(each.collations) == {"BINARY"}),
        references=tuple(
            ForeignKey(each.columns, each.parent, each.parent_columns, each.on_delete or _NO_ACTION)
            for each in app.references
            if not each.is_alternative  # SQL cannot express a choice of several parents
        ),
        answers=tuple((name, each) for name in app.names if isinstance(each := answers.get(name), str)),
        marks_key_changes=True,
        key_collations=app.uniques[0].collated_columns,
        firing=app.firing,
        # These are about rows, and not part of the schema, so carry them over.
        starters=earlier.file.starters if earlier and earlier.file else b"",
        choices=earlier.file.choices if earlier and earlier.file else (),
        unconverted=earlier.file.unconverted if earlier and earlier.file else (),
    )
    return TableDefinition(table.schema, table.name, tuple(key), tuple(others), file)


def _name_and_type(column: Column) -> ColumnDefinition:
    return ColumnDefinition(column.name, store_type(column))
