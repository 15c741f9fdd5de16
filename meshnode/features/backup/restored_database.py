"""Prepares a database from a backup to continue as its device."""

from __future__ import annotations

from dataclasses import replace

from meshnode.engine.core.environment import Environment
from meshnode.engine.delivery.incarnation import resume
from meshnode.limits import SKEW_MS
from meshnode.model.hlc import Stride
from meshnode.model.site import SiteKey
from meshnode.runtime.engine import Engine
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Database

_MIN_STEP = 2**24  # beyond any counter that counted up from zero
_RANDOM_STEP_BYTES = 3  # separates two restores of one backup


def resume_from_backup(database: Database, env: Environment, key: SiteKey, incarnation: bytes, created_ms: int) -> None:
    """Avoid the HLCs that the device may have used after the backup, and ask every peer for those events.

    `created_ms` is the time of the backup, or 0 if it is unknown.
    """
    now_ms = env.wall_ms()
    with database.transaction() as tx:
        step = _MIN_STEP + int.from_bytes(env.random_bytes(_RANDOM_STEP_BYTES))
        meta.write_stride(tx, Stride(step, until_ms=max(meta.read_clock(tx).physical, now_ms) + SKEW_MS))
        tx.execute("DELETE FROM meshnode_invites")  # they may have been used or withdrawn since
    # SQL writes that the backup caught unsigned get its date. With today's they would beat every edit made since.
    engine = Engine.open(database, replace(env, wall_ms=lambda: min(created_ms or now_ms, now_ms)), key)
    while engine.sign_captured():
        pass
    resume(engine.context, incarnation)
