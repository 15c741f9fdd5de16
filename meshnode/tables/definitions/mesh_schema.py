"""What the members have published about their tables and files."""

from collections.abc import Iterable, Iterator
from struct import Struct
from typing import Final, NamedTuple

from msgspec import msgpack
from msgspec.structs import replace

from meshnode.codec.digest import blake3_256
from meshnode.model.conflict import same_value
from meshnode.model.event import Cell
from meshnode.model.hlc import ZERO, Rank, hlc_of_rank, split_clock
from meshnode.model.schema_records import ColumnDefinition, FileTable, Outline, TableDefinition
from meshnode.model.tokens import plain_name
from meshnode.store.log import schema_records
from meshnode.store.sqlite.database import Queryable
from meshnode.tables.definitions.versions import AppVersion, Order, Period, Versions

CHOICE: Final = Struct(">6sH6s")
"""A published choice: a hash of the hidden and the shown row's keys, its number, and the hidden row's version."""


class Choice(NamedTuple):
    """A user's decision to leave one of two rows hidden."""

    site: bytes
    number: int  # above those of the choices between the two rows that its device had
    version: bytes


class MeshTable:
    """The members' definitions of one replicated table.

    A definition has a `file` if its signer has the table in an adopted file, and is `removed` once the signer no longer
    has the table. `file.file` is the signer's number for that file.
    """

    def __init__(self, versions: Versions) -> None:
        self.by_site: dict[bytes, TableDefinition] = {}
        self.fillers: dict[str, dict[bytes, ColumnDefinition]] = {}  # by column and site, if a migration filled it
        self.rewritten_by: dict[str, set[AppVersion]] = {}  # the versions that changed each column's values
        self.computed_by: dict[str, set[AppVersion]] = {}  # and those that added it and may have computed its values
        self.answers: dict[str, str] = {}  # the table that each undeclared reference leads to, or ""
        self.choices: dict[bytes, list[Choice]] = {}  # about UNIQUE clashes, by the hash of the two rows' keys
        self.unconverted: dict[str, dict[bytes, bytes]] = {}  # the version that missed each write, by column
        self._versions = versions

    def add(self, site: bytes, definition: TableDefinition) -> None:
        """Index one member's definition of the table."""
        self.by_site[site] = definition
        if definition.file is not None and not definition.removed:
            self.answers.update(definition.file.answers)
        for choice in definition.file.choices if definition.file else ():  # the UNIQUE clashes that its user decided
            if len(choice) == CHOICE.size:
                pair, number, version = CHOICE.unpack(choice)
                self.choices.setdefault(pair, []).append(Choice(site, number, version))
        for missed in definition.file.unconverted if definition.file else ():
            self.unconverted.setdefault(missed.column, {}).update(dict.fromkeys(missed.events, missed.version))
        for column in definition.columns:
            if not column.older_rows_get_filler and (computing := self._versions.by_id.get(column.computed_by)):
                self.computed_by.setdefault(column.name, set()).add(computing)
            if column.filler is not None:
                self.fillers.setdefault(column.name, {})[site] = column
            for version in filter(None, map(self._versions.by_id.get, column.rewritten_by)):
                self.rewritten_by.setdefault(column.name, set()).add(version)

    @property
    def is_from_file(self) -> bool:
        """Whether an application created the table, rather than `table add`."""
        return any(each.file is not None for each in self.by_site.values())

    @property
    def files(self) -> list[tuple[bytes, int]]:
        """The site and number of each file that has or had the table."""
        return [(site, each.file.file) for site, each in self.by_site.items() if each.file]

    def in_files(self) -> Iterator[tuple[bytes, TableDefinition, FileTable]]:
        """Yield the site, the definition and its `file` for each member whose adopted file has the table now."""
        return ((site, each, each.file) for site, each in self.by_site.items() if each.file and not each.removed)

    def renames(self) -> list[tuple[str, str]]:
        """Return the columns for which a member reports a former name, each with that name."""
        columns = (each for definition in self.by_site.values() for each in definition.columns)
        return [(each.name, each.renamed_from) for each in columns if each.renamed_from]

    def is_added(self, column: str) -> bool:
        """Return whether some rows may predate a column, because a migration has added it or a file lacks it."""
        lacking = (column not in definition.column_names for _, definition, _ in self.in_files())
        return column in self.fillers or any(lacking)

    def period(self, rank: Rank) -> Period | None:
        """Return the version that an event's author's file had, with the record that announced it, or None."""
        site = split_clock(rank)[2]
        file = self._file_of(site)
        return None if file is None else self._versions.period(site, file, hlc_of_rank(rank))

    def came_with_migration(self, rank: Rank) -> bool:
        """Return whether an event was captured together with a migration. It may still be something a user typed."""
        period = self.period(rank)
        return period is not None and period.starts_with(hlc_of_rank(rank))

    def is_outdated_copy(self, rank: Rank, copy: Cell, originals: Iterable[Cell]) -> bool:
        """Return whether a write to a renamed column is a migration's copy of a value that has been replaced.

        `originals` are the values under the former name, oldest first. If `desk` renames `name` to `title` and so
        copies A, while `lap` changes `name` from A to B, then the row's title is B.
        """
        matches = [same_value(each, copy) for each in originals]
        return any(matches) and not matches[-1] and self.came_with_migration(rank)

    def created_with(self, rank: Rank) -> set[str]:
        """Return the tables that were created in the capture that produced an event, if its author still has them."""
        period = self.period(rank)
        if period is None or hlc_of_rank(rank).physical > period.change.until_ms:
            return set()  # the event is not part of the capture that announced the version change
        return self._versions.created_in(split_clock(rank)[2], period.change.file).intersection(period.change.created)

    def version_at(self, site: bytes) -> AppVersion | None:
        """Return the present version of the file in which a member has the table, or None if it is unknown."""
        file = self._file_of(site)
        period = None if file is None else self._versions.latest(site, file)
        return period and period.version

    def _file_of(self, site: bytes) -> int | None:
        definition = self.by_site.get(site)
        return None if definition is None or definition.file is None else definition.file.file


class MeshSchema:
    """A snapshot of all schema records."""

    def __init__(self, tx: Queryable) -> None:
        self.generation = schema_records.generation(tx)
        self._changes = schema_records.version_changes(tx)
        self.versions = Versions(self._changes)
        self.tables: dict[tuple[str, str], MeshTable] = {}  # by schema and replicated name
        self.with_profile: list[tuple[bytes, TableDefinition]] = []  # and their signers
        self._renamed: dict[str, dict[str, str]] = {}
        self.outlines: dict[tuple[bytes, int], Outline] = {}  # the latest of each file, by its site and number
        for site, definition in schema_records.definitions(tx):
            schema = definition.schema
            name = plain_name(definition.table)
            file = definition.file
            self.tables.setdefault((schema, definition.table), MeshTable(self.versions)).add(site, definition)
            if file is not None and file.profile is not None:
                self.with_profile.append((site, definition))
            if file is not None and file.outline is not None:  # a dropped table's definition may have an earlier one
                known = self.outlines.get((site, file.file), file.outline)
                self.outlines[site, file.file] = max(file.outline, known, key=lambda each: each.until_ms)
            # A table that the application has renamed keeps replicating under its first name.
            if file is not None and not definition.removed and file.name not in (name, f"{schema}.{name}"):
                self._renamed.setdefault(schema, {})[file.name] = name

    def table(self, schema: str, name: str) -> MeshTable:
        return self.tables.get((schema, name)) or MeshTable(self.versions)

    def digest(self) -> bytes:
        """Return a hash of the definitions and versions that changes only if some member's schema does.

        A definition is also published again to share decisions and starter rows, so those and its date are left out.
        """
        definitions = [
            (site, replace(each, issued=ZERO, file=each.file and replace(each.file, choices=(), starters=b"")))
            for table in self.tables.values()
            for site, each in table.by_site.items()
        ]
        return blake3_256(msgpack.encode([definitions, self._changes]))

    def table_names(self) -> set[str]:
        """Return the names of the tables that the members' files are known to have."""
        defined = (file.name for table in self.tables.values() for _, _, file in table.in_files())
        return self.versions.created.union(defined)

    def renamed(self, schema: str) -> dict[str, str]:
        """Return the replicated names of the tables that some member's application has renamed, by their new names."""
        return self._renamed.get(schema, {})


def is_behind(mesh: MeshSchema, definition: TableDefinition, site: bytes, other: bytes) -> bool:
    """Return whether `site`'s file lacks a migration of a table that `other`'s file has had."""
    table = mesh.table(definition.schema, definition.table)
    versions = mesh.versions
    order = versions.compare(table.version_at(site), table.version_at(other))
    if order not in (Order.SAME, Order.UNKNOWN):
        return order is Order.OLDER
    # Many applications add columns without recording a version. Then `site` is behind if only `other` has ever
    # migrated, and has more columns.
    columns = {member: each.column_names for member, each, _ in table.in_files()}
    migrated = {member for member, _, file in table.in_files() if versions.has_migrated(member, file.file)}
    return other in migrated and site in columns.keys() - migrated and columns[site] < columns[other]
