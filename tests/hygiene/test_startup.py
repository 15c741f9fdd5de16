"""The modules that a command imports. Imports dominate its run time when no node is running."""

import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest
from support.nodes import free_port

from meshnode.cli.main import main

pytestmark = pytest.mark.slow

WRITING = {
    "meshnode.runtime.engine",
    "meshnode.engine.core.context",
    "meshnode.node.local",
    "meshnode.runtime.bootstrap",
}
NETWORK = {"aioquic", "zeroconf", "cryptography", "meshnode.net.quic.endpoint", "meshnode.net.mdns.discovery"}
SERVING = {"uvicorn", "starlette", "h11", "meshnode.control.client"}
REST = {
    "argcomplete",
    "rich",
    "tomlkit",
    "platformdirs",
    "importlib.metadata",
    "prometheus_client",
    "psutil",
    "meshnode.admin.status.discovery_report",
}
DASHBOARD = {"jinja2", "markupsafe", "meshnode.control.web", "webbrowser"}
OCCASIONAL = [
    *("adoption", "attachments", "bundles", "conflicts", "doctor", "files", "history_queries", "integrity", "joining"),
    *("reconcile", "retention", "reverts", "table_export", "table_import", "waiting", "whole_files"),
]


def loaded_by(code: str) -> set[str]:
    """Return the modules loaded after running `code` in a new interpreter."""
    shown = subprocess.run(
        [sys.executable, "-c", f"{code}\nimport sys; print(*sys.modules)"], check=True, capture_output=True, text=True
    )
    return set(shown.stdout.split())


@pytest.mark.parametrize(
    ("loads", "unused"),
    [
        ("import meshnode.cli.main, meshnode.cli.connect, meshnode.node.read_only", WRITING | NETWORK | SERVING | REST),
        (
            "import meshnode.cli.main, meshnode.cli.connect, meshnode.control.client",
            WRITING | NETWORK | REST | {"uvicorn", "starlette", "sqlite3", "meshnode.store"},
        ),
        (
            "import meshnode.cli.main, meshnode.cli.commands.dashboard, meshnode.control.client",
            WRITING | NETWORK | REST | DASHBOARD | {"uvicorn", "starlette", "sqlite3", "meshnode.store"},
        ),
        ("import meshnode.cli.commands.lifecycle, meshnode.node.node, meshnode.control.server", DASHBOARD | {"psutil"}),
    ],
    ids=["without-a-node", "with-a-node", "dashboard", "a-node-before-its-dashboard-was-opened"],
)
def test_read_commands_import_only_what_they_need(loads: str, unused: set[str]) -> None:
    # A stale name is never loaded, so it would pass unnoticed. An alias has no origin.
    assert [name for name in unused if not getattr(find_spec(name), "origin", None)] == []
    assert loaded_by(loads) & unused == set()


def test_list_commands_do_not_import_the_write_path(tmp_path: Path) -> None:
    home = str(tmp_path / "n")
    assert main(["--home", home, "init"]) == 0
    verbs = "('events', 'notices', 'conflicts')"
    code = f"from meshnode.cli.main import main\nfor verb in {verbs}: main(['--home', {home!r}, verb])"
    assert loaded_by(code) & (WRITING | NETWORK | SERVING | REST) == set()


def test_node_imports_occasional_services_on_first_use(tmp_path: Path) -> None:
    loaded_by(f"""
import asyncio, sys
from meshnode import Node

async def main():
    async with Node.open({str(tmp_path / "n")!r}, listen="127.0.0.1", port={free_port()}, mdns_enabled=False) as node:
        await node.add_table("notes", dict(id="TEXT"), dict(title="TEXT"))
        await node.put("notes", dict(id="a"), dict(title="x"))
        await node.status()
        loaded = set(sys.modules)
        assert not loaded & set(type(getattr(node._services, service)).__module__ for service in {OCCASIONAL})

asyncio.run(main())""")
