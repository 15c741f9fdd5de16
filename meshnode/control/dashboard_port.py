"""Imports and starts the dashboard on first use."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from meshnode.api.interface import Operations
from meshnode.control.dashboard_view import DashboardView
from meshnode.errors import ConfigError
from meshnode.util.private_files import write_private

if TYPE_CHECKING:
    from meshnode.control.web.dashboard import Dashboard


class DashboardPort:
    """Serves the dashboard from the first `open` until `close`.

    If `port` is 0, the port recorded in `last` is reused when free, so that open pages find a restarted node. `page` is
    the login file written by the CLI, which is deleted when its ticket expires.
    """

    def __init__(self, operations: Operations, port: int, page: Path, last: Path) -> None:
        self._operations = operations
        self._port = port
        self._login_file = page
        self._port_file = last
        self._opening = asyncio.Lock()
        self._entered = AsyncExitStack()
        self._dashboard: Dashboard | None = None
        self._expiry_timer: asyncio.TimerHandle | None = None

    async def open(self) -> DashboardView:
        """Return a single-use login URL. Raises ConfigError if the port is unavailable."""
        async with self._opening:
            if self._dashboard is None:
                from meshnode.control.web.dashboard import serve_dashboard

                served = serve_dashboard(self._operations, self._port, last=_read_port(self._port_file))
                self._dashboard = await self._entered.enter_async_context(served)
                with suppress(ConfigError):  # the dashboard must open even if the disk is full
                    write_private(self._port_file, f"{self._dashboard.port}\n".encode())
        # The login file is deleted (`clear`) only when the newest ticket expires.
        if self._expiry_timer is not None:
            self._expiry_timer.cancel()
        view, lifetime_s = self._dashboard.grant_access()
        self._expiry_timer = asyncio.get_running_loop().call_later(lifetime_s, self.clear)
        return view

    async def close(self) -> None:
        if self._expiry_timer is not None:
            self._expiry_timer.cancel()
        self.clear()
        await self._entered.aclose()

    def clear(self) -> None:
        """Delete the login file, including one left by a killed node."""
        with suppress(OSError):
            self._login_file.unlink(missing_ok=True)


def _read_port(path: Path) -> int:
    """Return the recorded port, or 0 if it is missing or invalid."""
    try:
        port = int(path.read_text(encoding="ascii"))
    except (OSError, ValueError):
        return 0
    return port if 0 < port < 1 << 16 else 0
