"""What this node asks of its peers: durable until it is answered (profile §8, "Requests")."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from meshnode.limits import REQUESTS_PER_PEER
from meshnode.model.scope import WILDCARD
from meshnode.store.delivery.inbound import read_request
from meshnode.store.log import history_requests, watermarks
from meshnode.store.sqlite.database import Tx
from meshnode.wire.frames import REQUEST_ID_BYTES, WHAT_SITE, WHAT_TABLE, Request, encode_frame

if TYPE_CHECKING:  # read-only commands must not load the engine
    from meshnode.engine.core.context import Context


def request_tables_again(context: Context, tx: Tx, tables: Sequence[tuple[str, str]], *, covering: bool) -> int:
    """Request tables from every unretired peer that has ever sent data. Return the number of peers asked.

    Other peers start from genesis anyway. An earlier request for the same table is replaced, because part of its answer
    may have been dropped here. Too many tables become one wildcard request.

    With `covering`, only the events that the current rows depend on are requested. Previously rejected events may not
    be among them, so watermarks stop waiting for those.
    """
    senders = history_requests.peers_that_sent(tx) if tables else []
    peers = [no for no in senders if context.membership.retired(context.sites.site_of(tx, no)) is None]
    if len(tables) > REQUESTS_PER_PEER // 2:
        tables = [(WILDCARD, WILDCARD)]
    for schema, table in tables:
        cancel_table_request(tx, schema, table)
        if covering:
            watermarks.reset_groups(tx, schema, table)
        for peer_no in peers:
            request = table_request(context, schema, table, covering=covering)
            history_requests.add_request(tx, request.id, peer_no, encode_frame(request))
    return len(peers)


def table_request(context: Context, schema: str, table: str, *, covering: bool) -> Request:
    return Request(
        id=context.env.random_bytes(REQUEST_ID_BYTES),
        what=WHAT_TABLE,
        schema=schema,
        table=table,
        covering=covering or None,
    )


def site_request(context: Context, site: bytes) -> Request:
    return Request(id=context.env.random_bytes(REQUEST_ID_BYTES), what=WHAT_SITE, site=site)


def request_site(context: Context, tx: Tx, peer_no: int, site: bytes) -> None:
    """Request a site's events from one peer, unless that request is already pending."""
    _request_once(tx, peer_no, site_request(context, site))


def request_everything(context: Context, tx: Tx, peer_no: int) -> None:
    """Request a peer's whole log after a restore, when only relayed events can be missing from its stream."""
    _request_once(tx, peer_no, table_request(context, WILDCARD, WILDCARD, covering=False), restored=True)


def request_history(context: Context, tx: Tx, peer_no: int) -> None:
    """Request a peer's whole log when any event may be missing, including the peer's own."""
    _request_once(tx, peer_no, table_request(context, WILDCARD, WILDCARD, covering=False))


def _request_once(tx: Tx, peer_no: int, wanted: Request, *, restored: bool = False) -> None:
    """Store a request. If an equal one is pending, reuse it and widen what it marks as incomplete."""
    for request_id, number, body in history_requests.requests(tx):
        request = read_request(body) if number == peer_no else None
        if request is not None and replace(request, id=wanted.id) == wanted:
            if not restored:
                history_requests.mark_peer_incomplete(tx, request_id)
            return
    history_requests.add_request(tx, wanted.id, peer_no, encode_frame(wanted), restored=restored)


def cancel_table_request(tx: Tx, schema: str, table: str) -> None:
    """Withdraw all requests for exactly this table."""
    for request_id, _, _ in _table_requests(tx, schema, table):
        history_requests.remove_request(tx, request_id)


def cancel_peer_request(tx: Tx, peer_no: int, schema: str, table: str) -> None:
    """Withdraw a covering request to one peer. A request for the full history stays, because it asks for more."""
    for request_id, number, request in _table_requests(tx, schema, table):
        if number == peer_no and request.covering:
            history_requests.remove_request(tx, request_id)


def _table_requests(tx: Tx, schema: str, table: str) -> Iterator[tuple[bytes, int, Request]]:
    for request_id, peer_no, body in history_requests.requests(tx):
        request = read_request(body)
        if request is not None and (request.what, request.schema, request.table) == (WHAT_TABLE, schema, table):
            yield request_id, peer_no, request


def covers(request: Request | None, site: bytes, schema: str, table: str) -> bool:
    """Return whether a request includes this group. An unreadable request (None) includes all groups."""
    if request is None:
        return True
    if request.what == WHAT_SITE:
        return request.site == site
    return request.schema in (WILDCARD, schema) and request.table in (WILDCARD, table)
