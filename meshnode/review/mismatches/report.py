"""List the mismatches between this device's tables and the definitions that active members published."""

from collections.abc import Callable, Container, Iterator, Mapping
from functools import cache
from typing import Final

from msgspec.structs import replace

from meshnode.api.views.common import TableDetails, parse_table
from meshnode.api.views.schema import MismatchView
from meshnode.errors import CorruptStateError, NotFoundError
from meshnode.mesh.replication.mesh import Mesh
from meshnode.mesh.replication.peer_status import MeshSnapshot
from meshnode.model.formatting import pluralize, quoted
from meshnode.model.policy import DAY_MS, TableClass
from meshnode.model.schema_records import STATES_TABLE, DatabaseState, TableDefinition
from meshnode.model.site import site_text
from meshnode.model.tokens import is_internal
from meshnode.review.mismatches.comparison import HERE, UPGRADE, MismatchBuilder, compare, describe, name_of
from meshnode.runtime import row_queries
from meshnode.store.delivery.schema_filter import replicates
from meshnode.store.log import held, schema_records
from meshnode.store.sqlite.id_maps import TableEntry, TableNumbers, removed_class
from meshnode.store.tables import file_rows, pending_rows, queries
from meshnode.store.tables.definition import ReplicatedTable
from meshnode.store.tables.whole_files import TABLE as VERSION_TABLE
from meshnode.tables.definitions.follow import definition_of
from meshnode.tables.definitions.mesh_schema import MeshSchema, is_behind

MISMATCHES_SHOWN: Final = 100  # in a status or the result of `wait`

type Tables = Mapping[str, TableDefinition]
"""One device's definitions, by the names that the commands use."""
RECENT_MS: Final = 30 * DAY_MS  # reports of ignored columns expire, since no definition may ever explain them


def find_mismatches(mesh: MeshSnapshot) -> list[MismatchView]:
    mismatches: list[MismatchView] = []
    try:
        published, schemas = _published(mesh), cache(lambda: MeshSchema(mesh.tx))
        ours, unusable = _own_tables(mesh, published.get(mesh.own, {}))
        in_files = {name for tables in (ours, *published.values()) for name, each in tables.items() if each.file}
        released_here = _released_tables(mesh, mesh.own, published.get(mesh.own, {}))
        for member in mesh.others():
            # A member whose definitions have had no chance to arrive would seem to have no tables.
            is_known = member.site in published or mesh.state_of(member.site).offered is not None
            if member.cutoff is None and is_known:
                theirs = published.get(member.site, {})
                # A device that only stores the rows of an adopted table publishes no definition of it.
                comparable = {name: each for name, each in ours.items() if name in theirs or name not in in_files}
                released = released_here | _released_tables(mesh, member.site, theirs)
                found = _mismatches_with(mesh, member.site, comparable, theirs, schemas)
                mismatches += (each for each in found if each.table not in released)
        mismatches += mismatches_from_events(mesh, published)
    except CorruptStateError:  # `check` and `doctor` report the damage, and status must still answer
        return mismatches
    usable = (each for each in mismatches if each.table not in unusable)  # those have their own report
    return sorted(usable, key=lambda each: (each.table, each.name, each.site))


def _published(mesh: MeshSnapshot) -> dict[bytes, dict[str, TableDefinition]]:
    """Return the published definitions by site and table name, preferring one that was not removed."""
    by_site: dict[bytes, dict[str, TableDefinition]] = {}
    for site, definition in schema_records.definitions(mesh.tx):
        tables, name = by_site.setdefault(site, {}), name_of(definition)
        # A table whose ids SQLite assigns is published separately from an ordinary table of the same name.
        if name not in tables or not definition.removed:
            tables[name] = definition
    return by_site


def _released_tables(mesh: MeshSnapshot, site: bytes, tables: Tables) -> set[str]:
    """Return the tables of the files that a member has released. That was its user's choice, and needs no fix."""
    record = schema_records.cut_by(mesh.tx, site, *STATES_TABLE)
    states = record.databases if record and record.databases else ()
    # A file whose migration has dropped all its tables is still among the member's states.
    in_use = {each.file for each in states if each.state != DatabaseState.RELEASED}
    in_use |= {each.file.file for each in tables.values() if each.file and not each.removed}
    return {name for name, each in tables.items() if each.file and each.file.file not in in_use}


def _own_tables(mesh: MeshSnapshot, published: Tables) -> tuple[Tables, set[str]]:
    """Return this device's definitions, including removed ones, and the names of the tables that cannot be used."""
    tables = {name: each for name, each in published.items() if each.removed}
    unusable, adopted = set(), pending_rows.adopted_tables(mesh.tx)
    for entry, table in queries.registered_tables(mesh.tx):
        in_file = published.get(entry.text)
        if not isinstance(table, ReplicatedTable):
            unusable.add(entry.text)
        elif in_file is not None and in_file.file is not None and (in_file.removed or entry.no in adopted):
            tables[entry.text] = in_file  # the store's table also has other versions' columns, so use the file's
        else:
            tables[entry.text] = replace(definition_of(mesh.tx, entry, table), raw=entry.table_class is TableClass.RAW)
    return tables, unusable


def _mismatches_with(
    mesh: MeshSnapshot, site: bytes, all_ours: Tables, all_theirs: Tables, schemas: Callable[[], MeshSchema]
) -> Iterator[MismatchView]:
    in_scope = mesh.offered_to(site).scope.contains

    def is_exchanged(each: TableDefinition) -> bool:
        table = each.schema, each.table
        is_wanted = in_scope(*table) and mesh.policy.scope.contains(*table)
        return is_wanted and replicates(mesh.tx, mesh.policy, *table, raw=each.raw)

    # Names that differ only in case are reported as one mismatch, not as a missing table on each side.
    only_here = {name.lower(): name for name, each in all_ours.items() if name not in all_theirs and not each.removed}
    respelled = {only_here[name.lower()]: name for name in all_theirs.keys() - all_ours if name.lower() in only_here}
    for name in sorted((all_ours.keys() | all_theirs.keys()) - set(respelled.values())):
        ours, theirs = all_ours.get(name), all_theirs.get(respelled.get(name, name))
        sides = [each for each in (ours, theirs) if each is not None]
        report = MismatchBuilder(name, site_text(site), mesh.name_of(site), adopted=any(each.file for each in sides))
        if theirs is None and sides[0].table == VERSION_TABLE and not mesh.state_of(site).linked:
            continue  # the member adds it by itself once it connects
        if name in respelled and theirs is not None and not theirs.removed:
            found = [_case_mismatch(report, respelled[name])]
        elif ours is None or theirs is None or ours.removed or theirs.removed:
            found = list(_missing_table(report, ours, theirs))
        else:
            found = list(compare(report, ours, theirs))
        if found and all(map(is_exchanged, sides)):
            # If the member runs an older version of the application, the fix is to upgrade it there.
            must_upgrade = report.adopted and is_behind(schemas(), sides[0], site, mesh.own)
            yield from (replace(each, fix_elsewhere=True) if must_upgrade else each for each in found)


def _case_mismatch(report: MismatchBuilder, theirs: str) -> MismatchView:
    message = f"{report.device} has {quoted(theirs)}, which is another table because names are case-sensitive"
    advice = "on one of the devices, remove the table, rename it in SQL and add it under the other name"
    return report.mismatch("name", message, advice, here=report.table, there=theirs)


def _missing_table(
    report: MismatchBuilder, ours: TableDefinition | None, theirs: TableDefinition | None
) -> Iterator[MismatchView]:
    is_here = ours is not None and not ours.removed
    present, absent = (ours, theirs) if is_here else (theirs, ours)
    if present is None or present.removed:
        return
    if absent is None and is_here and present.raw:
        return  # a device that does not replicate raw tables publishes none
    if absent is not None and absent.file is not None and present.file is None:
        return  # the application dropped the table, and the other device only stores its rows
    has, lacks = (HERE, report.device) if is_here else (report.device, HERE)
    if absent is not None:
        message = f"{lacks} has removed it, and {has} still has it"
        advice = f"add the table again on {lacks}, or remove it on {has} too"
        if absent.file is not None:  # a migration has dropped it
            advice = UPGRADE
    else:
        message = f"{has} has it and {lacks} does not" + (", or keeps it private" if is_here else "")
        advice = f"add the table on {lacks}, or leave it out of that device's `scope`"
    report = replace(report, adopted=False)  # keep this advice, since an upgrade alone may not bring the table
    here, there = (describe(present), "") if is_here else ("", describe(present))
    yield report.mismatch("table", message, advice, here=here, there=there, elsewhere=is_here and absent is None)


def mismatches_from_events(mesh: MeshSnapshot, published: Mapping[bytes, Container[str]]) -> Iterator[MismatchView]:
    """Yield a mismatch for each ignored column and each table with held events that no definition explains.

    Events that an earlier release wrote have no definition, so they are the only evidence.
    """
    tables, adopted = TableNumbers(), pending_rows.adopted_tables(mesh.tx)

    def reporter(entry: TableEntry, site: bytes | None) -> MismatchBuilder | None:
        """Return a builder for a site's mismatches in a table, or None if they are irrelevant or reported already."""
        if not mesh.policy.takes(entry.schema, entry.name, entry.table_class):
            return None
        # The author of an ignored column's latest value is not always known.
        if site is None:
            return MismatchBuilder(entry.text, "", "another device", entry.no in adopted)
        if site == mesh.own or mesh.membership.retired(site) is not None or entry.text in published.get(site, ()):
            return None
        return MismatchBuilder(entry.text, site_text(site), mesh.name_of(site), entry.no in adopted)

    for ignored in held.ignored_columns(mesh.tx):
        entry = tables.numbered(mesh.tx, ignored.table_no)
        is_current = entry.registered and ignored.last_ms >= mesh.now_ms - RECENT_MS
        if is_current and not is_internal(ignored.name) and (report := reporter(entry, ignored.site)):
            yield _ignored_column(report, ignored)
    for site, table_no, events in held.held_groups(mesh.tx):
        if report := reporter(tables.numbered(mesh.tx, table_no), site):
            message = f"{report.device} has it and {HERE} does not, so it holds {pluralize(events, 'change')}"
            yield report.mismatch("table", message, f"add the table on {HERE}, or leave it out of `scope`")


def _ignored_column(report: MismatchBuilder, ignored: held.IgnoredColumn) -> MismatchView:
    """Report a column whose incoming values this device has ignored. OTHER_COLUMNS stands for several at once."""
    name, values = ignored.name, pluralize(ignored.values, "value")
    if name == held.OTHER_COLUMNS:
        message = f"{report.device} writes further columns, and {HERE} has ignored {values} of them"
        advice = f"run {report.command('alter', '--add-column', 'NAME:TYPE')} on {HERE} for each column that it lacks"
    else:
        message = f"{report.device} writes column {quoted(name)}, and {HERE} has ignored {values} of it"
        advice = f"run {report.command('alter', '--add-column', f'{name}:TYPE')} on {HERE}, or correct its name or type"
    return report.mismatch("column", message, advice, column=name, there=name)


class TableDetailService:
    def __init__(self, mesh: Mesh) -> None:
        self._mesh = mesh

    async def show_table(self, table: str) -> TableDetails:
        schema, name = parse_table(table)
        return await self._mesh.read(lambda mesh: _details(mesh, schema, name))


def _details(mesh: MeshSnapshot, schema: str, name: str) -> TableDetails:
    """Describe a table, even one that was removed or that only other members have. Raises NotFoundError otherwise."""
    entry = TableNumbers().named(mesh.tx, schema, name)
    in_files = file_rows.countable_tables(mesh.tx)
    details = TableDetails(
        table=entry.text,
        definition=row_queries.table_view(mesh.tx, entry, in_files=in_files) if entry.registered else None,
        removed=removed_class(mesh.tx, entry.no) is not None,
        mismatches=[each for each in find_mismatches(mesh) if each.table == entry.text],
    )
    if not (details.definition or details.removed or details.mismatches):
        raise NotFoundError(f"table {entry.text!r} is not registered: `meshnode table list` shows the tables")
    return details
