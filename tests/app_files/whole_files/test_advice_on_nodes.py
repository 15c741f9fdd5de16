"""What a person is told before opening a whole file: about relays, names, upgrades and programs that hold it."""

import sqlite3
import subprocess
import sys
from contextlib import closing, contextmanager

import msgspec
import pytest
from support.nodes import loopback
from support.table_mesh import Devices
from support.whole_files import SCHEMA, WholeFile, eventually, sharing, sharing_unit, sync

from meshnode import Node
from meshnode.app_files.whole_files import inspection, state
from meshnode.store.sqlite import meta, old_records
from meshnode.store.tables import whole_files

pytestmark = pytest.mark.slow

INVITATION = "You may open it here."
NOTES = f"{SCHEMA}; INSERT INTO note VALUES (1), (2), (3), (4), (5)"
HOLDER = """import pathlib, sys
pathlib.Path("/proc/self/comm").write_bytes(b"svc`\\x1b[2J<b>\\xff")
with open(sys.argv[1]):
    print(flush=True)
    sys.stdin.read()"""


async def test_a_relay_is_evidence_only_while_it_is_connected_and_it_passes_on_a_new_name(tmp_path):
    devices = Devices(tmp_path)
    try:
        relay = await devices.start("relay")
        nodes = [await devices.start(name, dials=["relay"]) for name in ("desk", "lap")]
        _, lap = await sharing(nodes, tmp_path)
        assert (await lap.is_advised(INVITATION)).devices
        assert [each.via for each in (await lap.file()).devices if each.name == "desk"] == ["relay"]

        await lap.node.set_online(False)
        assert "unless it was changed on desk (not connected" in (await lap.file()).advice
        await lap.node.set_online(True)
        await lap.is_advised(INVITATION)

        await devices.stop("desk")
        await lap.is_advised("You may open it here, unless it was changed on desk (not connected, last heard from")

        config = loopback((await relay.status()).port, name="study")
        async with Node(tmp_path / "desk", config=config):
            await lap.is_advised(INVITATION)

            async def has_new_name():
                return "study" in [each.name for each in await lap.node.members()]

            await eventually(has_new_name)
        await lap.is_advised("You may open it here, unless it was changed on study (")
        assert [each.name for each in (await lap.node.activity()).transactions] == ["study"]
        assert (await relay.retire("study")).name == "study"
    finally:
        await devices.stop()


async def test_the_warning_about_the_only_authority_has_its_new_name(tmp_path):
    for name in "desk", "study":
        async with Node(tmp_path / "home", config=loopback(name=name)) as node:
            (warning,) = [each for each in (await node.status()).warnings if "is the only device" in each]
            assert warning.startswith(repr(name))


async def test_a_paused_device_gives_a_caveat(pair):
    a, b = pair
    b.path.unlink()
    await a.is_advised("You may open it here, unless it was changed on b (its state there is 'paused', reported ")


@pytest.mark.parametrize("upgrade", ["PRAGMA user_version = 2", "ALTER TABLE note RENAME TO entry"])
async def test_an_upgrade_is_announced_until_the_file_is_saved_here(mesh, tmp_path, upgrade):
    a, b = await sharing(mesh, tmp_path, NOTES)
    for script, is_new in (("ANALYZE; VACUUM", False), (upgrade, True), ("DELETE FROM setting", True)):
        a.do(script)
        await sync(a, b)
        assert [(await each.file()).has_new_format for each in (a, b)] == [False, is_new]
    await b.is_advised("Its format has changed")
    assert [await each.node.notices(kind="rows-removed") for each in (a, b)] == [[], []]
    b.do("INSERT INTO setting VALUES (1)")
    await sync(b, a)
    assert [(await each.file()).has_new_format for each in (a, b)] == [False, False]


async def test_an_upgrade_of_a_related_file_is_recognized_with_the_state_of_an_earlier_release(mesh, tmp_path):
    a, b = await sharing_unit(mesh, tmp_path)

    def forget_formats(_context, tx):
        (file,) = whole_files.read_all(tx)
        stored = msgspec.to_builtins(state.load(tx, file), builtin_types=(bytes,))
        del stored["formats"], stored["own_formats"]
        meta.write(tx, file.state_key, msgspec.msgpack.encode(stored))
        old_records.convert(tx)

    async with b.between_rounds():
        await b.node.storage.transact(forget_formats)
    WholeFile(a.node, a.paths[1]).do("ALTER TABLE note ADD color")
    await sync(a, b)
    assert (await b.file()).has_new_format


async def test_an_emptied_queue_is_no_loss_but_a_dropped_table_is(mesh, tmp_path):
    queue = (
        "CREATE TABLE dirtied(id INTEGER PRIMARY KEY, book INTEGER); INSERT INTO dirtied(book) SELECT body FROM note"
    )
    a, b = await sharing(mesh, tmp_path, f"{NOTES}; {queue}")
    a.do("DELETE FROM dirtied")
    await sync(a, b)
    assert [await each.node.notices(kind="rows-removed") for each in (a, b)] == [[], []]
    a.do("DROP TABLE note; CREATE TABLE entry(body); INSERT INTO entry VALUES (1)")
    await sync(a, b)
    assert "5 of 5 rows of a dropped table" in (await b.node.notices(kind="rows-removed"))[0].sample


@pytest.mark.parametrize(
    ("columns", "expected"),
    [
        ("id INTEGER PRIMARY KEY, book INTEGER NOT NULL UNIQUE", True),
        ("book INT", True),
        ("book INT, tag INT, PRIMARY KEY (book, tag)", False),
        ("id INTEGER PRIMARY KEY, book INT, tag INT", False),
        ("id INTEGER PRIMARY KEY, body", False),
        ("name TEXT PRIMARY KEY, score INT", False),
    ],
)
def test_what_may_be_a_work_queue(columns, expected):
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript(f"CREATE TABLE job_queue({columns}); CREATE TABLE rating({columns})")
        assert [inspection.is_work_queue(db, table) for table in ("job_queue", "rating")] == [expected, False]


@contextmanager
def holding(path):
    command = [sys.executable, "-IS", "-c", HOLDER, path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as service:
        service.stdout.readline()
        yield service


@pytest.mark.needs("linux", "/proc")
async def test_the_program_that_holds_the_file_is_named_as_text(pair):
    a, b = pair
    with holding(b.path) as service:
        await a.write("newer")
        file, name = await b.reaches("in use"), f"svc___2J_b__ (process {service.pid})"
        assert (file.held_by, file.cause.detail) == (name, f"{name} has it open")
        assert name in (await b.node.wait(timeout_s=0)).reason
    await sync(a, b)
    assert (await b.file()).held_by == ""
