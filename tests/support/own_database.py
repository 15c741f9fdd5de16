"""Helpers for the tests of `node.database`."""

import time
from contextlib import closing, contextmanager

from meshnode.api.views.events import EventQuery
from support.nodes import PATIENCE_S

ENTRIES = "CREATE TABLE IF NOT EXISTS entries (id INTEGER PRIMARY KEY, memo TEXT CHECK (memo <> ''))"
LEGS = (
    "CREATE TABLE IF NOT EXISTS legs"
    " (id INTEGER PRIMARY KEY, entry INTEGER REFERENCES entries ON DELETE CASCADE, cents INTEGER)"
)


def sql(db, *statements):
    """Run statements on a new connection, commit, and return the rows of the last."""
    with closing(db.connect()) as connection, connection:
        return [connection.execute(each).fetchall() for each in statements][-1]


def insert(memo):
    return f"INSERT INTO entries (memo) VALUES ('{memo}')"


def memos(db):
    return [memo for (memo,) in sql(db, "SELECT memo FROM entries ORDER BY memo")]


def ledger(node, file):
    db = node.database(file)
    sql(db, ENTRIES, LEGS)
    return db


def synced_databases(mesh, folder):
    """Give each node a database with the table `entries`, and return them once they have synced."""
    databases = [node.database(folder / f"{number}.db") for number, node in enumerate(mesh)]
    for db in databases:
        with db.migration():
            sql(db, ENTRIES)
    mesh.wait_synced()
    return databases


def until(condition):
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)


def sync_status(node):
    with node.follow_status() as states:
        return next(states)


def warned(node):
    return [(each.code, each.table) for each in sync_status(node).warnings]


@contextmanager
def held_back(node, db):
    """Keep the node from starting a round on the file, as a long import would."""
    lock = db.connection_class.file.follower.lock

    async def release(_node):
        lock.release()

    node.run(lambda _node: lock.acquire())
    try:
        yield
    finally:
        node.run(release)


def has_logged(node, text):
    """Return whether a text occurs in any of the node's events."""
    return any(text.encode() in bytes.fromhex(each.bytes) for each in node.events(EventQuery(bytes=True)).events)


def signed(db):
    """Wait until the node has signed the file's writes, whether or not it can reach its peers."""
    db._node.run(lambda _node: db.connection_class.file.follower.sign_writes())
