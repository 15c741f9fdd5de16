"""A service comes back after it is installed again, and after a crash."""

import subprocess
import sys

import pytest

from meshnode.cli.service import installer, supervisor
from meshnode.cli.service.launchd import Launchd
from meshnode.cli.service.manager import Service, ToolResult, program_command
from meshnode.cli.service.windows import Windows
from meshnode.errors import MeshError


def test_bootstrap_is_retried_for_a_limited_time(tmp_path, monkeypatch):
    monkeypatch.setattr(installer, "_RETRY_S", 0)
    service, manager = Service(("python",), "/home", usual=True), Launchd(tmp_path, 501)
    menu, codes = tmp_path / "meshnode.app", iter([5, 37, 0])

    def launchctl(command):
        return ToolResult(next(codes, 5) if "bootstrap" in command else 0)

    assert "bootstrap" in installer.install(service, manager, launchctl, menu, now=True).did[-1]
    with pytest.raises(MeshError, match="did not start"):
        installer.install(service, manager, launchctl, menu, now=True)


@pytest.mark.parametrize("codes", [[0], [2], [1, 70, 0], [1] * supervisor.MAX_FAILURES], ids=str)
async def test_the_supervisor_restarts_only_after_a_crash(tmp_path, monkeypatch, codes):
    monkeypatch.setattr(supervisor, "RESTART_S", 0)
    runs = tmp_path / "runs"
    script = f"import sys; f = open(sys.argv[1], 'ab', 0); f.write(b'x'); sys.exit({codes}[f.tell() - 1])"
    assert await supervisor.supervise([sys.executable, "-S", "-c", script, str(runs)]) == codes[-1]
    assert runs.stat().st_size == len(codes)


def test_the_windows_task_passes_its_arguments_to_meshnode():
    command = [*program_command(sys.executable, Windows.module), "--version"]
    assert subprocess.run(command, capture_output=True, text=True, check=True).stdout.startswith("meshnode ")
