"""Find the rows of a table whose current version no other device is known to have."""

from collections.abc import Iterable, Iterator
from itertools import batched
from typing import Final

from meshnode.api.views.common import Values, parse_table
from meshnode.app_files.adoption.rows import BaseRow, bases_without_large_values, unsigned_rows
from meshnode.app_files.sqlite import limits
from meshnode.mesh.blobs import outgoing
from meshnode.mesh.replication.peer_status import MeshSnapshot
from meshnode.model.hlc import ZERO
from meshnode.model.tokens import without_internal
from meshnode.store.delivery.peer_delivery import PeerDelivery
from meshnode.store.log import clock_ranges, event_log
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers, TableEntry
from meshnode.store.tables import adopted_files, queries, row_states

_PAGE: Final = 1000


def unsynced_keys(mesh: MeshSnapshot, table: str) -> list[Values]:
    """Return the rows' keys, as the application sees them. Raises NotFoundError for an unknown table."""
    tx, found = mesh.tx, queries.Table(mesh.tx, *parse_table(table))
    table_no = found.destination.no
    if recipients := _recipients(mesh, found.entry):
        keys = set.intersection(*(_lacking(mesh, each, found.entry) for each in recipients))
        keys = {key for key, (state, _) in row_states.load(tx, table_no, sorted(keys)).items() if state.exists}
    else:
        keys = {key for key, state, _ in row_states.scan(tx, table_no, b"") if state.exists}
    keys.update(_only_in_file(tx, table_no))
    bases = _with_bases(tx, table_no, sorted(keys))
    return [_shown_key(key, base) for key, base in bases if base is None or not base.hidden]


def _recipients(mesh: MeshSnapshot, table: TableEntry) -> list[bytes]:
    """Return the members to which this device sends the table."""
    members = mesh.active_others() if mesh.policy.days(table.table_class) else []
    return [site for site in members if mesh.offered_to(site).scope.contains(table.schema, table.name)]


def _lacking(mesh: MeshSnapshot, member: bytes, table: TableEntry) -> set[bytes]:
    """Return the rows with a write by this device, or its attachment, that a member has not confirmed."""
    tx, sites, group = mesh.tx, SiteNumbers(), (mesh.own, table.schema, table.name)
    reported = mesh.peer_watermarks[member].get(group)
    first = PeerDelivery(tx, member).first_unconfirmed(group, reported.hlc if reported else ZERO)
    positions = [] if first is None else clock_ranges.positions_from(tx, group, first)
    blobs = outgoing.unconfirmed(tx, sites.find(tx, member), mesh.offered_to(member), mesh.now_ms)
    own = sites.find(tx, mesh.own), table.no
    positions += [each.position for each in blobs if (each.author_no, each.table_no) == own]
    return event_log.written_keys(tx, positions)


def _only_in_file(tx: Tx, table_no: int) -> Iterator[bytes]:
    """Yield the rows of an adopted table with a change that is not signed yet, or a value that cannot be."""
    yield from (key for key, _ in unsigned_rows(tx, table_no))
    if any(each.table_no == table_no for file in adopted_files.read_all(tx) for each in file.state.unsynced):
        bases = _with_bases(tx, table_no, (key for key, _, _ in row_states.scan(tx, table_no, b"")))
        yield from (key for key, base in bases if base and any(map(limits.value_problem, base.kept.values())))


def _with_bases(tx: Tx, table_no: int, keys: Iterable[bytes]) -> Iterator[tuple[bytes, BaseRow | None]]:
    for page in batched(keys, _PAGE, strict=False):
        bases = bases_without_large_values(tx, table_no, page)
        yield from ((key, bases.get(key)) for key in page)


def _shown_key(key: bytes, base: BaseRow | None) -> Values:
    mapped = base.mapped if base else {}
    return {name: mapped.get(name, value) for name, value in without_internal(queries.key_of(key)).items()}
