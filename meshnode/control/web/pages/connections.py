"""The Connections page, which opens the Advanced tab: this device's technical details, its traffic and a diagram."""

from __future__ import annotations

from typing import Final

from meshnode.control.web.display.mesh_diagram import NARROW, WIDE, members_of, picture_of, summary_of
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import ADVANCED, Context, Fragment, Page, Query, Web


async def _connections(web: Web, _query: Query) -> Context:
    status, throughput = await web.reads.status(), await web.reads.throughput()
    return {
        "status": status,
        "summary": summary_of(status),
        "pictures": [picture_of(status, throughput.of, canvas) for canvas in (WIDE, NARROW)],
        "peers": [(peer, throughput.of(peer.short)) for peer in members_of(status)],
    }


PAGE: Final = Page(
    ADVANCED,
    "Connections",
    "v",
    fragments=(Fragment("connections", frozenset({RefreshTrigger.TICK}), _connections),),
    tab="Advanced",
)
