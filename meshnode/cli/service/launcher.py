"""The program of the menu entry: start the node in the given home if needed, and open its dashboard.

It has no terminal, and the desktop logs its output. It therefore prints nothing, and shows an error in the browser.
"""

import asyncio
import html
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from meshnode.cli.commands.dashboard import browse, login_page
from meshnode.cli.commands.service import SYSTEM_MANAGER, manager_of
from meshnode.cli.service.manager import Service, program_command, run_tool
from meshnode.control.client import ControlClient
from meshnode.errors import MeshError
from meshnode.home.app_home import platform_home
from meshnode.home.config import Config
from meshnode.home.directory import Home
from meshnode.home.lock import LOCK_POLL_S
from meshnode.util.child_processes import NO_WINDOW

_START_S = 120.0


def main(folder: str) -> int:
    home = Home(Path(folder), Config())  # invalid settings must not hide a running node
    home.prepare()
    try:
        page, code = login_page(_login_url(home) or _start(home)), 0
    except MeshError as error:
        page, code = _error_page(str(error)), 1
    return code if browse(home.path, page) else 1


def _login_url(home: Home) -> str | None:
    """Return a single-use login URL, or None if no node answers."""

    async def ask() -> str | None:
        client = await ControlClient.connect(home)
        return None if client is None else (await client.open_dashboard()).url

    return asyncio.run(ask())


def _start(home: Home) -> str:
    """Start the service, and return a login URL. If its manager cannot, start the node directly."""
    service = Service(program_command(sys.executable), str(home.path), home.path == platform_home(), log_level="error")
    with tempfile.TemporaryFile() as errors:
        node = None
        if run_tool(manager_of(SYSTEM_MANAGER).start_command(service)).code:
            node = subprocess.Popen(  # noqa: S603 - our own arguments, no shell
                service.command,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=errors,
                start_new_session=True,
                creationflags=NO_WINDOW,
            )
        deadline = time.monotonic() + _START_S
        while (url := _login_url(home)) is None:
            if node is not None and node.poll() is not None:
                errors.seek(0)
                raise MeshError(errors.read().decode(errors="replace"))
            if time.monotonic() > deadline:
                raise MeshError("The node does not answer. To see why, run `meshnode up` in a terminal.")
            time.sleep(LOCK_POLL_S)
    return url


def _error_page(reason: str) -> str:
    return (
        '<!doctype html><html lang="en"><head><meta charset="utf-8"><title>meshnode</title></head><body>'
        f'<h1>meshnode could not start</h1><p style="white-space: pre-wrap">{html.escape(reason)}</p></body></html>\n'
    )


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
