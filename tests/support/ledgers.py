"""Partitioned nodes whose `node.database` files have one schema."""

from contextlib import closing, contextmanager

from meshnode.testing import BlockingLocalMesh

LEDGER = """
CREATE TABLE accounts (id INTEGER PRIMARY KEY, name TEXT, balance INTEGER);
CREATE TABLE trips (id INTEGER PRIMARY KEY, name TEXT);
CREATE TABLE entries (
    id INTEGER PRIMARY KEY, memo TEXT, cents INTEGER, edited TEXT, trip REFERENCES trips ON DELETE CASCADE
);
CREATE TRIGGER entered AFTER INSERT ON entries BEGIN UPDATE accounts SET balance = balance + new.cents; END;
CREATE TRIGGER removed AFTER DELETE ON entries BEGIN UPDATE accounts SET balance = balance - old.cents; END;
CREATE TRIGGER corrected AFTER UPDATE OF cents ON entries
    BEGIN UPDATE accounts SET balance = balance - old.cents + new.cents; END;
CREATE TRIGGER stamped AFTER UPDATE OF memo ON entries
    BEGIN UPDATE entries SET edited = datetime('now') WHERE id = new.id; END;
"""
FIRST_ROWS = """
INSERT INTO accounts VALUES (1, 'Cash', 0);
INSERT INTO trips VALUES (1, 'Rome');
INSERT INTO entries (id, memo, cents) VALUES (1, 'Bus', 500);
"""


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
def ledgers(schema, names=("a", "b"), **options):
    with BlockingLocalMesh(*names) as mesh:
        files = [node.database(node.home.path / "app.db", **options) for node in mesh]
        for db in files:
            with db.migration(version=1):
                run(db, schema)
        sync(mesh)
        yield mesh, files
