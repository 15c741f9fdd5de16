"""Run a build of meshnode, either the working tree or an earlier commit, in its own process."""

import asyncio
import json
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
import tempfile
import time
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from platformdirs import user_cache_path
from support.command import ended
from support.forks import DEVNULL, fork
from support.ports import free_port

ROOT = Path(__file__).parents[2]
DATA = Path(__file__).parent / "data"
FORMATS = {  # a commit that writes each database format
    1: "17fe770",
    2: "11a0d4d",
    4: "82e0b96",
    5: "f6675da",
    6: "f2b9135",
    7: "c9d2d28",
    8: "b670877",
    10: "730a27b",
    11: "a8c7ede",
    12: "830e0aa0",
    13: "3f942a1f",
    14: "6a3c3e46",
    16: "a21265b7",
}
RELEASES = {  # with their formats
    "f2b9135": 6,  # 0.1.0
    "a8c7ede": 11,  # 0.1.1
    "3f942a1f": 13,  # 0.2.0
    "6a3c3e46": 14,  # 0.3.0
    "2ce48808": 14,  # 0.4.0
    "a21265b7": 16,  # 0.5.0
}
OLDEST_RELEASE = next(iter(RELEASES))  # has no table definitions, working copies or blobs
RELEASE_0_3_0 = FORMATS[14]  # syncs each whole file alone
RELEASE_0_4_0 = "2ce48808"  # has related files and `db.migration`, but can alter a whole file's header
RELEASE_0_5_0 = FORMATS[16]
LAST_RELEASE = next(reversed(RELEASES))  # the only one that the tests run
LAST_RELEASE_PACKAGES = user_cache_path("meshnode-last-release") / f"{LAST_RELEASE}-{sys.implementation.cache_tag}"
NEEDS_INSTALL = "needs the last release's aioquic: run `python -m compat.install` in tests"
WORKING_COPY_FORMAT = 8  # before it, the store was inside the adopted file
BLOB_FORMAT = 10
SYNC_FOLDER_FORMAT = 13
WHOLE_FILE_FORMAT = 14
PASSPHRASE = "correct horse é"
TIMEOUT_S = 120


def releases_since(number):
    """Return the releases with that database format or a later one."""
    return [commit for commit, own in RELEASES.items() if own >= number]


def has_commit(commit):
    try:
        return subprocess.run(["git", "cat-file", "-e", commit], cwd=ROOT, capture_output=True).returncode == 0
    except FileNotFoundError:
        return False


def checkout(commit, folder):
    """Extract the package as of `commit` into `folder`, and return the folder."""
    folder.mkdir(exist_ok=True)
    archive = subprocess.check_output(["git", "archive", commit, "meshnode"], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    imported = python(folder, "-c", "import meshnode; print(meshnode.__file__)")
    assert Path(imported.strip()).resolve().is_relative_to(folder.resolve()), (
        "the installed package shadows the old one"
    )
    return folder


def checkout_last_release(folder):
    """Extract the last release into `folder` with its own aioquic, whose private names it uses."""
    assert LAST_RELEASE_PACKAGES.exists(), NEEDS_INSTALL
    shutil.copytree(LAST_RELEASE_PACKAGES, folder, dirs_exist_ok=True)
    return checkout(LAST_RELEASE, folder)


def python(build, *arguments):
    """Run Python so that it imports meshnode from the folder `build`, require success, and return its output."""
    command = [sys.executable, *map(str, arguments)]
    environment = os.environ | {"PYTHONPATH": str(build), "PYTHONDONTWRITEBYTECODE": ""}  # compile each build once
    result = subprocess.run(
        command, cwd=build, env=environment, encoding="utf-8", capture_output=True, timeout=TIMEOUT_S
    )
    assert result.returncode == 0, f"{arguments}: {result.stdout}{result.stderr}"
    return result.stdout


def sql(database, statement):
    with closing(sqlite3.connect(database, timeout=TIMEOUT_S, isolation_level=None)) as connection:
        return connection.execute(statement).fetchall()


def until(condition, timeout_s=TIMEOUT_S):
    deadline = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.1)


async def until_up(node, log):
    async with asyncio.timeout(TIMEOUT_S):
        while b"is up on UDP port" not in log.read_bytes():
            assert node.returncode is None, "the node did not start"
            await asyncio.sleep(0.02)


@dataclass
class Device:
    """A home and the build that operates on it."""

    home: Path
    build: Path = ROOT

    def attempt(self, *words, stdin=""):
        """Run a command and return its result. No event loop may be running."""

        async def run():
            arguments = ["--home", str(self.home), *map(str, words)]
            return await ended(await fork(arguments, os.environ, build=self.build), stdin.encode())

        return asyncio.run(run())

    def run(self, *words, stdin=""):
        """Run a command, require success, and return its output."""
        result = self.attempt(*words, stdin=stdin)
        assert result.code == 0, f"{words} in {self.home}: {result.out}{result.err}"
        return result.out

    def json(self, *words):
        return json.loads(self.run(*words, "--output", "json"))

    def adopt_rows(self, file, *flags):
        """Adopt a file by rows, which was the only mode of the first releases."""
        mode = ["--rows"] if "--rows" in self.run("adopt", "--help") else []
        return self.run("adopt", file, *mode, *flags)

    @contextmanager
    def running(self, *peers):
        """Run the node on loopback, and yield its address."""
        port = free_port()
        no_mdns = "--no-mdns" if "--no-mdns" in self.run("up", "--help") else "--no-discovery"  # its earlier name
        flags = ["--listen", "127.0.0.1", "--port", port, no_mdns, *(f"--peer={peer}" for peer in peers)]
        arguments = [*map(str, ("--home", self.home, "up", *flags))]
        with asyncio.Runner() as runner, tempfile.NamedTemporaryFile() as output:
            log = Path(output.name)
            streams = {"stdin": DEVNULL, "stdout": output.fileno(), "stderr": output.fileno()}
            node = runner.run(fork(arguments, os.environ, build=self.build, **streams))
            try:
                runner.run(until_up(node, log))
                yield f"127.0.0.1:{port}"
            finally:
                with suppress(ProcessLookupError):
                    node.send_signal(signal.SIGTERM)
                runner.run(ended(node))
                print(log.read_text())
