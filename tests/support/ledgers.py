"""Partitioned nodes whose `node.database` files have one schema."""

from contextlib import closing, contextmanager

from meshnode.testing import BlockingLocalMesh


def run(db, script):
    with closing(db.connect()) as connection:
        connection.executescript(script)


def query(db, sql):
    with closing(db.connect()) as connection:
        return connection.execute(sql).fetchall()


def sync(mesh):
    mesh.heal()
    mesh.wait_synced(timeout_s=15)
    mesh.wait_synced(timeout_s=15)  # a device may answer what it has received
    mesh.partition()


@contextmanager
def ledgers(schema, names=("a", "b")):
    with BlockingLocalMesh(*names) as mesh:
        files = [node.database(node.home.path / "app.db") for node in mesh]
        for db in files:
            with db.migration(version=1):
                run(db, schema)
        sync(mesh)
        yield mesh, files
