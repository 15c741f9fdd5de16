"""The history section of a row's page."""

from __future__ import annotations

from typing import Final

from meshnode.control.web.display.cell_changes import display_changes
from meshnode.control.web.display.local_time import exact_time
from meshnode.control.web.display.site_labels import SiteLabels
from meshnode.control.web.display.values import address, key_of
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import Context, Fragment, Query, Web

ENTRIES: Final = 20  # per page


async def _history(web: Web, query: Query) -> Context:
    row = {"table": query.get("table", ""), "key": query.get("key", "")}
    before = query.get("before") or None
    history = await web.operations.history(row["table"], key_of(row["key"]), before=before, limit=ENTRIES)
    labels = SiteLabels(await web.reads.status())
    return {
        "history": [
            (each, labels.of(each.site), display_changes(each.changes),
             address("/tables/revert", **row, to=exact_time(each.time_ms - 1)))
            for each in history.entries
        ],
        "history_warnings": history.warnings,
        "newest": address("/tables/row", **row) if before else "",
        "older": address("/tables/row", **row, before=history.entries[-1].event) if history.more else "",
    }  # fmt: skip


FRAGMENT: Final = Fragment("history", frozenset({RefreshTrigger.CHANGES}), _history)
