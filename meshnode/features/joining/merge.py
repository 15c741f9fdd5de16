"""Back a home up and switch it to another mesh. This code blocks, and needs the database's writer to be closed."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import closing

from msgspec.structs import replace

from meshnode.features.backup.backup import backup
from meshnode.features.joining import home_files, left_behind
from meshnode.features.joining.switch import JoinProgress, has_rows, switch_mesh
from meshnode.home.database_file import database_of
from meshnode.home.directory import Home
from meshnode.model.site import SiteKey
from meshnode.runtime.bootstrap import JoinedMesh
from meshnode.runtime.engine import Engine
from meshnode.runtime.storage import environment, wall_ms


def merge_home(
    home: Home,
    key: SiteKey,
    mesh: JoinedMesh,
    rematched: Collection[int],
    progress: JoinProgress,
    *,
    leave_content: bool,
) -> str:
    """Move the home to `mesh`. Return the path of the backup, or "" if the home had no rows and no other members.

    `rematched` are the numbers of the adopted tables whose rows are read from their file again. `leave_content` allows
    the move although large values or attachments have not arrived.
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
            backup_file = backup(home_files.backup_path(home, wall_ms()), home, progress=progress.backing_up).file
        home_files.begin_merge(home, context.mesh_id)
        try:
            context.transact(lambda tx: switch_mesh(context, tx, mesh, rematched, progress))
        finally:
            # Sets the old mesh's recovery key aside, but only if the switch has committed.
            home_files.finish_merge(home, key)
    return backup_file
