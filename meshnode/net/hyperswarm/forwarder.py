"""Run and supervise the forwarder, and exchange frames with it over its standard streams.

Pipes are used rather than loopback ports, so that no other process can inject datagrams, no loopback address stands
for a peer, and the forwarder ends when the node does. A frame is its kind, a tunnel's number and a payload.
"""

import asyncio
import logging
import os
import secrets
import struct
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from enum import IntEnum
from pathlib import Path
from typing import Any

import msgspec

from meshnode.errors import TransportError
from meshnode.limits import PROBATION_S, PROBATION_TUNNELS, TUNNEL_DATAGRAM_BYTES
from meshnode.model.transports import HYPERSWARM_CONNECTING, HYPERSWARM_NO_DHT, HYPERSWARM_ON
from meshnode.net.hyperswarm.installation import locate
from meshnode.net.transport.interface import Tunnel
from meshnode.net.udp.datagram_socket import Datagram
from meshnode.util.child_processes import start_process
from meshnode.util.log_events import LogEvent, log_event
from meshnode.util.supervisor import report_success

_SCRIPT = Path(__file__).with_name("forwarder.cjs")
_HEADER = struct.Struct(">BIH")  # kind, tunnel number, payload length
_PIPE_BYTES = 1 << 20  # unread by the forwarder, above which datagrams are dropped
_READ_BYTES = 1 << 16
_SILENCE_S = 30.0  # the forwarder reports its state every 5 s, so it is stuck
_STOP_S = 1.5  # it takes at most a second to leave the DHT
_FIRST_RESTART_S, _LAST_RESTART_S = 1.0, 30.0
_ENVIRONMENT = ("PATH", "NODE_PATH", "HOME", "LD_LIBRARY_PATH", "DYLD_LIBRARY_PATH", "SYSTEMROOT")

logger = logging.getLogger("meshnode.net")


class _Kind(IntEnum):
    DATAGRAM = 0  # in both directions
    START = 1  # to the forwarder, with its options as JSON
    TRUST = 2  # to the forwarder, with the site id of the member that authenticated through the tunnel
    OPENED = 3  # with [host, port, whether this side opened the tunnel] as JSON
    CLOSED = 4
    STATE = 5  # with `_State` as JSON


class _State(msgspec.Struct, frozen=True):
    online: bool | None = None  # whether the DHT answers; None while bootstrapping
    randomized: bool = False
    error: str = ""  # why the forwarder is about to exit


class Forwarder:
    """Call `run` to keep the process running. `on_tunnels` is called whenever `tunnels` has changed."""

    def __init__(
        self,
        topic: bytes,
        bootstrap: Sequence[str],
        on_datagrams: Callable[[list[Datagram]], None],
        on_tunnels: Callable[[], None],
    ) -> None:
        self.state = HYPERSWARM_CONNECTING  # or `on`, or what is wrong
        self.tunnels: dict[int, Tunnel] = {}
        self.options: dict[str, Any] = {
            "topic": topic.hex(),
            # Kept across restarts of the forwarder, so that peers replace its dead tunnels at once.
            "seed": secrets.token_hex(32),
            # Only the absence of a list selects the public nodes.
            "swarm": {"bootstrap": list(bootstrap)} if bootstrap else {},
            "limits": {
                "datagramBytes": TUNNEL_DATAGRAM_BYTES,
                "probationTunnels": PROBATION_TUNNELS,
                "probationMs": PROBATION_S * 1000,
            },
        }
        self._on_datagrams = on_datagrams
        self._on_tunnels = on_tunnels
        self._stdin: asyncio.StreamWriter | None = None

    def send_all(self, flight: Sequence[Datagram]) -> None:
        """Send datagrams through their tunnels, or drop them if the forwarder does not keep up."""
        if self._stdin is not None and self._stdin.transport.get_write_buffer_size() < _PIPE_BYTES:
            self._write(b"".join(_frame(_Kind.DATAGRAM, to.number, data) for data, to in flight if type(to) is Tunnel))

    def trust(self, tunnel: Tunnel, site: bytes) -> None:
        """Exempt a member's tunnel from the limits for strangers."""
        self._write(_frame(_Kind.TRUST, tunnel.number, site))

    async def run(self) -> None:
        """Start the process again whenever it ends or could not start, until cancelled."""
        self.state, delay_s, logged = HYPERSWARM_CONNECTING, _FIRST_RESTART_S, ""
        while True:
            begun = time.monotonic()
            try:
                await self._run_process()
            except TransportError as error:
                self.state = str(error)
            except TimeoutError:
                self.state = "the Node.js process stopped answering, and will be restarted"
            except (OSError, NotImplementedError) as error:  # some loops have no subprocesses
                self.state = f"Node.js cannot be run: {error!r}"
            report_success()
            if time.monotonic() - begun > _LAST_RESTART_S:
                delay_s, logged = _FIRST_RESTART_S, ""
            if self.state != logged:
                logged = self.state
                log_event(logger, logging.WARNING, LogEvent.WORK_WAITS, work="Hyperswarm", reason=logged)
            await asyncio.sleep(delay_s)
            delay_s = min(2 * delay_s, _LAST_RESTART_S)

    async def _run_process(self) -> None:
        """Run the process until it fails, which raises, or until cancelled. Either way, it has ended afterwards."""
        node, package = await asyncio.to_thread(locate)
        process = await start_process(
            node,
            str(_SCRIPT),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.DEVNULL,
            env={name: os.environ[name] for name in _ENVIRONMENT if name in os.environ},
            start_new_session=True,  # so that Ctrl-C lets the node say goodbye through the tunnels
        )
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            self._stdin = process.stdin
            self._write(_frame(_Kind.START, 0, msgspec.json.encode(self.options | {"package": str(package)})))
            await self._read_frames(process.stdout)
        finally:
            self._stdin = None
            self.tunnels.clear()
            self._on_tunnels()
            process.stdin.close()  # which tells it to stop
            await _ended(process)

    async def _read_frames(self, stdout: asyncio.StreamReader) -> None:
        unread = b""
        while True:
            async with asyncio.timeout(_SILENCE_S):
                data = await stdout.read(_READ_BYTES)
            if not data:
                raise TransportError("the Node.js process ended, and will be restarted")
            unread = self._handle_frames_untrusted(unread + data)
            report_success()
            await asyncio.sleep(0)  # `read` does not yield while it has data

    def _handle_frames_untrusted(self, data: bytes) -> bytes:
        """Handle the complete frames, passing on their datagrams as one batch. Return the remaining bytes."""
        batch: list[Datagram] = []
        start = 0
        while start + _HEADER.size <= len(data):
            kind, number, size = _HEADER.unpack_from(data, start)
            end = start + _HEADER.size + size
            if end > len(data):
                break
            payload, start = data[end - size : end], end
            if kind != _Kind.DATAGRAM:
                self._on_datagrams(batch)  # a peer's goodbye comes before the end of its tunnel
                batch = []
                self._handle_control(kind, number, payload)
            elif number in self.tunnels:
                batch.append((payload, self.tunnels[number]))
        self._on_datagrams(batch)
        return data[start:]

    def _handle_state(self, state: _State) -> None:
        if state.error:
            raise TransportError(f"the Node.js process failed ({state.error}), and will be restarted")
        if state.online:
            self.state = f"{HYPERSWARM_ON}, behind a NAT that randomizes ports" if state.randomized else HYPERSWARM_ON
        elif state.online is False:
            self.state = str(HYPERSWARM_NO_DHT)
            if not self.tunnels:  # by itself, it would take minutes to try its bootstrap nodes again
                raise TransportError(str(HYPERSWARM_NO_DHT))

    def _handle_control(self, kind: int, number: int, payload: bytes) -> None:
        if kind == _Kind.STATE:
            self._handle_state(msgspec.json.decode(payload, type=_State))
            return
        if kind == _Kind.OPENED:
            host, port, opened_by_us = msgspec.json.decode(payload, type=tuple[str, int, bool])
            self.tunnels[number] = Tunnel(host, port, number, opened_by_us)
        else:
            self.tunnels.pop(number, None)
        self._on_tunnels()

    def _write(self, frames: bytes) -> None:
        if self._stdin is not None and not self._stdin.is_closing():
            self._stdin.write(frames)


def _frame(kind: _Kind, number: int, payload: bytes) -> bytes:
    return _HEADER.pack(kind, number, len(payload)) + payload


async def _ended(process: asyncio.subprocess.Process) -> None:
    """Wait until the process has ended. Kill it if that takes too long, or if the caller is cancelled."""
    ending = asyncio.ensure_future(process.communicate())
    try:
        await asyncio.wait([ending], timeout=_STOP_S)
    finally:
        if not ending.done():
            with suppress(ProcessLookupError):
                process.kill()
        await ending
