"""The part of `status` that comes from the store and needs no running node."""

from typing import Final

from msgspec.structs import replace

from meshnode.admin.status.available import available_databases, lacking_tables
from meshnode.admin.status.database_states import device_states
from meshnode.admin.status.files import file_views
from meshnode.api.views.common import ConflictCounts, Status, TableView
from meshnode.app_files.whole_files import status as whole_status
from meshnode.home.directory import Home
from meshnode.home.move_marker import moved_text, read_move_marker
from meshnode.home.network_settings import SOFTWARE
from meshnode.mesh.blobs.wanted import blobs_view, unfinished_reason
from meshnode.mesh.clock.service import clock_warning
from meshnode.mesh.members.queries import membership_warnings
from meshnode.mesh.pairing import approval, invite_store
from meshnode.mesh.replication.peer_status import (
    GROUPS_SHOWN,
    MeshSnapshot,
    catch_up_views,
    lagging_groups,
    peer_views,
)
from meshnode.model.formatting import quoted
from meshnode.model.site import mesh_tag, short_text, site_text
from meshnode.review.conflicts.conflict_queries import count_open
from meshnode.review.mismatches.report import MISMATCHES_SHOWN, find_mismatches
from meshnode.runtime import row_queries
from meshnode.store.log import event_counts
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableNumbers
from meshnode.store.sqlite.meta import may_publish
from meshnode.store.tables import merge_queue, shapes, unsigned_columns

MERGING: Final = "concurrent edits are being merged"


def _read_sync_facts(mesh: MeshSnapshot, home: Home, tables: list[TableView]) -> Status:
    """Read the fields about this device's place in the mesh, its peers and its files."""
    tx, site, member = mesh.tx, mesh.own, mesh.membership.by_site.get(mesh.own)
    mismatches = find_mismatches(mesh)
    files = file_views(tx, home.path, mesh.membership)
    lacking = lacking_tables(mesh, home.path, {view.table for view in tables if view.rows})
    files = [replace(each, lacking=lacking.get(each.database, [])) for each in files]
    available = [*available_databases(mesh), *whole_status.available_files(tx, mesh.membership)]
    return Status(
        running=False,
        enabled=home.config.enabled,
        site=site_text(site),
        short=short_text(site),
        name=home.config.name or (member.name if member else ""),
        mesh_tag=mesh_tag(meta.read_bytes(tx, meta.MESH_ID)).hex(),
        home=str(home.path),
        database=str(home.database_path),
        peers=peer_views(mesh),
        role=member.role if member else "none",
        retired=member is not None and member.cutoff is not None,
        waiting=mesh.waiting,
        unusable={view.table: view.unusable for view in tables if view.unusable},
        mismatches=mismatches[:MISMATCHES_SHOWN],
        mismatches_more=max(len(mismatches) - MISMATCHES_SHOWN, 0),
        files=[replace(each, devices=device_states(mesh, each)) for each in files],
        available=[replace(each, states=device_states(mesh, each)) for each in available],
    )


def read_status(mesh: MeshSnapshot, home: Home, incarnation: bytes | None, *, encrypted: bool) -> Status:
    """Build the status of a stopped node. A running node then fills in its own fields."""
    tx, tables = mesh.tx, row_queries.table_views(mesh.tx)
    lagging, move_marker = lagging_groups(mesh), read_move_marker(home)
    certain, possible = count_open(tx)
    clock = clock_warning(tx, mesh.membership, mesh.now_ms) or ""
    return replace(
        _read_sync_facts(mesh, home, tables),
        encrypted=encrypted,
        software=SOFTWARE,
        hlc=meta.read_clock(tx)[:],
        tables=len(tables),
        rows=sum(view.rows for view in tables),
        hidden_rows=sum(view.hidden_rows for view in tables),
        rows_more=any(view.rows_more for view in tables),
        events=event_counts.total(tx),
        held=mesh.held,
        blobs=blobs_view(tx),
        open_invites=invite_store.open_count(tx, mesh.now_ms),
        expired_invites=invite_store.expired_count(tx, mesh.now_ms),
        asking=approval.candidates(tx, mesh.now_ms),
        conflicts=ConflictCounts(certain=certain, possible=possible),
        publishing=may_publish(tx, incarnation) and move_marker is None,
        moved="" if move_marker is None else moved_text(move_marker),
        notices=row_queries.notice_views(tx),
        warnings=[
            *filter(None, [clock]),
            *membership_warnings(home, mesh),
            *whole_status.warnings(tx),
        ],
        clock_warning=clock,
        unfinished=unfinished_rows(tx),
        withheld={view.table: view.withheld for view in tables if view.withheld},
        unsigned_columns=_unsigned_columns(tx),
        catching_up=catch_up_views(mesh),
        lagging=lagging[:GROUPS_SHOWN],
        lagging_more=max(len(lagging) - GROUPS_SHOWN, 0),
    )


def unfinished_rows(tx: Tx) -> str:
    """Return what the node has yet to do to its own rows, or an empty string."""
    rebuilding = shapes.unfinished(tx)
    for entry in TableNumbers().registered(tx) if rebuilding else ():
        if entry.no in rebuilding and (progress := shapes.read(tx, entry.no)[1]) and progress.names:
            return f"the new columns of table {quoted(entry.text)} are being filled"
    return MERGING if merge_queue.count(tx) else unfinished_reason(tx)


def _unsigned_columns(tx: Tx) -> dict[str, list[str]]:
    unsigned = unsigned_columns.read_all(tx)
    tables = TableNumbers().registered(tx) if unsigned else ()
    return {entry.text: sorted(names) for entry in tables if (names := unsigned.get(entry.no or 0))}
