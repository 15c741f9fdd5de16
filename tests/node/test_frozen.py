"""A program frozen with the package's PyInstaller hooks works like any other device."""

import runpy
import subprocess
import sys
from pathlib import Path
from queue import SimpleQueue

import argcomplete
import pytest
from support.nodes import free_port
from support.screen import screen

import meshnode
from meshnode import BlockingNode, Home
from meshnode._pyinstaller import get_hook_dirs
from meshnode.cli.registry import COMMANDS
from meshnode.home.config_file import change_settings

pytestmark = pytest.mark.needs("ldd")  # PyInstaller runs it on import

ROOT = Path(__file__).parents[2]
PACKAGE = Path(meshnode.__file__).parent
PATIENCE_S = 60.0
KEY, COLUMNS = {"id": "TEXT"}, {"title": "TEXT", "text": "TEXT"}


def freeze(script: Path, folder: Path) -> Path:
    """Freeze a script. PyInstaller finds the hooks automatically because the package is installed."""
    places = ["--distpath", folder / "dist", "--workpath", folder / "work", "--specpath", folder]
    # pydantic is optional, and in this environment it would bring Hypothesis and all of Django into the program.
    options = ["--log-level", "WARN", "--exclude-module", "pydantic"]
    command = [sys.executable, "-m", "PyInstaller", *options, *map(str, places), str(script)]
    built = subprocess.run(command, cwd=ROOT, stderr=subprocess.PIPE, text=True)
    assert built.returncode == 0, built.stderr
    return folder / "dist" / script.stem / script.stem


@pytest.mark.full("variants")
@pytest.mark.needs("Xvfb", "objdump")
def test_a_frozen_app_syncs_with_a_regular_node(tmp_path: Path) -> None:
    pytest.importorskip("tkinter", exc_type=ImportError)
    program = freeze(ROOT / "examples" / "notes_tk.py", tmp_path)
    assert not (program.parent / "_internal" / "meshnode" / "control").exists()  # an embedded node has no pages
    ports = {"desk": free_port(), "lap": free_port()}
    for name, port in ports.items():
        others = [f"127.0.0.1:{each}" for each in ports.values() if each != port]
        settings = {"name": name, "port": port, "peers": others, "listen": "127.0.0.1", "mdns_enabled": False}
        (tmp_path / name).mkdir()
        change_settings(Home(tmp_path / name).config_path, settings)
    arrived: SimpleQueue[object] = SimpleQueue()
    with BlockingNode.open(tmp_path / "desk") as desk, screen() as display:
        desk.add_table("notes", KEY, COLUMNS)
        invite = desk.invite().invite
        with BlockingNode.open(tmp_path / "lap", invite=invite) as lap:
            lap.add_table("notes", KEY, COLUMNS)
            desk.set_online(False)
            lap.put("notes", {"id": "n1"}, {"title": "Milk"})
        desk.put("notes", {"id": "n2"}, {"title": "Bread"})
        desk.table("notes").on_changes(arrived.put)
        desk.set_online(True)
        # Isolated from this interpreter and its packages.
        alone = {"DISPLAY": display, "HOME": str(tmp_path), "PATH": ""}
        with subprocess.Popen([program, tmp_path / "lap"], env=alone, stderr=subprocess.PIPE, text=True) as window:
            try:
                arrived.get(timeout=PATIENCE_S)
                assert desk.wait_synced("lap", timeout_s=PATIENCE_S).complete
            finally:
                window.terminate()
                print(window.communicate()[1])  # shown if the test fails
        with BlockingNode.open(tmp_path / "lap") as lap:
            for node in (desk, lap):
                assert [row["title"] for row in node.table("notes").rows()] == ["Milk", "Bread"]


def test_the_hooks_include_every_command_page_and_file() -> None:
    """Commands and pages are loaded by name. Freezing them too would double the run time, so inspect the hooks."""
    found: dict[str, set[str]] = {"hiddenimports": set(), "datas": set()}
    for hook in Path(get_hook_dirs()[0]).glob("hook-*.py"):
        told = runpy.run_path(str(hook))
        found["hiddenimports"] |= set(told.get("hiddenimports", []))
        found["datas"] |= {source for source, _ in told.get("datas", [])}
    verbs = {f"meshnode.cli.commands.{spec.module}" for spec in COMMANDS}
    pages = {f"meshnode.control.web.{page.stem}" for page in (PACKAGE / "control/web").glob("[a-z]*.py")}
    assert verbs | pages | {"meshnode.node.node", "meshnode.node.blocking"} <= found["hiddenimports"]
    files = {path for path in (PACKAGE / "control").rglob("*.*") if path.suffix not in (".py", ".pyc")}
    files.add(Path(argcomplete.__file__).with_name("bash_completion.d") / "_python-argcomplete")
    assert len(files) > 20
    assert {str(path) for path in files} <= found["datas"]
