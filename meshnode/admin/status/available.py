"""List the databases and tables that other members' files have and this device lacks, from their definitions."""

from collections.abc import Container, Mapping, Sequence
from pathlib import Path

import msgspec

from meshnode.api.views.common import AvailableDatabaseView, table_text
from meshnode.errors import CorruptStateError
from meshnode.mesh.replication.peer_status import MeshSnapshot, replicated_tables
from meshnode.model.formatting import KEY_CHARACTERS
from meshnode.model.schema_records import TableDefinition
from meshnode.store.log import schema_records
from meshnode.store.tables import adopted_files


class _NamedProfile(msgspec.Struct):
    name: str = ""


def available_databases(mesh: MeshSnapshot) -> list[AvailableDatabaseView]:
    """Return each such database once. Files that have a table in common count as the same database."""
    try:
        files = _members_files(mesh)
    except CorruptStateError:  # `check` and `doctor` report the damage, and status must still answer
        return []
    adopted_here = {table for file in adopted_files.read_all(mesh.tx) for table in replicated_tables(file)}
    databases: list[AvailableDatabaseView] = []
    for (site, _), definitions in files.items():
        tables = {table_text(each.schema, each.table) for each in definitions}
        overlapping = [each for each in databases if not tables.isdisjoint(each.tables)]
        merged = AvailableDatabaseView(
            tables=sorted(tables.union(*(each.tables for each in overlapping))),
            devices=sorted({mesh.name_of(site)}.union(*(each.devices for each in overlapping))),
            schema=definitions[0].schema,
            # Any name beats the empty one.
            profile=max([_profile_name(definitions), *(each.profile for each in overlapping)]),
        )
        databases = [*(each for each in databases if each not in overlapping), merged]
    return sorted((each for each in databases if adopted_here.isdisjoint(each.tables)), key=lambda each: each.tables)


def lacking_tables(mesh: MeshSnapshot, home: Path, with_rows: Container[str]) -> dict[str, list[str]]:
    """Return, by path, the tables `with_rows` that each file lacks, although another device's copy has them."""
    files = adopted_files.read_all(mesh.tx)
    try:
        copies = _members_files(mesh).values() if files else ()
    except CorruptStateError:
        return {}
    ours = {table for file in files for table in replicated_tables(file)}
    lacking = {}
    for file in (each for each in files if each.options.whole):  # otherwise the user has named the tables that sync
        names: set[str] = set()
        for definitions in copies:
            theirs = {table_text(each.schema, each.table): each.file.name for each in definitions if each.file}
            if not theirs.keys().isdisjoint(replicated_tables(file)):
                names.update(name for table, name in theirs.items() if table in with_rows and table not in ours)
        unwanted = {*file.state.local, *filter(file.options.profile.is_local, names)}
        lacking[str(home / file.path)] = sorted(names - unwanted)
    return lacking


def _members_files(mesh: MeshSnapshot) -> Mapping[tuple[bytes, int], Sequence[TableDefinition]]:
    """Return the tables of other active members' adopted files, by member and file number, within our scope."""
    active = set(mesh.active_others())
    files: dict[tuple[bytes, int], list[TableDefinition]] = {}
    for site, definition in schema_records.definitions(mesh.tx):
        if (
            site in active
            and definition.file
            and not definition.removed
            and mesh.policy.scope.contains(definition.schema, definition.table)
        ):
            files.setdefault((site, definition.file.file), []).append(definition)
    return files


def _profile_name(definitions: Sequence[TableDefinition]) -> str:
    """Return the name of a file's profile, which one of its definitions carries, or an empty string."""
    text = next((each.file.profile.json for each in definitions if each.file and each.file.profile), "{}")
    try:
        return msgspec.json.decode(text, type=_NamedProfile).name[:KEY_CHARACTERS]
    except msgspec.DecodeError, RecursionError:  # `adopt` explains a profile that cannot be read
        return ""
