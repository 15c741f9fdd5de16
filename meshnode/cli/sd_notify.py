"""Reports the node's state to the service manager, following sd_notify(3)."""

from __future__ import annotations

import socket
from collections.abc import Mapping
from contextlib import suppress

VARIABLE = "NOTIFY_SOCKET"


def notify(state: str, environment: Mapping[str, str]) -> None:
    """Send a state such as `READY=1` if NOTIFY_SOCKET is set. Errors are ignored."""
    address = environment.get(VARIABLE, "")  # a socket's path, or `@` and its name in the abstract namespace
    if address[:1] not in ("/", "@") or not hasattr(socket, "AF_UNIX"):
        return
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sending:
        sending.setblocking(False)  # never block the event loop
        sending.sendto(state.encode(), address.replace("@", "\0", 1) if address[0] == "@" else address)
