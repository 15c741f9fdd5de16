"""Send a retired site the records that retired it, then close with code 4 (protocol §7.4, §9.5)."""

import asyncio
from contextlib import suppress

from meshnode.codec.framing import frame
from meshnode.engine.members.membership import load_retirement_proof
from meshnode.errors import CloseCode, TransportError
from meshnode.limits import INTRODUCE_BYTES
from meshnode.net.transport.link import Link
from meshnode.runtime.storage import Storage
from meshnode.wire.frames import Introduce, encode_frame

READ_S = 2.0  # how long the retired site has to acknowledge the records
WHY = "the site is retired"


class RetirementNotifier:
    """Attaches to a new link and treats its first control bytes as the sign that the peer is reading."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._peer_ready = asyncio.Event()
        link.on_control = lambda _data: self._peer_ready.set()
        link.on_closed = lambda _code, _reason, _local: self._peer_ready.set()

    async def notify(self, storage: Storage) -> None:
        """Send the records once the peer is reading, then close. The endpoint times out a silent link."""
        await self._peer_ready.wait()
        if not self._link.closed:
            site = self._link.site
            proof = await storage.transact(lambda context, tx: tuple(load_retirement_proof(context, tx, site)), site)
            encoded = encode_frame(Introduce(records=proof))
            if len(encoded) <= INTRODUCE_BYTES:  # if the proof is too large, the peer gets only the close code
                self._link.send_control(frame(encoded))
                with suppress(TimeoutError, TransportError):  # the records are sent again on its next connection
                    async with asyncio.timeout(READ_S):
                        await self._link.drained(0)
        self._link.close(CloseCode.RETIRED, WHY)
