"""What a retired site is told before its link ends with code 4: the records that retired it (profile §7, §13)."""

from __future__ import annotations

import asyncio

from meshnode.codec.framing import frame
from meshnode.engine.members.membership import load_retirement_proof
from meshnode.errors import CloseCode, TransportError
from meshnode.limits import INTRODUCE_BYTES
from meshnode.net.quic.link import Link
from meshnode.runtime.storage import Storage
from meshnode.wire.frames import Introduce, encode_frame

READ_S = 2.0  # seconds that the retired site gets to read it
WHY = "the site is retired"


class RetirementNotifier:
    """Attached to a link when it is made: its first word says that the other side listens."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._peer_ready = asyncio.Event()
        link.on_control = lambda _data: self._peer_ready.set()
        link.on_closed = lambda _code, _reason, _local: self._peer_ready.set()

    async def notify(self, storage: Storage) -> None:
        """Show the records once the site listens, and close. The endpoint closes a link on which nothing is said."""
        await self._peer_ready.wait()
        if not self._link.closed:
            site = self._link.site
            proof = await storage.transact(lambda context, tx: tuple(load_retirement_proof(context, tx, site)), site)
            encoded = encode_frame(Introduce(records=proof))
            if len(encoded) <= INTRODUCE_BYTES:
                self._link.send_control(frame(encoded))
                await self._drain()
        self._link.close(CloseCode.RETIRED, WHY)

    async def _drain(self) -> None:
        try:
            async with asyncio.timeout(READ_S):
                await self._link.drained(0)
        except (TimeoutError, TransportError):
            return  # it is told again when it comes again
