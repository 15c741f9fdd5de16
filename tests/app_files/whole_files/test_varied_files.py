"""Files of every layout take turns, and stay like one that was never synced."""

import json
import os
import random
import subprocess
import sys
from pathlib import Path
from subprocess import PIPE

import pytest
from support import whole_files
from support.whole_files import WholeFile, sync

from meshnode.app_files.whole_files import pages, unused_space

pytestmark = pytest.mark.needs("apsw")

SEED = int(os.environ.get("MESHNODE_SEED", "0"))
CREATE = """CREATE TABLE note(body); CREATE INDEX by_body ON note(body); CREATE TABLE setting(value);
INSERT INTO note VALUES ('first'); INSERT INTO setting VALUES (0)"""
PLAIN = {
    "checksums": False,
    "reserved": 0,
    "chunk_size": 0,
    "page_size": 4096,
    "auto_vacuum": "none",
    "encoding": "UTF-8",
    "journal_mode": "wal",
}
CHECKSUMS = PLAIN | {"checksums": True, "reserved": 8}


@pytest.fixture(scope="module")
def application():
    """Return a function that runs a script on a file, and returns what the application then sees."""
    command = [sys.executable, Path(whole_files.__file__).with_name("varied_application.py")]
    with subprocess.Popen(command, stdin=PIPE, stdout=PIPE, text=True) as process:

        def run(path, setup, script="", *, stays_open=False):
            print(json.dumps([str(path), setup, script, stays_open]), file=process.stdin, flush=True)
            seen = json.loads(process.stdout.readline())
            assert seen.get("integrity_check") == "ok", seen
            return seen

        yield run


def random_setup(rng):
    reserved = rng.choice([0, 0, 0, 8, 8, 12])
    return {
        "checksums": reserved == 8 and rng.random() < 0.8,
        "reserved": reserved,
        "chunk_size": rng.choice([0, 1 << 16, 1 << 20]),
        "page_size": rng.choice([512, 1024, 4096, 65536]),
        "auto_vacuum": rng.choice(["none", "full", "incremental"]),
        "encoding": rng.choice(["UTF-8", "UTF-16le", "UTF-16be"]),
        "journal_mode": rng.choice(["wal"] * 4 + ["delete", "truncate", "persist", "memory"]),
    }


def random_script(rng, turn):
    small = [f"UPDATE setting SET value = {turn}", f"INSERT INTO note VALUES ('é {turn}')"]  # page 1 stays as it is
    others = [
        f"INSERT INTO note VALUES (printf('%.*c', {rng.randrange(100_000)}, 'x'))",
        "DELETE FROM note WHERE length(body) > 100; PRAGMA incremental_vacuum",
        f"CREATE TABLE added{turn}(x)",
        f"PRAGMA user_version = {turn}",
        "VACUUM",
    ]
    return rng.choice(small * 3 + others)


def without_counters(path, seen):
    return pages.without_volatile(path.read_bytes()[: seen["page_count"] * seen["page_size"]])


def as_a_version(path, seen):
    """Return a file's pages without their counters and unused space."""
    copy = path.parent.with_name("cleared.db")
    copy.write_bytes(path.read_bytes()[: seen["page_count"] * seen["page_size"]])
    unused_space.clear(copy, pages.no_progress)
    return pages.without_volatile(copy.read_bytes())


async def sharing(mesh, folder, application, setup):
    devices = [WholeFile(node, folder / f"files{at}" / "app.db") for at, node in enumerate(mesh)]
    application(devices[0].path, setup, CREATE)
    for device in devices:
        await device.adopt()
    await sync(*devices)
    return devices


async def in_turn(device, application, setup, script="", **options):
    async with device.between_rounds():  # or the node's lease would block this thread while it waits for the answer
        return application(device.path, setup, script, **options)


@pytest.mark.parametrize("seed", range(SEED, SEED + 16))
async def test_a_file_stays_like_one_that_was_never_synced(mesh, tmp_path, application, seed):
    rng = random.Random(seed)
    setup, unsynced = random_setup(rng), tmp_path / "unsynced.db"
    print(setup)
    application(unsynced, setup, CREATE)
    writer, reader = await sharing(mesh, tmp_path, application, setup)
    for turn in range(1, 6):
        script, stays_open = random_script(rng, turn), rng.random() < 0.3
        expected = application(unsynced, setup, script)
        assert await in_turn(writer, application, setup, script, stays_open=stays_open) == expected
        if stays_open:  # a version is taken meanwhile
            await writer.round()
        assert await in_turn(writer, application, setup) == expected
        await sync(writer, reader)
        async with writer.between_rounds(), reader.between_rounds():
            assert without_counters(reader.path, expected) == as_a_version(writer.path, expected)
        assert await in_turn(reader, application, setup) == expected
        writer, reader = reader, writer


async def test_a_file_with_checksums_arrives_without_deleted_rows(mesh, tmp_path, application):
    a, b = await sharing(mesh, tmp_path, application, CHECKSUMS)
    script = "INSERT INTO note VALUES ('7lantern'), (printf('%.*c', 9000, 'x') || '7lantern')"
    expected = await in_turn(a, application, CHECKSUMS, f"{script}; DELETE FROM note WHERE rowid > 1")
    await sync(a, b)
    assert [b"7lantern" in each.path.read_bytes() for each in (a, b)] == [True, False]
    assert await in_turn(b, application, CHECKSUMS) == expected
    await in_turn(b, application, CHECKSUMS, script)  # which reuses the free pages


async def test_a_wal_with_checksums_is_left_to_the_application(mesh, tmp_path, application):
    a, b = await sharing(mesh, tmp_path, application, CHECKSUMS)
    expected = await in_turn(a, application, CHECKSUMS, "UPDATE setting SET value = 1", stays_open=True)
    await a.reaches("in use")
    assert len(await a.versions()) == 1

    async with a.between_rounds():  # put back what a crash would have left
        left = {path: path.read_bytes() for path in (a.path, Path(f"{a.path}-wal"))}
        application(a.path, CHECKSUMS)
        for path, content in left.items():
            path.write_bytes(content)
    assert "open and close its application" in (await a.reaches("paused")).problem
    assert {path: path.read_bytes() for path in left} == left

    assert await in_turn(a, application, CHECKSUMS) == expected
    await sync(a, b)
    assert await in_turn(b, application, CHECKSUMS) == expected


@pytest.mark.parametrize("raised", [["CHANGE_COUNTER"], ["SCHEMA_COOKIE"], ["CHANGE_COUNTER", "SCHEMA_COOKIE"]])
async def test_a_checksum_that_0_4_0_has_broken_is_repaired(mesh, tmp_path, application, raised):
    a, b = await sharing(mesh, tmp_path, application, CHECKSUMS)
    expected = await in_turn(b, application, CHECKSUMS)
    async with b.between_rounds():
        b.path.write_bytes(pages.with_added(b.path.read_bytes(), 1, *(getattr(pages, each) for each in raised)))
        with pytest.raises(AssertionError, match="I/O error"):
            application(b.path, CHECKSUMS)
    await sync(a, b)
    for device in a, b:
        assert await in_turn(device, application, CHECKSUMS) == expected
