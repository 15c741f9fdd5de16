"""Call a function whenever a socket is readable, on any event loop.

Windows' default loop has no `add_reader`. Its datagram transport is no substitute: it stops reading for good after one
WSAECONNRESET, which any peer that has quit can cause, and it does not report which datagram could not be sent.
"""

from __future__ import annotations

import asyncio
import select
import socket
import threading
from collections.abc import Callable
from contextlib import suppress


def watch(sock: socket.socket, on_readable: Callable[[], None]) -> Callable[[], object]:
    """Start watching, and return the function that stops it. Call that before closing the socket."""
    loop = asyncio.get_running_loop()
    try:
        loop.add_reader(sock, on_readable)
    except NotImplementedError:
        return _Watcher(loop, sock, on_readable).stop
    return lambda: loop.remove_reader(sock)


class _Watcher:
    """A thread that waits for the socket. The event loop does the reading."""

    def __init__(self, loop: asyncio.AbstractEventLoop, sock: socket.socket, on_readable: Callable[[], None]) -> None:
        self._loop = loop
        self._sock = sock
        self._on_readable = on_readable
        self._stopped = False
        self._handled = threading.Semaphore(0)
        self._interrupted, self._interrupt = socket.socketpair()
        self._thread = threading.Thread(target=self._run, name="meshnode-udp", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._stopped = True
        self._interrupt.close()  # wakes the thread's `select`
        self._handled.release()
        self._thread.join()
        self._interrupted.close()

    def _run(self) -> None:
        """Wait until the socket is readable, have the event loop read it, and wait for that before polling again."""
        with suppress(RuntimeError):  # the loop was closed
            while not self._stopped:
                select.select([self._sock, self._interrupted], [], [])
                self._loop.call_soon_threadsafe(self._handle)
                self._handled.acquire()

    def _handle(self) -> None:
        """Run the callback on the event loop, and then let the thread wait for the socket again."""
        try:
            if not self._stopped:
                self._on_readable()
        finally:
            self._handled.release()
