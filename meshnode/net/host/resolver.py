"""Resolve host names on dedicated threads, with a timeout (protocol §11).

An unanswered lookup blocks its thread for about 30 s. The event loop's default executor has only five or six threads on
a small machine, so a few such lookups there would block dials, database reads and process exit.
"""

import asyncio
import socket
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any

from meshnode.errors import TransportError
from meshnode.limits import ADDRESSES_PER_SITE
from meshnode.net.host.addresses import Address, parse_host
from meshnode.util.tasks import start_in_daemon_thread

# A `socket.getaddrinfo` entry: family, type, protocol, canonical name, socket address.
AddressInfo = tuple[int, int, int, str, tuple[Any, ...]]
_UNKNOWN_NAME = (socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME))


class HostResolver:
    """Shares one lookup among concurrent callers. `look_up` replaces the system resolver."""

    def __init__(self, look_up: Callable[..., list[Any]] = socket.getaddrinfo) -> None:
        self._look_up = look_up
        self._pending: dict[tuple[str, int], Future[list[AddressInfo]]] = {}

    async def resolve(self, host: str, port: int, seconds: float) -> Sequence[AddressInfo]:
        """Return up to ADDRESSES_PER_SITE addresses of a host. An IP address needs no lookup."""
        try:
            if parse_host(host) is not None:
                return socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM, flags=socket.AI_NUMERICHOST)
            async with asyncio.timeout(seconds):
                found = await asyncio.wrap_future(self._shared_lookup(host, port))
        except TimeoutError:
            raise TransportError(
                f"{Address(host, port).text()}: the name was not resolved within {seconds:g} s"
            ) from None
        except (OSError, UnicodeError) as error:  # the latter for an invalid name
            raise TransportError(f"{Address(host, port).text()}: {_describe_failure(error)}") from error
        return found[:ADDRESSES_PER_SITE]

    def _shared_lookup(self, host: str, port: int) -> Future[list[AddressInfo]]:
        lookup = self._pending.get((host, port))
        if lookup is None:
            lookup = start_in_daemon_thread(partial(self._look_up, host, port, type=socket.SOCK_DGRAM), "resolver")
            self._pending[host, port] = lookup
            lookup.add_done_callback(lambda _: self._pending.pop((host, port)))
        return lookup


def _describe_failure(error: OSError | UnicodeError) -> str:
    if isinstance(error, UnicodeError) or error.errno in _UNKNOWN_NAME:
        return "unknown host name; check the spelling"
    if error.errno == socket.EAI_AGAIN:
        return "cannot resolve host name: no name server answers; check the network connection"
    return f"cannot resolve host name ({error.strerror or error})"
