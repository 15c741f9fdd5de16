"""The commands and programs in the README, the manual and examples/ run as written."""

import asyncio
import json
import re
import shlex
import socket
import subprocess
import sys
from contextlib import ExitStack

import pytest
from support.command import TIMEOUT_S, ended, environment
from support.lan import Lan, lan_available
from support.manual import ROOT, blocks

pytestmark = pytest.mark.needs("root", "ip", "tc", "sqlite3", "curl")

EXAMPLE_OUTPUT = {
    "two_nodes.py": "[Note(id='n1', title='Milk', done=False)]\n",
    "sensor_log.py": """\
01 June: 96 readings, mean 15.0 °C, highest 20.0 °C
02 June: 96 readings, mean 15.5 °C, highest 20.5 °C
readings at the sensor: 192 at the display: 0
with raw tables enabled on both, at the display: 192
after a third day, at the sensor: 288 at the display: 192
192 rows and 192 events dropped, at the sensor: 96
""",
    "memory_tiers.py": """\
evidence at the desk: (unresolved); The door stands open
source at the robot: peer:DESK:operator
after the robot is back: The camera saw the door open at night; The door stands open
hot: ['The camera saw the door open at night']
warm: ['The door stands open']
cold: ['The door stands open']
conflict: desk=warm robot=cold
chosen: cold, versions kept: 2
conflicts left at the desk: 0
""",
}
TESTED_ELSEWHERE = {
    ROOT / "examples" / f"{name}.py"
    for name in ("adopt_existing", "django_users", "ledger", "ledger_qt", "notes_tk", "todo_web")
}


class Terminal:
    """A shell on one device. Devices share the working directory and have separate homes."""

    def __init__(self, home):
        self.home = home
        self.background = []

    async def start(self, *command):
        if command[0] == "meshnode":
            command = (sys.executable, "-m", *command)
        return await asyncio.create_subprocess_exec(
            *command,
            cwd=self.home.parent,
            env=environment(
                {"MESHNODE_HOME": str(self.home), "XDG_DATA_HOME": f"{self.home}-apps", "PYTHONPATH": str(ROOT)}
            ),
            start_new_session=True,
            **dict.fromkeys(("stdin", "stdout", "stderr"), asyncio.subprocess.PIPE),
        )

    async def spawn(self, *command):
        self.background.append(await self.start(*command))
        return self.background[-1]

    async def run(self, *command, code=0):
        result = await ended(await self.start(*command))
        assert result.code == code, (command, result)
        return result.out

    async def console(self, block, **placeholders):
        """Run a console block, check any output that it shows, and return the last command's output."""
        output = ""
        for part in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
            line, _, shown = part.partition("\n")
            command = [placeholders.get(word, word) for word in shlex.split(line)]
            if command[-1] == "&":
                node = await self.spawn(*command[:-1], "--listen", "127.0.0.1", "--no-mdns")
                await read_until(node.stderr, "is up on")
            else:
                output = await self.run(*command)
                assert shown in ("", output)
        return output

    async def python(self, page):
        """Run a page's programs in order and return their outputs."""
        return [await self.run(sys.executable, "-c", self.localize(code)) for code in blocks(page, "python")]

    def localize(self, code):
        return code.replace("~/.local/share/meshnode/", f"{self.home}/")

    async def stop(self):
        """Stop the background processes and return their exit codes."""
        codes = []
        while self.background:
            process = self.background.pop()
            if process.returncode is None:
                process.terminate()
            print((await process.communicate())[1].decode())  # shown if the test fails
            codes.append(process.returncode)
        return codes


async def read_until(stream, pattern):
    text = b""
    async with asyncio.timeout(TIMEOUT_S):
        while not (found := re.search(pattern.encode(), text)):
            chunk = await stream.read(4096)
            assert chunk, text
            text += chunk
    return found[0].decode()


def split_before(block, command):
    """Split a console block before the command that needs an id from the previous one's output."""
    at = block.index(f"$ meshnode {command}")
    return block[:at], block[at:]


def first_id(output):
    return re.search(r"\b[0-9a-f]{8,}\b", output)[0]


@pytest.fixture(autouse=True)
def private_network():
    """Examples use the default network settings, so run them in a namespace if the user may create one."""
    with ExitStack() as stack:
        if lan_available():
            stack.enter_context(stack.enter_context(Lan(1, wired=False)).inside(0))
        yield


@pytest.fixture
async def desk(tmp_path):
    yield (terminal := Terminal(tmp_path / "desk"))
    await terminal.stop()


@pytest.fixture
async def lap(tmp_path):
    yield (terminal := Terminal(tmp_path / "lap"))
    await terminal.stop()


@pytest.fixture
async def other(tmp_path):
    yield (terminal := Terminal(tmp_path / "other"))
    await terminal.stop()


async def test_quick_start_undo_backup_bundles_and_revoking_the_first_device(desk, lap):
    first, second = blocks("README.md", "console")
    invite = (await desk.console(first)).strip()
    assert invite.startswith("meshnode-invite:")
    await lap.console(second, INVITE=invite)

    mistake, undo = split_before(blocks("docs/undo.md", "console")[0], "revert")
    await desk.console(undo, ID=first_id(await desk.console(mistake)))
    assert str(desk.home) in await desk.console(*blocks("docs/backup.md", "console"))

    export, reply = blocks("docs/away-from-home.md", "console")
    await desk.console(export)
    await lap.console(reply)

    (revoke,) = blocks("docs/devices.md", "console", "retire desk")
    await lap.console(revoke, FILE=str(desk.home / "recovery.key"))
    assert "retired by the recovery key" in await lap.run("meshnode", "members")
    assert await desk.stop() == await lap.stop() == [0]


async def test_getting_started_a_conflict_revoking_a_laptop_and_merging_another(desk, lap, other):
    *first, second, back = blocks("docs/getting-started.md", "console")
    invite = await desk.console("".join(first))
    await lap.console(second, INVITE=invite.strip())
    await desk.console(back)

    await lap.stop()
    await lap.console("$ meshnode put notes id=n1 title=Rye")
    await desk.console("$ meshnode put notes id=n1 title=Tea")
    await lap.console("$ meshnode up &")
    assert "conflict" in await desk.console(*blocks("docs/checking-sync.md", "console"))
    listing, decision = split_before(blocks("docs/conflicts.md", "console")[0], "conflicts show")
    await desk.console(decision, ID=first_id(await desk.console(listing)))
    assert "Rye" in await desk.console(*blocks("docs/concepts.md", "console"))

    (revoke,) = blocks("docs/devices.md", "console", "retire lap")
    assert re.search(r"lap.*retired", await desk.console(revoke))

    invite = await desk.run("meshnode", "invite")
    await other.console(*blocks("docs/reference/merging.md", "console"), INVITE=invite.strip())
    for device in (desk, other):
        assert re.search("(?s)Rye.*Bread", await device.run("meshnode", "rows", "notes"))


async def test_nearby_pairing_shows_the_same_digits_on_both_devices(desk, lap):
    await desk.console("$ meshnode up --name desk &")
    (opening,) = blocks("docs/devices.md", "console", "nearby")
    (pairing,) = blocks("docs/devices.md", "console", "pair desk")
    host = await desk.spawn(*opening.split()[1:])
    address = await read_until(host.stdout, r"127\.0\.0\.1:\d+(?=\D)")
    guest = await lap.spawn(*pairing.replace("desk", address).split()[1:])  # mDNS is off
    digits = r"\b\d{3} \d{3}\b"
    assert await read_until(guest.stderr, digits) == await read_until(host.stderr, digits)


async def test_adopting_and_releasing(desk):
    adopt, release = blocks("docs/sync-an-application.md", "console")
    await desk.console(adopt.replace("$ meshnode up &\n", ""))  # without a node, the captured write stays pending
    state = "SELECT done, (SELECT count(*) FROM meshnode_notes) FROM tasks"
    assert await desk.run("sqlite3", "app.db", state) == "1|1\n"
    assert '"events":1,' in await desk.run("meshnode", "status", "--output", "json")
    await desk.console(release)
    assert (await desk.run("sqlite3", "app.db", ".tables")).split() == ["tasks"]


async def test_configuration_and_tables(desk):
    await desk.run("meshnode", "init")
    await desk.console("".join(blocks("docs/reference/configuration.md", "console")))
    assert "replay_budget_days = 30" in (desk.home / "config.toml").read_text(encoding="utf-8")
    assert "heading" in await desk.console("".join(blocks("docs/reference/tables.md", "console")))


async def test_diagnosing_a_blocked_port(desk):
    (block,) = blocks("docs/troubleshooting.md", "console")
    discover, doctor = (line.split()[1:] for line in block.splitlines())
    with socket.socket(type=socket.SOCK_DGRAM) as silent:
        silent.bind(("127.0.0.1", 0))
        await desk.console(f"$ meshnode up --peer 127.0.0.1:{silent.getsockname()[1]} &")
        await read_until(desk.background[0].stderr, "dial-failed")
        assert "firewall" in await desk.run(*discover)
        assert "firewall" in await desk.run(*doctor, code=3)


async def test_embedding_and_attachments(desk):
    await desk.run("meshnode", "init")
    assert await desk.python("README.md") == ["[{'body': 'Bread'}]\n"]
    for name in ("typed-tables", "own-database", "modelling", "reference/embedding", "reference/memory"):
        page = f"docs/{name}.md"
        assert await desk.python(page) == blocks(page, "text")

    assert await desk.python("docs/reference/attachments.md") == ["not really a JPEG\n"]
    (desk.home.parent / "beach.jpg").write_bytes(b"sand")
    await desk.console("".join(blocks("docs/reference/attachments.md", "console")))
    assert (desk.home.parent / "copy.jpg").read_bytes() == b"sand"


async def test_control_api_and_attaching(desk):
    await desk.console("$ meshnode up &\n$ meshnode table add notes --key id:TEXT --column title:TEXT")
    for page in ("docs/reference/http.md", "docs/reference/attaching.md"):
        assert await desk.python(page) == blocks(page, "text")
    curl, transaction = blocks("docs/reference/http.md", "sh")
    document, peers, rows = [json.loads(await desk.run("sh", "-c", line)) for line in desk.localize(curl).splitlines()]
    assert document == json.loads((ROOT / "meshnode/control/openapi.json").read_bytes())
    assert peers == []
    assert [row["columns"] for row in rows] == [{"title": "Eggs"}]
    _, written = [json.loads(await desk.run("sh", "-c", line)) for line in desk.localize(transaction).splitlines()]
    assert "receipt" in written
    assert "Eggs" in await desk.run(
        "meshnode", "query", "SELECT title FROM archive WHERE id NOT IN (SELECT id FROM notes)"
    )


@pytest.mark.parametrize(
    "example", sorted(set(ROOT.glob("examples/*.py")) - TESTED_ELSEWHERE), ids=lambda path: path.name
)
def test_example_program(example):
    result = subprocess.run([sys.executable, example], check=True, capture_output=True, text=True, timeout=120)
    assert result.stderr == ""
    if example.name in EXAMPLE_OUTPUT:
        assert result.stdout == EXAMPLE_OUTPUT[example.name]
    else:
        assert "Milk" in result.stdout
