"""The part of `status` that comes from the store and needs no running node."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from meshnode import __version__
from meshnode.api import states
from meshnode.api.views.common import AdoptedFileView, ConflictCounts, PeerView, Status, WaitResult
from meshnode.features.adoption.available import available_databases
from meshnode.features.adoption.status import file_views, reader_changes, unfinished_work
from meshnode.features.blobs.wanted import blobs_view
from meshnode.features.clock.service import clock_warning
from meshnode.features.conflicts.conflict_queries import count_open
from meshnode.features.members.queries import membership_warnings
from meshnode.features.mismatches.report import MISMATCHES_SHOWN, find_mismatches
from meshnode.features.pairing import approval, invite_store
from meshnode.features.replication.peer_status import (
    GROUPS_SHOWN,
    MeshSnapshot,
    catch_up_views,
    lagging_groups,
    peer_views,
)
from meshnode.features.status.summary import with_peer_states
from meshnode.features.whole_files import status as whole_status
from meshnode.home.directory import Home
from meshnode.home.move_marker import moved_text, read_move_marker
from meshnode.model.site import mesh_tag, short_text, site_text
from meshnode.runtime import row_queries
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.meta import may_publish
from meshnode.store.tables import queries

SOFTWARE: Final = f"meshnode/{__version__}"


def read_status(mesh: MeshSnapshot, home: Home, incarnation: bytes | None, *, encrypted: bool) -> Status:
    """Build the status of a stopped node. A running node then fills in its own fields."""
    tx, site, member = mesh.tx, mesh.own, mesh.membership.by_site.get(mesh.own)
    lagging, move_marker = lagging_groups(mesh), read_move_marker(home)
    tables, mismatches = row_queries.table_views(tx), find_mismatches(mesh)
    events, held_events = queries.event_counts(tx)
    certain, possible = count_open(tx)
    clock = clock_warning(tx, mesh.membership, mesh.now_ms) or ""
    return Status(
        running=False,
        enabled=home.config.enabled,
        site=site_text(site),
        short=short_text(site),
        name=home.config.name or (member.name if member else ""),
        mesh_tag=mesh_tag(meta.read_bytes(tx, meta.MESH_ID)).hex(),
        home=str(home.path),
        database=str(home.database_path),
        encrypted=encrypted,
        peers=peer_views(mesh),
        role=member.role if member else "none",
        retired=member is not None and member.cutoff is not None,
        software=SOFTWARE,
        hlc=meta.read_clock(tx)[:],
        tables=len(tables),
        rows=sum(view.rows for view in tables),
        hidden_rows=sum(view.hidden_rows for view in tables),
        rows_more=any(view.rows_more for view in tables),
        events=events,
        held=held_events,
        waiting={table: held for table, held in queries.held_tables(tx).items() if table not in mesh.left_out},
        unusable={view.table: view.unusable for view in tables if view.unusable},
        mismatches=mismatches[:MISMATCHES_SHOWN],
        mismatches_more=max(len(mismatches) - MISMATCHES_SHOWN, 0),
        files=_all_files(mesh, home),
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
            *membership_warnings(home, mesh.membership, site),
            *whole_status.warnings(tx),
        ],
        clock_warning=clock,
        available=[*available_databases(mesh), *whole_status.available_files(tx, mesh.membership)],
        catching_up=catch_up_views(mesh),
        lagging=lagging[:GROUPS_SHOWN],
        lagging_more=max(len(lagging) - GROUPS_SHOWN, 0),
    )


def read_peers(mesh: MeshSnapshot) -> list[PeerView]:
    """Return the peers with the states that they have in the status, without building the rest of it."""
    peers, retired = peer_views(mesh), mesh.membership.retired(mesh.own) is not None
    # Table problems matter only to a connected peer with `groups`, whose watermarks differ from this device's.
    if not any(peer.linked and peer.groups for peer in peers):
        return with_peer_states(peers, {}, {}, [], retired=retired)
    unusable = {entry.text: why for entry, why in queries.registered_tables(mesh.tx) if isinstance(why, str)}
    mismatches = find_mismatches(mesh)[:MISMATCHES_SHOWN]
    return with_peer_states(peers, unusable, queries.held_tables(mesh.tx), mismatches, retired=retired)


def with_schema_report(mesh: MeshSnapshot, home: Home, result: WaitResult) -> WaitResult:
    """Add the differences between the devices' tables and application versions to the result of `wait`.

    Edits on a reader make it incomplete. They are left out of the wait itself, because no time would be long enough.
    """
    mismatches, files = find_mismatches(mesh), _all_files(mesh, home)
    member = mesh.membership.by_site.get(mesh.own)
    for is_edit, text in reader_changes(mesh.tx, home.path) if member and member.role == "reader" else ():
        if is_edit:
            result = replace(result, complete=False, reason="; ".join(filter(None, [result.reason, text])))
        else:
            result = replace(result, warnings=[*result.warnings, text])
    return replace(
        result,
        mismatches=mismatches[:MISMATCHES_SHOWN],
        mismatches_more=max(len(mismatches) - MISMATCHES_SHOWN, 0),
        versions=[f"{file.database}: {line}" for file in files for line in file.versions],
        waits_for={file.database: file.waits_for for file in files if file.waits_for and not result.complete},
    )


def unfinished_files(tx: Tx, runtime: Runtime) -> dict[str, str]:
    """Return why each adopted file of a stopped node is not current, by path."""
    home = runtime.home.path
    reasons = unfinished_work(tx, home) | whole_status.unfinished_work(tx, home, runtime.membership(tx))
    return with_causes(tx, runtime, reasons)


def with_causes(tx: Tx, runtime: Runtime, reasons: dict[str, str]) -> dict[str, str]:
    """Replace the reason why a file is not current, if the cause is that other devices sync it whole."""
    causes = whole_status.forgotten_whole(tx, runtime.home.path, runtime.membership(tx))
    return {path: causes.get(path, reason) for path, reason in reasons.items()}


def _all_files(mesh: MeshSnapshot, home: Home) -> list[AdoptedFileView]:
    causes = whole_status.forgotten_whole(mesh.tx, home.path, mesh.membership)
    by_rows = (
        replace(each, state=states.PAUSED, problem=causes[each.database], question="", waits_for="")
        if each.problem and each.database in causes
        else each
        for each in file_views(mesh.tx, home.path)
    )
    return [*by_rows, *whole_status.file_views(mesh.tx, home.path, mesh.membership)]
