"""List the files that the members sync, with the name in the mesh and the fingerprint of each."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

import msgspec
from msgspec import Struct

from meshnode.model.fingerprint import Fingerprint
from meshnode.model.schema_records import Application, FileId, TableDefinition
from meshnode.model.tokens import is_internal, plain_name
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import whole_files
from meshnode.store.tables.eligibility import open_replicated_table
from meshnode.tables.definitions.mesh_schema import MeshSchema

_ROWID_NAMES: Final = ("rowid", "_rowid_", "oid")  # a table without a key is published with one of these


class MeshFile(Struct, frozen=True, kw_only=True):
    """A member's file that syncs by rows, or has done so. All the files that sync whole under a name count as one."""

    name: str  # in the mesh
    fingerprints: tuple[Fingerprint, ...]
    devices: int = 1  # 0 if it was released or has taken another name, and only its data remains
    id: FileId | None = None  # None for whole files
    tables: frozenset[str] = frozenset()  # by their replicated names
    application: Application | None = None
    file_name: str = ""  # of a whole file

    @property
    def is_active(self) -> bool:
        return self.devices > 0

    @property
    def is_whole(self) -> bool:
        return self.id is None


class _Content(Struct):
    rows: dict[str, int] = {}
    parts: list[_Content] = []


class _Version(Struct):
    """The part of a whole file's version that describes its application (protocol §29)."""

    number: int
    content: _Content
    file_name: str = ""
    fingerprint: Fingerprint | None = None


def by_rows(mesh: MeshSchema) -> list[MeshFile]:
    definitions = defaultdict[tuple[str, FileId], list[TableDefinition]](list)
    for table in mesh.tables.values():
        for site, each in table.by_site.items():
            if each.file is not None:
                definitions[each.schema, FileId(site, each.file.file)].append(each)
    return [_by_rows(mesh, name, file_id, tables) for (name, file_id), tables in definitions.items()]


def whole(tx: Tx) -> list[MeshFile]:
    """Describe each database that syncs whole by its newest version."""
    found = []
    for entry in whole_files.version_tables(tx):
        table = open_replicated_table(tx, entry)
        if isinstance(table, str) or "record" not in table.columns:
            continue
        sql = f"SELECT substr(record, 1, {whole_files.CELL_CHARACTERS}) FROM {table.quoted} LIMIT ?"  # noqa: S608
        records = [record for (record,) in tx.execute(sql, (whole_files.MAX_ROWS,))]
        if newest := max(_versions_untrusted(records), key=lambda each: each.number, default=None):
            found.append(_whole(entry.schema, newest, devices=records.count(None)))  # a device's row has no record
    return found


def _whole(name: str, version: _Version, devices: int) -> MeshFile:
    first_file = (*version.content.parts, version.content)[0]
    fingerprint = version.fingerprint or Fingerprint(dict.fromkeys(first_file.rows, ()))
    return MeshFile(name=name, fingerprints=(fingerprint,), devices=devices, file_name=version.file_name)


def _versions_untrusted(records: Sequence[object]) -> Iterator[_Version]:
    for record in records:
        if isinstance(record, str):
            with suppress(msgspec.DecodeError, RecursionError):  # the file's status reports it
                yield msgspec.json.decode(record, type=_Version)


def _by_rows(mesh: MeshSchema, name: str, file_id: FileId, definitions: Sequence[TableDefinition]) -> MeshFile:
    """Describe a file by its present names, and by those that its tables and columns had before a rename."""
    current = [each for each in definitions if not each.removed]
    described = sorted(current or definitions, key=lambda each: each.issued)
    present, former, application = {}, {}, None
    for table in described:
        assert table.file is not None
        columns = [each for each in (*table.key, *table.columns) if not is_internal(each.name)]
        columns = [each for each in columns if each.name not in _ROWID_NAMES]
        present[table.file.name] = [each.name for each in columns]
        former[plain_name(table.table)] = [each.renamed_from or each.name for each in columns]
        application = table.file.application or application
    period = mesh.versions.latest(*file_id)
    steps = period.version.steps if period and period.version else ()
    application_id = application.id if application else 0
    return MeshFile(
        name=name,
        fingerprints=tuple(Fingerprint.of(tables, steps, application_id) for tables in (present, former)),
        devices=1 if current else 0,
        id=file_id,
        tables=frozenset(each.table for each in definitions),
        application=application,
    )
