"""Child processes on Windows: no console windows, no orphans, and measurements without `ps`."""

import asyncio
import os
import subprocess
import time
import venv
from contextlib import suppress

import pytest
from support.command import TIMEOUT_S, run_code

from meshnode.bench import goodput, nodes
from meshnode.bench.process import cpu_s, memory_mb
from meshnode.cli.demo.devices import DemoDevice
from meshnode.cli.service import manager
from meshnode.errors import MeshError
from meshnode.home.directory import Home
from meshnode.net.host import system_commands
from meshnode.runtime.verifier_pool import VerifierProcess

pytestmark = pytest.mark.windows

STARTERS = {
    "system command": lambda _: system_commands.run_tool(["netsh"]),
    "service manager": lambda _: asyncio.to_thread(manager.run_tool, ["schtasks"]),
    "verifier": lambda _: asyncio.to_thread(VerifierProcess, ["python"]),
    "demo command": lambda home: DemoDevice("a", home).run_command("status"),
    "demo node": lambda home: DemoDevice("a", home).start(),
    "bench node": lambda home: nodes.NodeProcess(Home(home), 1).start(),
    "bench module": lambda _: nodes.run_module("module").__aenter__(),
    "bench stream": lambda _: goodput.goodput(1),
}


@pytest.mark.parametrize("start", STARTERS.values(), ids=STARTERS)
async def test_no_console_window_is_opened(start, tmp_path, monkeypatch):
    flags = []

    def create_process(_program, _command, _process_security, _thread_security, _inherit, creation_flags, *_):
        flags.append(creation_flags)
        raise FileNotFoundError

    (tmp_path / "home").mkdir()
    monkeypatch.setattr("_winapi.CreateProcess", create_process)
    with suppress(FileNotFoundError, MeshError):
        await start(tmp_path / "home")
    assert [each & subprocess.CREATE_NO_WINDOW for each in flags] == [subprocess.CREATE_NO_WINDOW]


async def test_a_child_ends_with_its_parent():
    # The parent waits until the child runs. If a child ends while starting, Wine's console host keeps its pipes open.
    parent = """
import asyncio, os, sys
from meshnode.util.child_processes import start_process

async def main():
    code = "import sys, time; print('running', file=sys.stderr, flush=True); time.sleep(600)"
    child = await start_process(sys.executable, "-c", code, stdout=sys.stdout, stderr=asyncio.subprocess.PIPE)
    await child.stderr.readline()
    print(child.returncode, flush=True)
    os._exit(0)

asyncio.run(main())
"""
    result = await run_code(parent)  # reads until the child, too, has closed the pipe
    assert (result.code, result.out.strip()) == (0, "None")


def test_bench_reads_cpu_time_and_memory():
    before, used, after = time.process_time(), cpu_s(os.getpid()), time.process_time()
    assert 0 < round(before, 3) <= round(used, 3) <= round(after, 3)
    empty = memory_mb(os.getpid())
    block = b"x" * 100_000_000
    assert memory_mb(os.getpid()) > empty + len(block) / 2e6
    del block
    assert memory_mb(os.getpid(), peak=True) > memory_mb(os.getpid())


def test_bench_measures_python_and_not_the_launcher_of_a_virtual_environment(tmp_path):
    venv.create(tmp_path / "venv", system_site_packages=True)
    (tmp_path / "child.py").write_text("import os, sys; print(os.getpid(), sys.prefix)")
    parent = """
import asyncio, sys
from meshnode.bench.nodes import run_module

async def main():
    async with run_module("child") as child:
        print(child.pid, sys.prefix)
        print((await child.stdout.read()).decode().strip())

asyncio.run(main())
"""
    command = [tmp_path / "venv" / "Scripts" / "python.exe", "-c", parent]
    started, running = subprocess.check_output(command, cwd=tmp_path, text=True, timeout=TIMEOUT_S).splitlines()
    assert started == running
