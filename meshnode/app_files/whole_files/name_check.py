"""Check a whole file's name in the mesh against the files that become known after its adoption.

A file without a version is named again, as by `adopt`. Two applications' files that have both got versions under one
name would be a conflict, so the one from the later member takes its versions back and moves to another name. A name
that the user has chosen is never checked, and where the evidence is uncertain, the conflict asks the user.
"""

from collections.abc import Sequence
from pathlib import PurePath

import msgspec
from msgspec.structs import replace

from meshnode.app_files.whole_files import state, version_table, writing
from meshnode.app_files.whole_files.state import FileState
from meshnode.app_files.whole_files.version_table import VersionTable
from meshnode.app_files.whole_files.versions import Graph, Stored, Version, line_of
from meshnode.engine.apply.local_writes import may_write
from meshnode.engine.core.context import Context
from meshnode.model.fingerprint import Match
from meshnode.model.formatting import quoted
from meshnode.model.hlc import LAST, Hlc
from meshnode.model.membership import Membership
from meshnode.model.notice_kinds import RENAMED
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, whole_files
from meshnode.store.tables.whole_files import WholeFile
from meshnode.tables.definitions import databases, naming
from meshnode.tables.definitions.mesh_schema import MeshSchema
from meshnode.tables.definitions.naming import Candidate


def choose(
    tx: Tx, membership: Membership, file: WholeFile, known: FileState, table: VersionTable, *, has_rows_file: bool
) -> str:
    """Return the name that a file should have. `has_rows_file` says that a member syncs rows under its present one."""
    name, base = file.schema, known.base
    if file.joins_at is None or (base and not has_rows_file and not _must_give_way(table.graph, base, membership)):
        return name
    files = [*databases.by_rows(MeshSchema(tx)), *databases.whole(tx)]
    in_use = {each.options.schema for each in adopted_files.read_all(tx)}
    in_use |= {each.schema for each in whole_files.read_all(tx) if each.no != file.no}
    fingerprint = base.fingerprint if base else known.fingerprint
    ours = Candidate(file_name=PurePath(file.path).name, fingerprints=[fingerprint], whole=True)
    by_rows = [each for each in files if each.name == name and each.is_active and not each.is_whole]
    if base is None:
        choice = naming.choose(tx, replace(ours, joins_at=file.joins_at), files, in_use=in_use, current=name)
        is_free = all(each.name != name for each in files)
        return name if choice.similar == name or (choice.similar and is_free) else choice.name
    if by_rows and (len(table.active_devices(membership)) > 1 or max(map(ours.match, by_rows)) > Match.DIFFERENT):
        return name  # it pauses, and says why
    return naming.choose_other(tx, ours, files, in_use=in_use, current=name).name


def move(context: Context, tx: Tx, file: WholeFile, name: str) -> None:
    """Give a file another name, whose table is registered. The versions that led to its content leave the old one."""
    known = state.load(tx, file)
    versions = version_table.read(tx, file.schema).graph.versions
    if may_write(context):
        writing.remove_device(context, tx, file.schema)
        writing.delete_rows(context, tx, file.schema, [each.id for each in versions if _leads_to(each, known.base)])
    for key, pin in meta.read_records(tx, Stored, whole_files.pin_key(file.schema)).items():
        meta.remove(tx, key)
        if _leads_to(pin.version, known.base):  # this device keeps its history
            meta.write(tx, whole_files.pin_key(name, pin.version.id), msgspec.msgpack.encode(pin))
    whole_files.update(tx, replace(file, schema=name))
    state.save(tx, file, FileState(gives_way=known.gives_way, fingerprint=known.fingerprint))
    sample = f"{file.path} now syncs under the name {quoted(name)}, apart from other applications' databases"
    context.record_notice(tx, RENAMED, None, sample)


def _must_give_way(graph: Graph, base: Version, membership: Membership) -> bool:
    """Return whether another application's version has the better right to the name."""
    rivals = [each for each in graph.heads if not _have_common_past(each, base) and each.is_foreign_to(base)]
    if not rivals or graph.is_superseded(base):  # a device with a newer version moves first
        return False
    if not graph.with_digest(base.digest):  # such a device has moved, and taken the base along
        return True
    lines = (line_of(each, graph.versions) for each in rivals)
    return min(_seniority(each, membership) for each in lines) < _seniority(line_of(base, graph.versions), membership)


def _have_common_past(one: Version, other: Version) -> bool:
    return not one.lineage.keys().isdisjoint(other.lineage)


def _seniority(line: Sequence[Version], membership: Membership) -> tuple[Hlc, tuple[int, int]]:
    """Return a key by which the line with the earliest member among its authors sorts first, on every device."""
    admitted = {each.site: each.admitted_at for each in membership.members()}
    return min((admitted.get(each.site, LAST), each.hlc) for each in line)


def _leads_to(version: Version, base: Version | None) -> bool:
    return base is not None and (version.digest == base.digest or base.descends_from(version))
