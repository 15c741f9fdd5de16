"""Prepares a database from a backup to continue as its device."""

from meshnode.engine.conflicts import repeats
from meshnode.engine.core.context import Context, Hooks
from meshnode.engine.core.environment import Environment
from meshnode.engine.delivery.incarnation import resume
from meshnode.engine.members.membership import load_membership
from meshnode.model.site import SiteKey
from meshnode.recovery.integrity.salvage import start_stride
from meshnode.store.sqlite import meta, migrations
from meshnode.store.sqlite.database import Database
from meshnode.store.tables import adopted_files


def resume_from_backup(database: Database, env: Environment, key: SiteKey, incarnation: bytes, created_ms: int) -> None:
    """Avoid the HLCs that the device may have used after the backup, and ask every peer for those events.

    `created_ms` is the time of the backup, or 0 if it is unknown.
    """
    now_ms = env.wall_ms()
    with database.transaction() as tx:
        start_stride(tx, env)  # the HLC counter now advances in large random steps
        tx.execute("DELETE FROM meshnode_invites")  # they may have been used or withdrawn since
        if migrations.migrate(tx):
            repeats.join_all(tx)
        if adopted_files.has_old_adoption(tx):  # up to format 7, the store lived inside the adopted file
            # SQL writes that the backup caught unsigned get its date. With today's they would beat every later edit.
            meta.write(tx, adopted_files.CAPTURED_BEFORE, min(created_ms or now_ms, now_ms))
    # Start the new incarnation, and queue the requests to the peers.
    resume(Context(database, env, key, load_membership, Hooks(keep_manifest=True)), incarnation)
