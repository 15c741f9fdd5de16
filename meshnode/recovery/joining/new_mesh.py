"""Create the mesh into which a device moves to shut out a member that it cannot retire (protocol §10.6)."""

import secrets
from collections.abc import Iterable

from meshnode.engine.core.context import Context
from meshnode.engine.members.authority import own_key
from meshnode.model.formatting import quoted
from meshnode.model.hlc import Hlc
from meshnode.model.notice_kinds import LEFT_BEHIND
from meshnode.model.record import AUTHORITY, Role, Vouch, seal_record
from meshnode.model.site import SiteKey
from meshnode.recovery.joining.related_meshes import related_id
from meshnode.runtime.bootstrap import MESH_ID_BYTES, JoinedMesh
from meshnode.runtime.site_lookup import NamedSite
from meshnode.store.sqlite.database import Tx


def create(context: Context, recovery: SiteKey, name: str) -> JoinedMesh:
    """Return a mesh that is related to the present one, and has this device as its only member and authority."""
    key, now_ms = own_key(context), context.env.wall_ms()
    mesh_id = related_id(context.mesh_id, secrets.token_bytes(MESH_ID_BYTES))
    vouch = seal_record(recovery, mesh_id, Vouch(key.site, key.public_key, name, Hlc(now_ms, 0)))
    role = seal_record(recovery, mesh_id, Role(key.site, AUTHORITY, Hlc(now_ms, 1)))
    return JoinedMesh(mesh_id, recovery.public_key, key.site, (vouch, role), ())


def record_left_behind(context: Context, tx: Tx, devices: Iterable[NamedSite]) -> None:
    """Record a notice for each device that should follow. Admitting the device ends it."""
    for each in devices:
        text = f"{quoted(each.name)} is still in the old mesh, and syncs with the lost device until you pair it again"
        context.record_notice(tx, LEFT_BEHIND, each.site, text)
