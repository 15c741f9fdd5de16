"""Create the mesh into which a device moves to shut out a member that it cannot retire (protocol §10.6)."""

import secrets

from meshnode.engine.core.context import Context
from meshnode.engine.members.authority import own_key
from meshnode.model.hlc import Hlc
from meshnode.model.record import AUTHORITY, Role, Vouch, seal_record
from meshnode.model.site import SiteKey
from meshnode.recovery.joining.related_meshes import related_id
from meshnode.runtime.bootstrap import MESH_ID_BYTES, JoinedMesh


def create(context: Context, recovery: SiteKey, name: str) -> JoinedMesh:
    """Return a mesh that is related to the present one, and has this device as its only member and authority."""
    key, now_ms = own_key(context), context.env.wall_ms()
    mesh_id = related_id(context.mesh_id, secrets.token_bytes(MESH_ID_BYTES))
    vouch = seal_record(recovery, mesh_id, Vouch(key.site, key.public_key, name, Hlc(now_ms, 0)))
    role = seal_record(recovery, mesh_id, Role(key.site, AUTHORITY, Hlc(now_ms, 1)))
    return JoinedMesh(mesh_id, recovery.public_key, key.site, (vouch, role), ())
