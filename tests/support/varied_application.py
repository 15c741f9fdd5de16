"""An application that sets SQLite up in one of many ways. It answers each line of JSON on its input with another.

It has its own process, because its SQLite and the node's would drop each other's file locks.
"""

import json
import sys
from contextlib import closing
from ctypes import addressof, c_int

import apsw
import apsw.sqlite_extra

LAYOUT = ("page_count", "freelist_count", "page_size", "encoding", "auto_vacuum", "checksum_verification")
PRAGMAS = ("integrity_check", "user_version", *LAYOUT)


def connect(path, setup):
    db = apsw.Connection(path, vfs="cksmvfs" if setup["checksums"] else PLAIN_VFS)
    db.set_busy_timeout(20_000)
    chunk_size = c_int(setup["chunk_size"])
    db.file_control("main", apsw.SQLITE_FCNTL_CHUNK_SIZE, addressof(chunk_size))
    if not db.pragma("page_count"):
        db.pragma("page_size", setup["page_size"])
        db.reserve_bytes(reserve=setup["reserved"])
        for name in ("encoding", "auto_vacuum"):
            db.pragma(name, setup[name])
    db.pragma("journal_mode", setup["journal_mode"])
    return db


def describe(db):
    """Return everything that the application can see."""
    tables = db.execute("SELECT name, sql FROM sqlite_schema WHERE type = 'table' ORDER BY name").fetchall()
    return {
        **{name: db.pragma(name) for name in PRAGMAS},
        "reserved": db.reserve_bytes(),
        "tables": {sql: db.execute(f"SELECT rowid, * FROM {name}").fetchall() for name, sql in tables},
    }


def serve():
    connections = {}
    for line in sys.stdin:
        path, setup, script, stays_open = json.loads(line)
        try:
            db = connections[path] = connections.get(path) or connect(path, setup)
            db.execute(script).fetchall()
            seen = describe(db)
        except apsw.Error as error:
            seen = {"error": str(error)}
        if path in connections and not stays_open:
            connections.pop(path).close()
        print(json.dumps(seen), flush=True)


if __name__ == "__main__":
    PLAIN_VFS = apsw.vfs_names()[0]
    with closing(apsw.Connection("")) as loader:
        apsw.sqlite_extra.load(loader, "cksumvfs")
    serve()
