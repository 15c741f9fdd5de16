"""Resolve host names on dedicated threads, with a timeout (protocol §11).

An unanswered lookup blocks its thread for about 30 s. The event loop's default executor has only five or six threads on
a small machine, so a few such lookups there would block dials, database reads and process exit.
"""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from meshnode.errors import TransportError
from meshnode.limits import ADDRESSES_PER_SITE
from meshnode.net.host.addresses import Address, parse_host
from meshnode.util.tasks import shielded

# A `socket.getaddrinfo` entry: family, type, protocol, canonical name, socket address.
AddressInfo = tuple[int, int, int, str, tuple[Any, ...]]


class HostResolver:
    """Shares one lookup among concurrent callers. `look_up` replaces the system resolver."""

    def __init__(self, look_up: Callable[..., list[Any]] = socket.getaddrinfo) -> None:
        self._look_up = look_up
        self._pending: dict[tuple[str, int], asyncio.Future[list[AddressInfo]]] = {}

    async def resolve(self, host: str, port: int, seconds: float) -> Sequence[AddressInfo]:
        """Return up to ADDRESSES_PER_SITE addresses of a host. An IP address needs no lookup."""
        try:
            if parse_host(host) is not None:
                return socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM, flags=socket.AI_NUMERICHOST)
            async with asyncio.timeout(seconds):
                # Shielded, so that one caller's timeout does not cancel the lookup for the others.
                found = await shielded(self._shared_lookup(host, port))
        except TimeoutError:
            raise TransportError(
                f"{Address(host, port).text()}: the name was not resolved within {seconds:g} s"
            ) from None
        except OSError as error:
            raise TransportError(f"{Address(host, port).text()}: {_describe_failure(error)}") from error
        return found[:ADDRESSES_PER_SITE]

    def _shared_lookup(self, host: str, port: int) -> asyncio.Future[list[AddressInfo]]:
        name = (host, port)
        answer = self._pending.get(name)
        if answer is None:
            loop = asyncio.get_running_loop()
            answer = self._pending[name] = loop.create_future()
            answer.add_done_callback(lambda _: self._pending.pop(name, None))
            # A daemon thread does not delay process exit.
            threading.Thread(target=self._run_lookup, args=(name, answer, loop), name="resolver", daemon=True).start()
        return answer

    def _run_lookup(
        self, name: tuple[str, int], answer: asyncio.Future[list[AddressInfo]], loop: asyncio.AbstractEventLoop
    ) -> None:
        found: list[AddressInfo] | OSError
        try:
            found = self._look_up(*name, type=socket.SOCK_DGRAM)
        except OSError as error:
            found = error
        except UnicodeError as error:  # not a valid host name
            found = OSError(socket.EAI_NONAME, str(error))
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(_complete_lookup, answer, found)


def _complete_lookup(answer: asyncio.Future[list[AddressInfo]], found: list[AddressInfo] | OSError) -> None:
    if answer.done():
        return
    if isinstance(found, OSError):
        answer.set_exception(found)
    else:
        answer.set_result(found)


def _describe_failure(error: OSError) -> str:
    if error.errno == socket.EAI_AGAIN:
        return "cannot resolve host name: no name server answers; check the network connection"
    if error.errno in (socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME)):
        return "unknown host name; check the spelling"
    return f"cannot resolve host name ({error.strerror or error})"
