"""People hear of conflicts and of files that wait for them: as a notice, in the log, in streams and on the desktop."""

import asyncio
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager
from functools import partial

import pytest
from support.nodes import PATIENCE_S, loopback
from support.whole_files import SCHEMA, eventually, execute

from meshnode import Node
from meshnode.admin.status import alerts

# It starts no services, so the real desktop is out of reach.
BUS = """<busconfig><listen>unix:tmpdir=/tmp</listen><policy context="default">
<allow send_destination="*" eavesdrop="true"/><allow eavesdrop="true"/></policy></busconfig>"""


@pytest.fixture(autouse=True)
def short_rests(monkeypatch):
    monkeypatch.setattr(alerts, "_REST_S", (0.05, 0.05))


async def told(node, kind):
    (notice,) = await eventually(partial(node.notices, kind=kind))
    return notice.sample, notice.count


async def ends(node, kind):
    async def is_over():
        return not await node.notices(kind=kind, everything=True)

    await eventually(is_over)


async def test_a_newer_version_and_the_conflict_that_follows_are_each_told_once(pair, caplog):
    a, b = pair
    changes = b.node.conflict_changes()
    first = asyncio.ensure_future(anext(changes))
    with closing(sqlite3.connect(b.path)):
        await a.write("from a")
        assert await told(b.node, "newer-version") == ("Close app.db to get its newer version.", 1)
        b.add("from b")
    card = await b.conflict()
    for each in pair:
        assert await told(each.node, "conflict") == (f"{card.title}, so it has a conflict to decide.", 1)
    await ends(b.node, "newer-version")
    await eventually(lambda: caplog.text.count("kind=conflict") == 2)
    (problem,) = (await anext(b.node.follow_status())).problems
    assert (problem.code, problem.text, problem.remedy.command) == ("conflict", "1 conflict to decide", "conflicts")
    async with asyncio.timeout(PATIENCE_S):
        assert ((await first).id, (await first).status) == (card.conflicts[0], "open")
        await b.node.settle_conflicts(card.conflicts, prefer="a")
        assert (await anext(changes)).status == "resolved"
    await ends(a.node, "conflict")


async def test_a_restart_does_not_repeat_a_notice(tmp_path):
    one, other = (execute(tmp_path / name, SCHEMA) for name in ("one.db", "other.db"))
    async with Node(tmp_path / "home", config=loopback()) as node:
        for path in (one, other):
            await node.adopt_file(path, whole=True, schema=path.stem)
        one.unlink()
        assert await told(node, "paused") == ("one.db is paused: it is missing.", 1)
    async with Node(tmp_path / "home", config=loopback()) as node, asyncio.timeout(PATIENCE_S):
        other.unlink()
        both = await anext(each async for each in node.follow_notices(kind="paused") if "other.db" in each.sample)
        assert both.count == 2


@contextmanager
def running(log, *command):
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            yield log.read_text
        finally:
            process.terminate()


@pytest.mark.needs("dbus-daemon", "dbus-monitor", "gdbus")
async def test_up_notifies_the_desktop_once_unless_that_is_off_and_names_stay_text(tmp_path, monkeypatch):
    (tmp_path / "bus.xml").write_text(BUS)
    with ExitStack() as stack:
        daemon = ("dbus-daemon", "--print-address", f"--config-file={tmp_path}/bus.xml")
        bus = stack.enter_context(running(tmp_path / "bus.log", *daemon))
        await eventually(lambda: "guid=" in bus())
        monkeypatch.setenv("DBUS_SESSION_BUS_ADDRESS", next(line for line in bus().splitlines() if "guid=" in line))
        seen = stack.enter_context(running(tmp_path / "monitor.log", "dbus-monitor", "--session"))
        await eventually(lambda: "NameLost" in seen())
        for is_on, name in ((False, "quiet.db"), (True, """-<b>"it's"\\n&$(id).db""")):
            home, path = tmp_path / f"home-{is_on}", execute(tmp_path / name, SCHEMA)
            async with Node(home, config=loopback()) as node:
                await node.adopt_file(path, whole=True)
                await node.set_config({"desktop_notifications": is_on})
            path.unlink()
            up = (sys.executable, "-m", "meshnode", "--home", home, "up", "--listen", "127.0.0.1", "--no-mdns")
            log = stack.enter_context(running(home.with_suffix(".log"), *up))
            await eventually(lambda log=log: "kind=paused" in log())
        await eventually(lambda: "int32 -1" in seen())
    assert seen().count("member=Notify") == 1
    assert '''string "-&lt;b&gt;"it's"\\n&amp;$(id).db is paused: it is missing."''' in seen()
