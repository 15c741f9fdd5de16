"""Locates a running node's control API and dashboard."""

import json
import os
import socket
import sys
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from meshnode.api.views.common import View
from meshnode.home.directory import Home
from meshnode.home.lock import is_free

_UNIX_PATH_BYTES = 103  # the shortest known sun_path (macOS), without its NUL
_SUFFIX_BYTES = 12  # room for the ".PID" suffix of the socket's temporary name
_TOKEN_FILE_BYTES = 4096  # far more than a port and token need


@dataclass(frozen=True, slots=True)
class ControlAddress:
    path: Path | None = None
    port: int | None = None
    token: str | None = field(default=None, repr=False)


class DashboardView(View, frozen=True, kw_only=True):
    """A single-use dashboard login URL and its expiry time in Unix milliseconds."""

    url: str
    expires_ms: int


def login_page_path(home: Path) -> Path:
    """Return the private file that passes the login URL to the browser, whose argv other users could see."""
    user = Path(os.path.expanduser("~"))
    if os.path.isdir(user / "snap"):  # a snap browser reads only the files in the user's folder that are not hidden
        return user / f"meshnode-dashboard-{zlib.crc32(os.fsencode(home.resolve())):08x}.html"
    return home / "dashboard.html"


def unix_socket_usable(path: Path) -> bool:
    """Return whether this system has Unix sockets and the path is short enough for one."""
    return hasattr(socket, "AF_UNIX") and len(os.fsencode(path)) + _SUFFIX_BYTES <= _UNIX_PATH_BYTES


def control_address(home: Home) -> ControlAddress | None:
    # The node may have been started under another path to this home, so either kind can be in use.
    if sys.platform != "win32" and os.path.exists(home.socket_path):
        by_socket = ControlAddress(path=home.socket_path)
        # If this path is too long for a socket, prefer the port. Without one, the client shortens the path.
        return by_socket if unix_socket_usable(home.socket_path) else _port_address(home) or by_socket
    return _port_address(home)


@contextmanager
def short_socket_path(path: Path) -> Iterator[Path]:
    """Yield a path to an existing Unix socket that is short enough to connect to. Raises OSError."""
    if unix_socket_usable(path):
        yield path
        return
    import tempfile  # slow to import, and rarely needed

    # Connect through a symlink in a temporary folder. The default temporary folder may itself be too long.
    fits = unix_socket_usable(Path(tempfile.gettempdir(), "tmp12345678", "s"))
    with tempfile.TemporaryDirectory(dir=None if fits else "/tmp") as folder:  # noqa: S108 - a new private folder
        link = Path(folder, "s")
        link.symlink_to(path)
        yield link


def _port_address(home: Home) -> ControlAddress | None:
    """Return the TCP port and token of the running node, or None if the token file is missing, stale or invalid."""
    if not os.path.exists(home.token_path) or is_free(home.lock_path):
        return None  # a killed node leaves its token, and another program may have the port now
    try:
        with home.token_path.open("rb") as file:
            raw = json.loads(file.read(_TOKEN_FILE_BYTES))
        return ControlAddress(port=int(raw["port"]), token=str(raw["token"]))
    except OSError, ValueError, TypeError, KeyError:
        return None
