"""Authenticate and admit peers after a transport's handshake, turning connections into links (protocol §7.2).

The transport proves which site is at the other end (`on_authenticated`). This module decides what it may do:

==========================  ===========================================================================
peer                        result
==========================  ===========================================================================
a member                    an admitted link, which `LinkRegistry` makes live
unknown                     a link with `introduce_s` to present records, since it may have just joined
pairing                     a link that is never admitted, and closes after `pairing_s`
retired, and dialed us      a short-lived link, over which the node tells it of its retirement
retired, otherwise          closed
not the dialed site         closed
this node's own site        closed, and reported as a twin if it is another process
==========================  ===========================================================================

An outgoing connection waits until the peer has accepted this node too, so that a dial returns a link only
if both sides completed the handshake.

Unadmitted connections (handshaking, awaiting an introduction, or pairing) are limited separately from live links. At
the limit, the oldest one from the busiest address is dropped, since a genuine handshake takes only a few round trips.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable
from functools import partial

import msgspec

from meshnode.errors import CloseCode, TransportError
from meshnode.model.notice_kinds import MEMBER_MOVED
from meshnode.model.site import short_text
from meshnode.net.transport.config import PAIRING_ALPNS, Admission, Admit, EndpointConfig, OnNotice
from meshnode.net.transport.counters import EndpointCounts, outcome_of
from meshnode.net.transport.interface import AuthenticatedPeer, CloseInfo, Connection, describe_close
from meshnode.net.transport.link import Link
from meshnode.net.transport.link_registry import LinkRegistry
from meshnode.net.transport.notice_throttle import NoticeThrottle
from meshnode.util.log_events import LogEvent, log_event

logger = logging.getLogger("meshnode.net")

_RETIRED = "the site is retired"
# Nothing proves the move, because only the new mesh can verify that device's signature.
_MOVED = "the device answers for another mesh"
_FOLLOW = (
    f"{_MOVED}. If you have moved it there, follow it: run `meshnode invite` on it, and "
    "`meshnode join INVITE --merge --leave-members` here"
)


class _Dial(msgspec.Struct, frozen=True):
    expect_site: bytes | None
    opened: asyncio.Future[Link]
    on_proven: Callable[[], None] | None


class _Authenticated(msgspec.Struct, frozen=True):
    peer: AuthenticatedPeer
    alpn: str
    admission: Admission
    own_spki: bytes


async def await_dial(opened: asyncio.Future[Link], seconds: float, close: Callable[[CloseCode, str], None]) -> Link:
    """Wait for a dial's link. After a TimeoutError or a cancellation, `close` keeps the handshake from going on."""
    try:
        async with asyncio.timeout(seconds):
            return await opened
    finally:
        if not opened.done() or opened.cancelled():
            close(CloseCode.DONE, "the connection attempt was cancelled")


class Authenticator:
    """Creates a link for each accepted connection and closes the others with the appropriate code."""

    def __init__(
        self,
        own_site: bytes,
        instance: bytes,
        config: EndpointConfig,
        *,
        admit: Admit,
        on_link: Callable[[Link], None],
        on_notice: OnNotice,
        counts: EndpointCounts | None = None,
    ) -> None:
        self.counts = counts or EndpointCounts()
        self.config = config
        self.instance = instance
        self.on_member: Callable[[Link], None] = lambda link: None  # called even if the link is a duplicate
        self._own_site = own_site
        self._notices = NoticeThrottle(on_notice, asyncio.get_running_loop().time, config.notice_interval_s)
        self._admit = admit
        self._on_link = on_link
        self._unadmitted: dict[Connection, None] = {}
        self._deadlines: dict[Connection, asyncio.TimerHandle] = {}  # until a connection is admitted
        self._dials: dict[Connection, _Dial] = {}
        self._awaiting_confirmation: dict[Connection, _Authenticated] = {}
        self._links: dict[Connection, Link] = {}
        self.links = LinkRegistry(own_site, config, self._notices, self._hand_over)

    @property
    def handshaking(self) -> int:
        return len(self._unadmitted)

    def is_at_handshake_limit(self, source: str) -> bool:
        """Return whether this IP address has reached its limit of unadmitted connections.

        Only connections validated by a Retry count. Otherwise spoofed packets could lock the address's owner out.
        """
        most = self.config.handshakes_per_address
        return len(self._unadmitted) >= most and self._counts_by_host()[source] >= most

    def _counts_by_host(self) -> Counter[str]:
        return Counter(pending.source for pending in self._unadmitted if pending.address_proven)

    def stop(self) -> None:
        self.links.stop()

    def track_incoming(self, connection: Connection) -> None:
        if len(self._unadmitted) >= self.config.handshakes:
            self._notices.post("handshakes", "", f"more than {self.config.handshakes} concurrent handshakes")
            by_host = self._counts_by_host()
            # `max` returns the first match, which is the oldest connection of the busiest address.
            oldest = max(self._unadmitted, key=lambda pending: by_host[pending.source])
            if oldest.usable:  # authenticated, so it is given a reason
                oldest.close(CloseCode.LIMIT, "too many connections from non-members")
                del self._unadmitted[oldest]
            else:
                oldest.abandon("dropped for a newer handshake")
        self._unadmitted[connection] = None
        self._set_deadline(connection, self.config.handshake_s, None, "the handshake took too long")

    def transfer(self, connection: Connection, other: Authenticator) -> None:
        """Leave an incoming connection to another authenticator, before its peer is authenticated."""
        self._cancel_deadline(connection)
        self._unadmitted.pop(connection, None)
        other.track_incoming(connection)

    def track_dial(
        self, connection: Connection, site: bytes | None, on_proven: Callable[[], None] | None
    ) -> asyncio.Future[Link]:
        """Track a dial to `site` and return its future link. `on_proven` is called once the peer is authenticated."""
        opened: asyncio.Future[Link] = asyncio.get_running_loop().create_future()
        self._dials[connection] = _Dial(site, opened, on_proven)
        return opened

    def on_authentication_failed(self, connection: Connection, error: TransportError) -> None:
        code = error.code or CloseCode.NOT_AUTHENTICATED
        dial = self._dials.get(connection)
        if error.site and dial is not None and dial.expect_site == error.site:
            connection.close(code, str(error))
            self._notices.post(MEMBER_MOVED, error.site, f"{short_text(error.site)} at {connection.host}: {_FOLLOW}")
            self._fail_dial(connection, code, _MOVED)
        else:
            self._refuse(connection, None, code, str(error))

    def on_authenticated(self, connection: Connection, peer: AuthenticatedPeer, alpn: str, own_spki: bytes) -> None:
        """Decide on a peer. Accept an incoming connection now, and an outgoing one when the peer confirms it."""
        dial = self._dials.get(connection)  # None for an incoming connection
        if dial is not None and dial.expect_site not in (None, peer.site):
            self._refuse(connection, peer, CloseCode.NOT_AUTHENTICATED, "another site answers at that address")
        elif peer.site == self._own_site:
            self._refuse_self(connection, peer)
        else:
            admission = self._classify(peer.site, peer.public_key, alpn, connection.opened_by_us)
            # A retired device that dials in to sync is accepted, so that it can be sent the proof of its retirement.
            if admission is Admission.RETIRED and (alpn in PAIRING_ALPNS or connection.opened_by_us):
                self._refuse(connection, peer, CloseCode.RETIRED, _RETIRED)
            elif admission is Admission.REFUSED:
                self._refuse(connection, peer, CloseCode.NOT_AUTHENTICATED, "refused")
            elif connection.opened_by_us:
                self._awaiting_confirmation[connection] = _Authenticated(peer, alpn, admission, own_spki)
            else:
                self._accept(connection, _Authenticated(peer, alpn, admission, own_spki))

    def confirmed(self, connection: Connection) -> None:
        """Create the link for an outgoing connection that the peer has accepted."""
        proven = self._awaiting_confirmation.pop(connection, None)
        if proven is not None:
            self._accept(connection, proven)

    def keep(self, link: Link) -> None:
        """Protect a pairing link from eviction by new handshakes. Its deadline still applies."""
        self._unadmitted.pop(link.connection, None)

    def recheck(self) -> None:
        """Close the links of sites that are no longer active members."""
        for link in self.links.live():
            admission = self._classify(link.site, link.public_key, link.alpn, link.opened_by_us)
            if admission is Admission.RETIRED:
                link.close(CloseCode.RETIRED, _RETIRED)
            elif admission is not Admission.MEMBER:
                link.close(CloseCode.NOT_A_MEMBER, "the device is no longer a member")

    def ended(self, connection: Connection, ending: CloseInfo) -> None:
        """Forget a closed connection and fail its pending dial. Without a link, count it as a failed handshake."""
        self._cancel_deadline(connection)
        was_unadmitted = connection in self._unadmitted
        self._unadmitted.pop(connection, None)
        self._awaiting_confirmation.pop(connection, None)
        link = self._links.pop(connection, None)
        dial = self._dials.pop(connection, None)
        if dial is not None and not dial.opened.done():
            text, site = f"{connection.remote_address}: {describe_close(ending)}", link.site if link else None
            dial.opened.set_exception(TransportError(text, ending.code, site, ours=ending.local, reason=ending.reason))
        if link is not None:
            if not link.admitted and ending.local and ending.code is CloseCode.NOT_A_MEMBER:
                self._notices.post("not-a-member", link.site, f"{short_text(link.site)} is not a member")
            self.links.ended(link)
            return
        self.counts.handshake(outcome_of(ending.code), opened_by_us=connection.opened_by_us)
        # Refusals, which have a code, post their own notice. Stray packets and dialers that gave up need none.
        if was_unadmitted and ending.code is None and not ending.abandoned and connection.answered:
            self._notices.post("handshake-failed", connection.host, f"{connection.host}: {ending.reason}")

    def _classify(self, site: bytes, public_key: bytes, alpn: str, opened_by_us: bool) -> Admission:
        """Ask the node whether a site is a member, and refuse the site if that raises."""
        if alpn in PAIRING_ALPNS and opened_by_us:
            # This node is joining and knows no members yet. The pairing handshake verifies the peer (protocol §10).
            return Admission.UNKNOWN
        try:
            return self._admit(site, public_key, alpn)
        except Exception:
            log_event(logger, logging.ERROR, LogEvent.FAULT, trace=True, work=f"admitting {short_text(site)}")
            return Admission.REFUSED

    def _accept(self, connection: Connection, proven: _Authenticated) -> None:
        """Create a connection's link. A non-member's closes at a deadline unless it is admitted first."""
        link = Link(
            connection,
            proven.peer,
            own_spki=proven.own_spki,
            alpn=proven.alpn,
            admitted=proven.alpn not in PAIRING_ALPNS and proven.admission is Admission.MEMBER,
            on_admitted=self._register_member_link,
            on_boot=self.links.boot_known,
        )
        self._links[connection] = link
        self.counts.handshake("accepted", opened_by_us=connection.opened_by_us)
        connection.use(link)  # its streams are delivered to the link from now on
        dial = self._dials.get(connection)
        if dial is not None and dial.on_proven is not None:
            dial.on_proven()
        if link.admitted:
            self._register_member_link(link)
        elif link.alpn in PAIRING_ALPNS:
            self._set_deadline(connection, self.config.pairing_s, CloseCode.NOT_AUTHENTICATED, "pairing timed out")
            self._hand_over(link)
        elif proven.admission is Admission.RETIRED:  # the node sends the retirement records before closing
            self._set_deadline(connection, self.config.introduce_s, CloseCode.RETIRED, _RETIRED)
            self._post_refused(connection, proven.peer, CloseCode.RETIRED, _RETIRED)
            self._hand_over(link)
        else:
            reason = "not a member, and no membership records were presented"
            self._set_deadline(connection, self.config.introduce_s, CloseCode.NOT_A_MEMBER, reason)
            self._hand_over(link)

    def _register_member_link(self, link: Link) -> None:
        self._cancel_deadline(link.connection)
        self._unadmitted.pop(link.connection, None)
        self.on_member(link)
        self.links.enter(link)

    def _set_deadline(self, connection: Connection, seconds: float, code: CloseCode | None, reason: str) -> None:
        """Close a connection with `code` after `seconds`, or abandon it if that is None. Replaces its last deadline."""
        self._cancel_deadline(connection)
        end = connection.abandon if code is None else partial(connection.close, code)
        self._deadlines[connection] = asyncio.get_running_loop().call_later(seconds, end, reason)

    def _cancel_deadline(self, connection: Connection) -> None:
        if (timer := self._deadlines.pop(connection, None)) is not None:
            timer.cancel()

    def _hand_over(self, link: Link) -> None:
        """Give a link to the node, or tell it that one it has is now live. Then complete the dial, if any."""
        try:
            if link.handed_over:  # as a non-member's link, which has since been admitted
                link.on_live()
            else:
                self._on_link(link)
        except Exception:
            log_event(logger, logging.ERROR, LogEvent.FAULT, trace=True, work=f"taking over {link!r}")
            link.close(CloseCode.INTERNAL, "internal error")
        # The node has set its callbacks, so the bytes buffered until now can be delivered.
        link.hand_over()
        dial = self._dials.get(link.connection)
        if dial is not None and not dial.opened.done() and not link.connection.closing:
            dial.opened.set_result(link)

    def _refuse_self(self, connection: Connection, peer: AuthenticatedPeer) -> None:
        """Refuse a peer with this node's site id: this process, or a second copy of the device (protocol §8.8)."""
        if peer.instance == self.instance:
            connection.close(CloseCode.DUPLICATE, "this node dialed itself")
            self._fail_dial(connection, CloseCode.DUPLICATE, "that address is this node itself", peer.site)
        else:
            self._refuse(connection, peer, CloseCode.TWIN, "another running process uses this device's identity")

    def _refuse(self, connection: Connection, peer: AuthenticatedPeer | None, code: CloseCode, reason: str) -> None:
        connection.close(code, reason)
        self._post_refused(connection, peer, code, reason)
        self._fail_dial(connection, code, reason, None if peer is None else peer.site)

    def _post_refused(
        self, connection: Connection, peer: AuthenticatedPeer | None, code: CloseCode, reason: str
    ) -> None:
        """Post a notice of a refusal. It is rate-limited by site, or by host if the peer did not authenticate."""
        where = connection.host
        who = where if peer is None else f"{short_text(peer.site)} at {where}"
        kind = code.name.lower().replace("_", "-")
        self._notices.post(kind, where if peer is None else peer.site, f"{who}: {reason}")

    def _fail_dial(self, connection: Connection, code: CloseCode, reason: str, site: bytes | None = None) -> None:
        dial = self._dials.get(connection)
        if dial is not None and not dial.opened.done():
            dial.opened.set_exception(TransportError(f"{connection.remote_address}: {reason}", code, site))
