"""Locates a running node's control API."""

from __future__ import annotations

import json
import os
import socket
from dataclasses import dataclass, field
from pathlib import Path

from meshnode.home.directory import Home
from meshnode.home.lock import is_free

_UNIX_PATH_BYTES = 103  # the shortest known sun_path (macOS), without its NUL
_SUFFIX_BYTES = 12  # room for the ".PID" suffix of the socket's temporary name
_TOKEN_FILE_BYTES = 4096  # far more than a port and token need


@dataclass(frozen=True, slots=True)
class ControlAddress:
    """A Unix socket path, or a loopback port and its bearer token."""

    path: Path | None = None
    port: int | None = None
    token: str | None = field(default=None, repr=False)


def unix_socket_usable(path: Path) -> bool:
    """Return whether this system has Unix sockets and the path is short enough for one."""
    return hasattr(socket, "AF_UNIX") and len(os.fsencode(path)) + _SUFFIX_BYTES <= _UNIX_PATH_BYTES


def control_address(home: Home) -> ControlAddress | None:
    """Return the control address recorded in a home, or None if there is none."""
    if unix_socket_usable(home.socket_path):
        return ControlAddress(path=home.socket_path) if home.socket_path.exists() else None
    if not os.path.exists(home.token_path) or is_free(home.lock_path):
        return None  # a killed node leaves its token, and another program may have the port now
    try:
        with home.token_path.open("rb") as file:
            raw = json.loads(file.read(_TOKEN_FILE_BYTES))
        return ControlAddress(port=int(raw["port"]), token=str(raw["token"]))
    except (OSError, ValueError, TypeError, KeyError):
        return None
