"""Whole files through the commands, on nodes that are stopped or run in their own process."""

import asyncio
import os
import random
import signal

import pytest
from support.command import meshnode
from support.nodes import Process, free_port, pair_of_homes
from support.terminal import at_terminal
from support.whole_files import BALLAST, SCHEMA, eventually, execute, notes, query

pytestmark = pytest.mark.slow


class Stopped:
    def __init__(self, home):
        self.home, self.path = home, home.with_suffix(".db")

    async def run(self, *words, code=0):
        result = await meshnode(*map(str, words), home=self.home)
        assert result.code == code, result
        return result

    async def send(self, other):
        await self.run("export-events", self.home.with_suffix(".bundle"), "--all", "--force")
        await other.run("import-events", self.home.with_suffix(".bundle"))

    def add(self, body):
        execute(self.path, f"INSERT INTO note VALUES ('{body}')")


@pytest.fixture
def ports():
    return free_port(), free_port()


@pytest.fixture
async def homes(tmp_path, ports):
    return [Stopped(home) for home in await pair_of_homes(tmp_path, ports)]


async def test_stopped_nodes(homes):
    a, b = homes
    execute(a.path, SCHEMA)
    assert "Would sync" in (await a.run("adopt", a.path, "--whole", "--dry-run")).out
    assert "as a whole file" in (await a.run("adopt", a.path, "--whole")).out
    await a.send(b)
    assert "adopt FILE --whole --existing replace" in (await b.run("status")).out
    await b.run("adopt", b.path, "--whole", "--existing", "replace")
    assert "Start the node before you open it here" in (await b.run("status")).out

    a.add("a"), b.add("b")
    await b.send(a), await a.send(b)
    (conflict,) = (await b.run("conflicts", "--output", "json")).json
    assert "Keep the version from a" in (await b.run("conflicts", "show", conflict["id"])).out
    assert "choose a side" in (await meshnode("doctor", "adopted", home=b.home)).out
    chosen = await b.run("conflicts", "resolve", "--every", "--prefer", "a")
    assert f"is kept in {b.home / 'before-adopt'}" in chosen.out
    assert notes(b.path) == ["a"]

    b.add("unread")
    *_, first = listed = (await b.run("history", "--output", "json")).json
    assert len(listed) == 5
    history, reverted = (await b.run("history")).out, (await b.run("revert", first["id"], "--yes")).out
    assert "Reverted 1 file" in reverted
    assert "decision on b.db" in history
    assert "edit of b.db (lost a conflict)" in history
    assert "note: added: unread" in history
    assert "meshnode-versions" not in history + reverted
    await b.send(a)
    assert notes(a.path) == notes(b.path) == []
    await b.run("check")
    await b.run("release")
    assert (await b.run("status", "--output", "json")).json["files"] == []


async def test_the_first_device_refuses_a_missing_file(homes):
    a, _ = homes
    assert "there is no database" in (await a.run("adopt", a.path, "--whole", code=1)).err
    assert (await a.run("status", "--output", "json")).json["files"] == []


async def test_a_terminal_asks_before_a_missing_file_is_created(homes):
    a, b = homes
    execute(a.path, SCHEMA)
    await a.run("adopt", a.path, "--whole")
    await a.send(b)
    assert "New file" in (await b.run("adopt", b.path, "--whole", "--dry-run")).out
    for answer, is_created in ((b"n\n", False), (b"y\n", True)):
        words, typed = ("adopt", str(b.path), "--whole"), [("version? [y/N]", answer)]
        code, shown = await asyncio.to_thread(at_terminal, *words, home=b.home, typed=typed)
        assert (code == 0, b.path.exists()) == (is_created, is_created), shown


async def test_history_of_one_file_and_of_one_version(homes):
    a, _ = homes
    execute(a.path, f"{SCHEMA}; {BALLAST.format(2100)}")
    await a.run("adopt", a.path, "--whole")
    a.add("Holiday\x1b plans")
    listing = await a.run("history", a.path)
    assert "At least 1 row added." in listing.out
    assert "meshnode history ID" in listing.err
    newest, first = (each["id"] for each in (await a.run("history", a.path, "--output", "json")).json)
    explained = (await a.run("history", newest)).out
    assert "note: added: Holiday" in explained
    assert "\x1b" not in explained
    preview = (await a.run("revert", first, "--dry-run")).out
    assert "At least 1 row removed." in preview
    assert newest in preview.partition("later edits")[2]


@pytest.mark.needs("posix")
async def test_a_node_killed_during_replacement_leaves_the_old_file_or_the_new_one(homes, ports):
    a, b = homes
    execute(a.path, f"PRAGMA journal_mode = WAL; {SCHEMA}; {BALLAST.format(1000)}")
    await a.run("adopt", a.path, "--whole")
    await b.run("adopt", b.path, "--whole")
    await a.send(b)
    chance, expected = random.Random(0), []
    async with Process.on_loopback(a.home, *ports) as writer:
        for turn in range(int(os.environ.get("MESHNODE_CASES", "1")) * 4):
            a.add(turn)
            async with Process.on_loopback(b.home, *ports[::-1]) as victim:
                waiting = asyncio.create_task(writer.client.wait(timeout_s=30))
                modified = b.path.stat().st_mtime_ns
                while not any(b.path.parent.glob(".meshnode-draft.*")) and b.path.stat().st_mtime_ns == modified:  # noqa: ASYNC110
                    await asyncio.sleep(0.001)
                await asyncio.sleep(chance.random() * 0.06)
                os.kill(victim.pid, signal.SIGKILL)
            assert query(b.path, "PRAGMA integrity_check") == [("ok",)]
            assert notes(b.path) in (expected, [*expected, str(turn)])
            expected.append(str(turn))
            if has_carried_on := notes(b.path) == expected:  # the node may not have recorded the new file
                b.add("b"), expected.append("b")
            async with Process.on_loopback(b.home, *ports[::-1]) as restarted:
                # If it has not, it cannot tell which version the application has changed, so that is a conflict.
                if has_carried_on and not (await restarted.client.wait(timeout_s=30)).complete:
                    assert (notes(a.path), notes(b.path)) == (expected[:-1], expected)
                    (conflict,) = await restarted.client.conflicts()
                    await restarted.client.resolve_conflict(conflict.id, prefer="b")
                assert (await restarted.client.wait(timeout_s=30)).complete
                await waiting
                await eventually(lambda: notes(a.path) == notes(b.path) == expected)
                await restarted.stop()
            assert not any(b.path.parent.glob(".meshnode-draft.*"))
