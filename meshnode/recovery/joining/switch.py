"""Back a home up, and move its database to another mesh within one transaction (protocol §10.5). This code blocks."""

from collections.abc import Collection, Sequence
from contextlib import closing
from functools import partial
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from meshnode.api.views.pairing import JoinStatus
from meshnode.app_files.adoption import rematching
from meshnode.codec import cbor
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.core.ancestry_periods import announce_from_the_start
from meshnode.engine.core.context import Context
from meshnode.engine.core.missed_events import RESUMED
from meshnode.engine.delivery.incarnation import switch_site
from meshnode.engine.members import followers
from meshnode.engine.schema.publishing import publish
from meshnode.errors import MembershipError
from meshnode.home import merge_files
from meshnode.home.database_file import database_of
from meshnode.home.directory import INCARNATION_BYTES, Home
from meshnode.mesh.pairing import mesh_app
from meshnode.model.hlc import CLOCK_BYTES, ZERO, Rank
from meshnode.model.introduction import evaluate_records_untrusted
from meshnode.model.membership import evaluate_membership
from meshnode.model.record import READER
from meshnode.model.site import SiteKey
from meshnode.recovery.backup.backup import write_backup
from meshnode.recovery.identity.renewal import finish_renewal
from meshnode.recovery.joining import deleted_rows, left_behind, resign
from meshnode.recovery.joining.related_meshes import are_related
from meshnode.runtime.bootstrap import JoinedMesh, store_admission
from meshnode.runtime.engine import Engine
from meshnode.runtime.site_lookup import NamedSite
from meshnode.runtime.storage import environment, wall_ms
from meshnode.store.blobs import large_values
from meshnode.store.delivery import outbound_stream
from meshnode.store.log import changes, removed_ranges
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, file_rows
from meshnode.store.tables.pending_rows import RowId
from meshnode.store.tables.value_lookup import load_side

# The tables and meta keys that describe the old mesh or its log, apart from the streams.
_MESH_TABLES: Final = (
    *("records", "keyring", "schema_records", "invites", "peers", "addresses", "told", "frontier", "reports"),
    *("log_counts", "log_sums", "log_rows", "log", "removed", "reclaims", "watermarks", "receipts"),
    *("changesets", "waiting", "blob_holders", "heads", "merges"),
)
_MESH_KEYS: Final = (
    "indirect_before_*",
    "schema_filter_*",
    "sent_covering_*",
    "cut_summed_to_*",
    "deletes_complete_to_*",
    "erased_writes_*",
    file_rows.KEPT_BINDING.format("*"),
    "former_horizon_*",
    "iroh_record_*",
    "one_run_*",
    "flag_columns_*",
    "folder:*",
    followers.SITE_OF.format("*"),
    meta.REWOUND_AT,
)


class Founding(NamedTuple):
    """What a move needs if the device has created the mesh itself."""

    recovery: SiteKey
    followers: Sequence[NamedSite]  # the devices that should join it


def has_rows(tx: Tx) -> bool:
    """Return whether the device has any rows, deletions or adopted files that a merge would bring along."""
    sql = "SELECT 1 FROM meshnode_rows UNION ALL SELECT 1 FROM meshnode_log LIMIT 1"
    return tx.execute(sql).fetchone() is not None or bool(adopted_files.read_all(tx))


def switch_mesh(
    context: Context, tx: Tx, key: SiteKey, mesh: JoinedMesh, rematched: Collection[int], progress: JoinProgress
) -> None:
    """Continue in `mesh` with the same rows, as the site of `key`. The context must not be used afterwards.

    `rematched` are the numbers of the adopted tables whose rows come from their file again.
    """
    if _is_reader(key, mesh):  # it may sign nothing, so its starter rows must be matched with the mesh's
        rematched = rematching.unused_tables(context, tx)
    rematching.start_over(context, tx, rematched, mesh.mesh_id)
    app = mesh_app.read(tx, "")
    schema, companions = resign.own_schema(context, tx), set[bytes]()
    if are_related(context.mesh_id, mesh.mesh_id):
        schema = [rematching.with_all_starters(context, tx, body) for body in schema]
        companions = _companions(context, mesh)
    if key.site != context.site:
        switch_site(context, tx, key, context.env.random_bytes(INCARNATION_BYTES))
    left_behind.remove_foreign_rows(context, tx)  # rows that only another device may sign
    _keep_conflict_values(context, tx)
    deleted_rows.restore_incomplete(context, tx)
    progress.begin("reading", tx.execute("SELECT count(*) FROM meshnode_log").fetchone()[0])
    total = resign.collect(context, tx, progress.advance)
    _forget_mesh(context, tx)
    _enter_mesh(context, tx, mesh)
    if total and context.membership.by_site[context.site].role == READER:
        # The rows predate the role, so the members would accept them.
        raise MembershipError(
            "this device is a reader in the other mesh and cannot add its rows: run `meshnode role DEVICE member` "
            "there and join again, or join with a new home; nothing was changed"
        )
    # Announce from when our events record the writes that they replace. That must cover the old rows signed below.
    announce_from_the_start(context, tx)
    for body in schema:
        publish(context, tx, body)
    mesh_app.publish(context, tx, mesh_app.read(tx, "") or app)  # the rows still belong to their application
    progress.begin("signing", total)
    resign.sign_winners(context, tx, companions, partial(_follow_signed, tx, progress))


def _follow_signed(tx: Tx, progress: JoinProgress, winner: resign.Winner, rank: Rank) -> None:
    old, new = winner.rank[:CLOCK_BYTES], rank[:CLOCK_BYTES]
    row = RowId(winner.table_no, winner.key_bytes)
    rematching.follow_new_clocks(tx, [row], lambda clock: new if clock == old else clock)
    progress.advance(1)


def _companions(context: Context, mesh: JoinedMesh) -> set[bytes]:
    """Return the other sites that may have copies of this device's rows in a related mesh."""
    members = (each.site for each in context.membership.members() if each.cutoff is None)
    return {*members, mesh.inviter} - {context.site}  # the inviter is no member if both have created a mesh


def _is_reader(key: SiteKey, mesh: JoinedMesh) -> bool:
    membership = evaluate_records_untrusted(mesh.records, mesh_id=mesh.mesh_id, founder_key=mesh.founder)
    member = membership.by_site.get(key.site)
    return member is not None and member.role == READER


def _keep_conflict_values(context: Context, tx: Tx) -> None:
    """Copy large values and deleted rows from the log into their conflicts, so that those can still be resolved."""
    conflicts = [each for each in conflict_store.read_all(tx) if each.watched]  # not yet closed
    deleted = deleted_rows.cells_before_delete(context, tx, conflicts)
    for conflict in conflicts:
        for column, side in (("our_value", conflict.ours), ("their_value", conflict.theirs)):
            loaded = load_side(tx, context.sites, side, conflict.column)
            deleted_cells = large_values.load_available(tx, deleted.get(conflict.id, {}))
            # A dict is the edit in a conflict with a delete. Add the cells that it left alone.
            value: Any = {**deleted_cells, **loaded.value} if isinstance(loaded.value, dict) else loaded.value
            if loaded.kept:  # False if the value is no longer available
                sql = f"UPDATE meshnode_conflicts SET {column} = ? WHERE id = ?"  # noqa: S608  # constant SQL
                tx.execute(sql, (cbor.encode(value), conflict.id))


def _forget_mesh(context: Context, tx: Tx) -> None:
    """Delete the old mesh's log, membership and delivery state. Rows and conflicts stay."""
    outbound_stream.forget_all(tx)
    # Without their events, conflicts can no longer be derived from ancestry or merged. So the unlisted ones, which are
    # stored as 'agreed', are opened for the user.
    tx.execute("UPDATE meshnode_conflicts SET derived = 0, status = replace(status, 'agreed', 'open') WHERE derived")
    changes.inline_all(tx)  # the change feed must not point to the events deleted below
    for name in _MESH_TABLES:
        tx.execute(f"DELETE FROM meshnode_{name}")  # noqa: S608  # constant SQL
    tx.executemany("DELETE FROM meshnode_meta WHERE name GLOB ?", [(each,) for each in _MESH_KEYS])
    tx.execute("DELETE FROM meshnode_notices WHERE site <> x''")  # those about a particular device
    if context.next_position > 1:  # record the removal, or `check` would report the old events as lost
        sql = "INSERT INTO meshnode_removed (first, last, why) VALUES (1, ?, ?)"
        tx.execute(sql, (context.next_position - 1, removed_ranges.COMPACTED))
    for entry in context.tables.known(tx):
        if entry.horizon != ZERO:  # it would drop the other mesh's older rows
            context.tables.set_horizon(tx, entry, ZERO)


def _enter_mesh(context: Context, tx: Tx, mesh: JoinedMesh) -> None:
    meta.write(tx, meta.MESH_ID, mesh.mesh_id)
    meta.write(tx, meta.FOUNDER, mesh.founder)
    meta.write(tx, RESUMED, 1)  # the site may have been in this mesh before, and written to it
    context.mesh_id, context.founder = mesh.mesh_id, mesh.founder
    context.set_membership(evaluate_membership([], mesh.founder))
    store_admission(context, tx, mesh)


class JoinProgress:
    """The progress of a join, written by the thread that does the work and read from the event loop."""

    def __init__(self) -> None:
        self.status = JoinStatus()

    def begin(self, phase: str, total: int = 0) -> None:
        self.status = JoinStatus(phase=phase, total=total)

    def advance(self, done: int) -> None:
        self.status = replace(self.status, done=self.status.done + done)

    def tell(self, message: str) -> None:
        self.status = replace(self.status, message=message)

    def backing_up(self, _step: str, done: int, total: int) -> None:
        self.status = JoinStatus(phase="backup", done=done, total=total)


def merge_home(
    home: Home,
    key: SiteKey,
    admitted: SiteKey,
    mesh: JoinedMesh,
    rematched: Collection[int],
    progress: JoinProgress,
    *,
    leave_content: bool,
    founding: Founding | None,
) -> str:
    """Move the home to `mesh`. Return the path of the backup, or "" if the home had no rows and no other members.

    `admitted` is the key with which it has paired: its own `key`, or a renewed one.
    """
    file, backup_file = database_of(home, key), ""
    with closing(file.writer()) as database:
        # The manifest names the mesh, so `begin_merge` deletes it. This engine must not write it again.
        engine = Engine.open(database, replace(environment(file), manifests=None), key)
        context = engine.context
        while engine.follow_schema():  # row states must be final before they are signed
            pass
        if not leave_content:  # events kept arriving until the node paused
            context.transact(lambda tx: left_behind.check_content_present(context, tx))
        if context.transact(has_rows) or len(context.membership.members()) > 1:
            path = merge_files.backup_path(home, wall_ms())
            backup_file = write_backup(path, home, progress=progress.backing_up).file

        def switch(tx: Tx) -> None:
            switch_mesh(context, tx, admitted, mesh, rematched, progress)
            if founding:
                for each in founding.followers:
                    followers.record_notice(context, tx, each.site, each.name)

        merge_files.begin_merge(home, context.mesh_id)
        try:
            if founding:
                home.write_next_recovery_key(founding.recovery.seed)
            context.transact(switch)
        finally:
            merge_files.finish_merge(home, key)
    finish_renewal(home)
    return backup_file
