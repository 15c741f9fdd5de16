"""A node that is short of memory neither hangs nor crashes its program, and syncs again once there is enough."""

import os
import subprocess
import sys

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="uses RLIMIT_AS and /proc")]

PROGRAM = """
import os, resource, sqlite3, sys, time
from contextlib import closing, suppress
from meshnode import MeshError
from meshnode.testing import BlockingLocalMesh

way, spare_bytes, value_bytes = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])


def sql(db, statement, *values):
    with closing(db.connect()) as connection, connection:
        connection.execute(statement, values)


with BlockingLocalMesh("desk", "lap") as mesh:
    desk, lap = mesh
    here, there = (node.database(node.home.path / "own.db") for node in mesh)
    for db in (here, there):
        with db.migration():
            sql(db, "CREATE TABLE doc (id INTEGER PRIMARY KEY, body BLOB)")
    desk.add_table("typed", {"id": "INTEGER"}, {"body": "BLOB"})
    mesh.wait_synced()
    value = os.urandom(value_bytes)

    def save(number, body):
        if way == "file":
            with suppress(MemoryError):  # the program's own SQL
                sql(here, "INSERT INTO doc VALUES (?, ?)", number, body)
        else:
            desk.put("typed", {"id": number}, {"body": body})

    used_bytes = int(open("/proc/self/statm").read().split()[0]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_AS, (used_bytes + spare_bytes, resource.RLIM_INFINITY))
    for call in (lambda: save(1, value), lambda: save(2, value), desk.status, lambda: lap.wait(timeout_s=1)):
        with suppress(MeshError):
            call()
    resource.setrlimit(resource.RLIMIT_AS, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
    save(3, b"later")
    mesh.wait_synced(timeout_s=30)
    assert here.query("SELECT * FROM doc") == there.query("SELECT * FROM doc")
    assert desk.query("SELECT * FROM typed") == lap.query("SELECT * FROM typed")
"""
MB = 1_000_000


@pytest.mark.parametrize(
    ("way", "spare_bytes", "value_bytes"), [("file", 60 * MB, 40 * MB), ("typed", 300_000, 200_000)]
)
def test_program_survives_and_sync_resumes(way, spare_bytes, value_bytes):
    done = subprocess.run(
        [sys.executable, "-X", "faulthandler", "-c", PROGRAM, way, str(spare_bytes), str(value_bytes)],
        env=os.environ | {"MALLOC_ARENA_MAX": "1"},  # other arenas have reserved their memory before the limit is set
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("call", ["cbor.encode(value)", "cbor.decode_untrusted(data)", "msgpack_encoder()(value)"])
def test_codecs_raise_instead_of_crashing(call):
    program = f"""
import resource
from meshnode.codec import cbor
from meshnode.codec.encoders import msgpack_encoder
value = [bytes(5_000_000)] * 4
data = cbor.array(list(map(cbor.byte_string, value)))
used_bytes = int(open("/proc/self/statm").read().split()[0]) * resource.getpagesize()
resource.setrlimit(resource.RLIMIT_AS, (used_bytes + 2_000_000, resource.RLIM_INFINITY))
{call}
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr.splitlines()[-1]) == (1, "MemoryError")
