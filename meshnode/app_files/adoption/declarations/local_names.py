"""Say which tables and columns are local: those that are stated to be, and those that may be one under a new name."""

from collections.abc import Iterator

from meshnode.model.declarations import covers
from meshnode.model.profiles import Profile
from meshnode.store.tables.adopted_files import FileOptions, LocalName


def profiles(options: FileOptions) -> list[Profile]:
    """Return the profiles that can keep data local on this device."""
    passed = options.declared.profile if options.declared else None
    return [options.chosen.profile, passed or Profile()]


def is_any_stated(options: FileOptions) -> bool:
    """Return whether the file may have local data that a migration could move."""
    sections = (each for profile in (options.flags, *profiles(options)) for each in profile.tables.values())
    is_declared = bool(options.declared and options.declared.once_local)
    return is_declared or any(each.local or each.local_columns for each in sections)


def is_stated(options: FileOptions, name: LocalName) -> bool:
    """Return whether a flag, a declaration or a profile keeps a table or column local."""
    declared = options.declared
    if name.column:
        tables = name.table, options.renamed.get(name.table, name.table)
        if declared and any(declared.keeps_local(table, name.column) for table in tables):
            return True
        return any(name.column in each.table(table).local_columns for each in profiles(options) for table in tables)
    if declared and declared.keeps_local(name.table):
        return True
    if (flag := options.flags.table(name.table).local) is not None:
        return flag
    return any(each.is_local(name.table) for each in profiles(options))


def is_shared(options: FileOptions, name: LocalName) -> bool:
    """Return whether `synced` or `--table` says that a table or column is meant to sync."""
    if options.declared and covers(options.declared.synced, *name):
        return True
    return not name.column and options.flags.table(name.table).local is False


def inherited(options: FileOptions) -> Iterator[tuple[LocalName, LocalName]]:
    """Yield each table and column that stays local although that is not stated, with its origin."""
    for table, layout in options.layout.items():
        origins = {"": layout.origin} if layout.origin else layout.column_origins
        for column, origin in origins.items():
            name = LocalName(table, column)
            if not (is_stated(options, name) or is_shared(options, name)):
                yield name, origin
