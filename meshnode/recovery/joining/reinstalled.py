"""Give a new home the database that its predecessor kept outside, as after a reinstall. This code blocks.

The old key is gone, so the rows move into the new home's mesh as in any join, and keep their times.
"""

from contextlib import closing
from pathlib import Path

from meshnode.engine.members.membership import all_records
from meshnode.home import merge_files
from meshnode.home.database_file import DatabaseFile, create_private, database_of
from meshnode.home.directory import Home
from meshnode.home.output_file import database_files
from meshnode.recovery.joining.switch import JoinProgress, has_rows, switch_mesh
from meshnode.runtime.bootstrap import JoinedMesh
from meshnode.runtime.engine import Engine
from meshnode.runtime.storage import environment, wall_ms
from meshnode.store.sqlite import meta
from meshnode.util import own_connections


def take_over(home: Home, path: Path) -> bool:
    """Make the file at `path` the home's database. Return False, and change nothing, if the home has been used."""
    key, empty, file = home.site_key(), database_of(home), DatabaseFile(path)
    with closing(empty.reader()) as reader, reader.snapshot() as tx:
        if home.config.database or has_rows(tx):
            return False
        mesh_id, founder, incarnation = (meta.read(tx, name) for name in (meta.MESH_ID, meta.FOUNDER, meta.INCARNATION))
        mesh = JoinedMesh(mesh_id, founder, key.site, tuple(all_records(tx)), ())
    create_private(copy := merge_files.backup_path(home, wall_ms()).with_suffix(".db"))
    with closing(own_connections.connect(path, file.sqlite)) as connection:
        connection.execute("VACUUM INTO ?", (str(copy),))
    with closing(file.writer()) as database:
        engine = Engine.open(database, environment(file), None)
        while engine.follow_schema():  # row states must be final before they are signed
            pass
        with engine.context.transaction() as tx:
            switch_mesh(engine.context, tx, key, mesh, (), JoinProgress())
            meta.write(tx, meta.INCARNATION, incarnation)
    home.change_setting("database", str(path))
    for unused in database_files(empty.path):
        unused.unlink(missing_ok=True)
    return True
