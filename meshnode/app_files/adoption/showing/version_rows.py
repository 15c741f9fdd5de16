"""Keep another device's schema version out of a file, where the application stores it in a table that syncs.

The application would skip its migration if the version rose, and repeat one if it fell. There are two rules:

- A version that `version_settings` has found by its name belongs to the file. No checkout changes it.
- Under any other name, it shows in what a migration does: a device changes its schema, and raises a number in a
  table of settings. If this file has no version, that device then counts as ahead until this file has that schema.

The second rule is a guess, and only delays changes.
"""

import re
from collections.abc import Collection, Iterable, Iterator
from functools import cached_property
from typing import Final

from meshnode.app_files.adoption.state import base_rows, store_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.adoption.state.store_rows import StoreRow
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.tables import Values
from meshnode.app_files.sqlite.version_settings import SETTINGS_COLUMNS, SETTINGS_ROWS, numbers_in
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.hlc import Rank
from meshnode.model.schema_records import FileVersion, Outline, VersionSetting
from meshnode.store.tables import row_states
from meshnode.tables.definitions.versions import AppVersion

_RECORDING_MS: Final = 60_000  # an application records its version this soon after changing the schema
_SETTING_NAME: Final = re.compile(r"\D{2,}")
_TIME: Final = 10**9  # a number above this is more likely a time than a version


class VersionRows:
    """Judges the rows of one checkout. Each verdict has the cells that must wait, or is None for the whole row.

    `missing` has the names of the tables that this file lacks, and another device's copy of it has.
    """

    def __init__(self, workspace: Workspace, missing: Collection[str]) -> None:
        self._workspace = workspace
        self._missing = missing
        self._settings = workspace.version.settings if workspace.version else ()

    # --- Versions with a known name

    def own_cells(self, table: BoundTable, base: BaseRow | None, stored: StoreRow) -> list[str] | None:
        """Return the cells of a row in which the store has another version than the file."""
        cells: list[str] = []
        for setting in (each for each in self._settings if each.table == table.app.name):
            if base is not None and not base.hidden and not stored.whole:
                if _columns_of(setting, table, base.values) and not self._is_same_version(table, stored.latest):
                    return None
            elif stored.whole:
                columns = _columns_of(setting, table, stored.values)
                if all(numbers_in(stored.values.get(name)) != setting.numbers for name in columns):
                    cells += columns
        return cells

    def _is_same_version(self, table: BoundTable, rank: Rank) -> bool:
        period = self._workspace.mesh.table(table.schema, table.name).period(rank)
        return period is not None and period.version is not None and period.version.settings == self._settings

    # --- Versions with any other name

    def cells_ahead(self, stored: StoreRow) -> list[str] | None:
        """Return the cells of a row that a device has written which seems to have a migration that this file lacks."""
        if not self._sites_ahead:
            return []
        if not stored.whole and stored.latest[SITE_OF_RANK] in self._sites_ahead:
            return None
        return [name for name, rank in stored.state.columns.items() if rank[SITE_OF_RANK] in self._sites_ahead]

    @cached_property
    def _sites_ahead(self) -> set[bytes]:
        version = self._workspace.version
        if version is None or not version.is_blank:
            return set()
        changed_ms, outlines = self._schema_changes(), self._changed_outlines()
        sites = set()
        for table in self._workspace.tables.values() if changed_ms or outlines else ():
            defined = self._workspace.mesh.table(table.schema, table.name)
            for rank in self._raised_numbers(table):
                site, written_ms = rank[SITE_OF_RANK], store_rows.written_ms(rank)
                for outline in (outlines[each] for each in defined.files if each[0] == site and each in outlines):
                    if outline.from_ms - _RECORDING_MS <= written_ms <= outline.until_ms + _RECORDING_MS:
                        sites.add(site)
                if site not in changed_ms:
                    continue
                # If the schema has never changed, only the rows with which the file was adopted can hold a version.
                came_with_file = defined.period(rank) is not None and written_ms <= changed_ms[site]
                if not came_with_file and self._has_first_schema(site, defined.files):
                    continue
                is_close = abs(written_ms - changed_ms[site]) <= _RECORDING_MS
                # A stopped node publishes the change long after the write, but captures the two together.
                if is_close or defined.came_with_migration(rank) or defined.created_with(rank):
                    sites.add(site)
        return sites

    def _has_first_schema(self, site: bytes, files: Iterable[tuple[bytes, int]]) -> bool:
        outlines = self._workspace.mesh.outlines
        return any(each[0] == site and each in outlines and not outlines[each].until_ms for each in files)

    def _changed_outlines(self) -> dict[tuple[bytes, int], Outline]:
        """Return the outlines of the members' files whose schema has changed, and differs from this one's."""
        outlines = self._workspace.mesh.outlines
        own = outlines.get((self._workspace.context.site, self._workspace.file_no))
        return {file: each for file, each in outlines.items() if own and each.until_ms and each.digest != own.digest}

    def _schema_changes(self) -> dict[bytes, int]:
        """Return when each device last published something that this file lacks: a table, a column or a version."""
        workspace, found = self._workspace, dict[bytes, int]()
        own_tables = {(each.schema, each.name): each for each in workspace.tables.values()}
        for name, defined in workspace.mesh.tables.items():
            own = defined.by_site.get(workspace.context.site) if name in own_tables else None
            for site, definition, file in defined.in_files():
                times = [found[site]] if site in found else []
                if file.name in self._missing or (own and definition.column_names - own.column_names):
                    times.append(definition.issued.physical)
                if own and (period := workspace.mesh.versions.latest(site, file.file)) and _has_setting(period.version):
                    times.append(period.change.issued.physical)
                if times:
                    found[site] = max(times)
        return found

    def _raised_numbers(self, table: BoundTable) -> Iterator[Rank]:
        """Yield the unshown writes that raise or add a number, in a table with one row or with names and values."""
        tx, app = self._workspace.tx, table.app
        keys = [key for key, _, _ in row_states.page(tx, table.no, b"", SETTINGS_ROWS + 1)]
        if app.references or len(keys) > SETTINGS_ROWS:
            return
        bases = base_rows.load(tx, table.no, keys)
        live = {key: each for key, each in store_rows.load_all(tx, table, keys).items() if each.whole}
        has_one_row = len(live) == len(bases) == 1
        for key, stored in live.items():
            if not (has_one_row or _is_named_value(table, stored.values)):
                continue
            shown = bases[key].mesh_row if key in bases else {}
            for name in (each for each in app.columns if each in stored.state.columns):
                if numbers_in(shown.get(name)) < numbers_in(stored.values[name]) < (_TIME,):
                    yield stored.state.columns[name]


def matching_problem(version: FileVersion, tables: Collection[BoundTable], workspace: Workspace) -> str:
    """Say why a file's rows cannot be matched with the mesh's yet, if they include a version that differs there.

    The file would otherwise lose that row, or get a second one.
    """
    own, membership = AppVersion.of(version), workspace.context.membership
    names = {each.table for each in own.settings}
    for table in (each for each in tables if each.app.name in names):
        defined = workspace.mesh.table(table.schema, table.name)
        for site, _, _ in defined.in_files():
            other = None if site == workspace.context.site or membership.retired(site) else defined.version_at(site)
            if other and (own.has_higher_setting(other) or other.has_higher_setting(own)):
                return (
                    f"it has version {own.label} and another device has {other.label}, so their rows cannot be "
                    "combined yet: upgrade the application where it is older"
                )
    return ""


def _columns_of(setting: VersionSetting, table: BoundTable, row: Values) -> list[str]:
    """Return the columns in which a row may have a version setting. Its name is that of a column, or in the row."""
    if setting.name in table.app.columns:
        return [setting.name]
    if setting.name and setting.name in map(row.get, table.app.names):
        return [name for name in table.app.columns if row.get(name) != setting.name]
    return []


def _is_named_value(table: BoundTable, row: Values) -> bool:
    """Return whether a row is short, and identified by a word rather than by a number or a random id."""
    names = (row.get(each.columns[0]) for each in table.app.uniques if each.columns and len(each.columns) == 1)
    has_name = any(isinstance(each, str) and _SETTING_NAME.fullmatch(each) for each in names)
    return has_name and len(table.app.names) <= SETTINGS_COLUMNS


def _has_setting(version: AppVersion | None) -> bool:
    return version is not None and bool(version.settings)
