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

if TYPE_CHECKING:  # of no use to who only reads
    from meshnode.engine.core.context import Context


def request_tables_again(context: Context, tx: Tx, tables: Sequence[tuple[str, str]], *, covering: bool) -> int:
    """Request these tables from every unretired peer that ever sent anything. Return the number of peers asked.

    `covering`: what the rows' states need is enough, their history is not wanted; what was rejected before comes only
    if it is needed, so it is not waited for any more. An earlier request for the same table may be half answered with
    what was passed over here, so it is replaced. A peer that never sent anything starts at genesis anyway. For more
    tables than one peer need remember, one for everything.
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
    """A request for a table, with an id of its own."""
    return Request(
        id=context.env.random_bytes(REQUEST_ID_BYTES),
        what=WHAT_TABLE,
        schema=schema,
        table=table,
        covering=covering or None,
    )


def site_request(context: Context, site: bytes) -> Request:
    """A request for the events of a site, with an id of its own."""
    return Request(id=context.env.random_bytes(REQUEST_ID_BYTES), what=WHAT_SITE, site=site)


def request_site(context: Context, tx: Tx, peer_no: int, site: bytes) -> None:
    """Ask one peer for a site's events, unless it is asked for them already."""
    _ask_once(tx, peer_no, site_request(context, site))


def request_everything(context: Context, tx: Tx, peer_no: int) -> None:
    """This copy was restored: ask one peer for all that it holds, unless it is asked for that already."""
    _ask_once(tx, peer_no, table_request(context, WILDCARD, WILDCARD, covering=False), restored=True)


def request_history(context: Context, tx: Tx, peer_no: int) -> None:
    """A stream goes on from what is not here: ask its peer for all that it holds, its own events included."""
    _ask_once(tx, peer_no, table_request(context, WILDCARD, WILDCARD, covering=False))


def _ask_once(tx: Tx, peer_no: int, wanted: Request, *, restored: bool = False) -> None:
    """One that a restored copy made already serves, and is doubted as well where more may be missing."""
    for request_id, number, body in history_requests.requests(tx):
        request = read_request(body) if number == peer_no else None
        if request is not None and replace(request, id=wanted.id) == wanted:
            if not restored:
                history_requests.mark_peer_incomplete(tx, request_id)
            return
    history_requests.add_request(tx, wanted.id, peer_no, encode_frame(wanted), restored=restored)


def cancel_table_request(tx: Tx, schema: str, table: str) -> None:
    """Ask nobody for exactly this table any more."""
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
    """Whether events of this group are among what a request asks for."""
    if request is None:
        return True
    if request.what == WHAT_SITE:
        return request.site == site
    return request.schema in (WILDCARD, schema) and request.table in (WILDCARD, table)
