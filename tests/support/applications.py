"""Two devices that each run a node on loopback and an unmodified application. `.ci/applications` installs those."""

import asyncio
import json
import os
import subprocess
import sys
import wave
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from meshnode import Node, join
from support.nodes import PATIENCE_S, free_port, linked, loopback

APPS_PYTHON = os.environ.get("APPS_PYTHON", sys.executable)  # has the applications that come from PyPI
DRIVERS = Path(__file__).parents[1] / "applications" / "drivers"
# Runs a program without a network, and ends all that it started together with it.
ISOLATED = ("unshare", "--net", "--ipc", "--pid", "--kill-child")
# Runs a program from the Debian release that `.ci/applications` has installed, or else from this machine.
IN_DEBIAN = (Path(__file__).parents[2] / ".ci" / "in-debian", root) if (root := os.environ.get("APPS_CHROOT")) else ()

new_and_used = pytest.mark.parametrize("used", [False, True], ids=["new", "used"])


class Device:
    """A node, and the home folder of the application's user. Each application has a subclass."""

    database = ""  # relative to `folder`
    companions = ()  # the files that sync whole with it, likewise
    roots = ()  # the name of each of the profile's roots, and its place in `folder`
    driver = ""  # a script in DRIVERS, for `do`
    interpreter = (APPS_PYTHON,)

    def __init__(self, node, folder):
        self.node, self.folder, self.file = node, folder, folder / self.database
        self.environment = {"HOME": str(folder), "PATH": os.environ["PATH"], "LANG": "C.UTF-8"}
        self.root_folders = {name: str(folder / place) for name, place in self.roots}
        folder.mkdir()

    async def run(self, *command, stdin=""):
        """Run a program, which must succeed, and return its output."""
        options = {"cwd": self.folder, "env": self.environment, "capture_output": True, "encoding": "utf-8"}
        done = await asyncio.to_thread(subprocess.run, command, input=stdin, timeout=3 * PATIENCE_S, **options)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    async def do(self, *statements):
        """Open the file with the application's library, run statements in the driver, and return its view."""
        output = await self.run(*self.interpreter, DRIVERS / self.driver, self.file, stdin="\n".join(statements))
        return json.loads(output.splitlines()[-1])

    async def conflicts(self):
        """Return the kind, table and column of each open conflict."""
        return sorted((each.kind, each.table, each.column or "") for each in await self.node.conflicts())


@asynccontextmanager
async def two_devices(folder, device_type):
    """Yield two members of one mesh. Neither has run the application yet."""
    port_a, port_b = free_port(), free_port()
    async with Node(folder / "node-a", config=loopback(port_b, port=port_a, name="a")) as a:
        await join(folder / "node-b", (await a.invite()).invite, name="b")
        async with Node(folder / "node-b", config=loopback(port_a, port=port_b, name="b")) as b:
            yield device_type(a, folder / "a"), device_type(b, folder / "b")


async def adopt(a, b, *, used=False):
    """Adopt both files with only their roots, and the answer that a used file needs. Return the first result."""
    for folder in (*a.root_folders.values(), *b.root_folders.values()):
        os.makedirs(folder, exist_ok=True)
    adopted = await a.node.adopt_file(a.file, roots=a.root_folders)
    await sync(a, b)
    second = await b.node.adopt_file(b.file, roots=b.root_folders, existing="merge" if used else None)
    await sync(a, b)
    assert not (untested := [each for each in adopted.warnings + second.warnings if "not tested" in each]), untested
    return adopted


async def sync(a, b):
    """Wait until both files are current. Fails if one pauses."""
    await linked(a.node, b.node)
    for device in (a, b) * 3:  # a device may answer what it received with a repair, and so may the other
        for _ in range(int(PATIENCE_S)):
            if (waited := await device.node.wait(timeout_s=1)).complete:
                break
            files = [*await a.node.adopted_files(), *await b.node.adopted_files()]
            assert not any(each.question for each in files), [each.problem for each in files]
        assert waited.complete, [waited, *(each.problem for each in files)]


@asynccontextmanager
async def apart(a, b):
    """Disconnect the devices during the block, and sync them afterwards."""
    for device in a, b:
        await device.node.set_online(False)
    yield
    for device in a, b:
        await device.node.set_online(True)
    await sync(a, b)


async def agreed(a, b, *statements):
    """Run statements on each device in turn, and return the view, which must be the same on both."""
    first = await a.do(*statements)
    await sync(a, b)
    assert (second := await b.do(*statements)) == first, f"a shows {first}, and b {second}"
    return first


async def assert_settled(a, b, conflicts=(), only_on_b=()):
    """Assert that each device lists exactly these conflicts, and passes `meshnode check`."""
    await sync(a, b)
    for device, expected in (a, conflicts), (b, (*conflicts, *only_on_b)):
        assert (listed := await device.conflicts()) == list(expected), listed
        assert (report := await device.node.check()).count == 0, report


def write_tone(path):
    """Write a short audio file."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with wave.open(str(path), "wb") as file:
        file.setparams((1, 2, 44100, 0, "NONE", ""))
        file.writeframes((b"\0\x10" * 50 + b"\0\xf0" * 50) * 441)


async def adopt_whole(a, b):
    """Adopt both files whole. The second device's application has created its own, which is replaced."""
    await a.node.adopt_file(a.file, whole=True, companions=[a.folder / each for each in a.companions])
    await b.node.adopt_file(
        b.file, whole=True, companions=[b.folder / each for each in b.companions], existing="replace"
    )
    await sync(a, b)
