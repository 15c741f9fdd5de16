"""The Activity page: recent transactions, each with a link to the preview of undoing it."""

from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from meshnode.control.web.display.roster import SiteLabels
from meshnode.control.web.display.texts import typed_path
from meshnode.control.web.display.values import address, key_token
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import Context, Form, Fragment, Page, Query, Web, action_response


async def _transactions(web: Web, query: Query) -> Context:
    """Return the template variables for one page. A line is (transaction, its author, its rows with their URLs)."""
    page = await web.operations.activity(before=query.get("before") or None)
    labels = SiteLabels(await web.reads.status())
    return {
        "lines": [
            (
                transaction,
                labels.of(transaction.site),
                [
                    (row, row.table and address("/tables/row", table=row.table, key=key_token(row.key)))
                    for row in transaction.rows
                ],
            )
            for transaction in page.transactions
        ],
        "warnings": page.warnings,
        "is_newest": not query.get("before"),
        "older": address("/activity", before=page.transactions[-1].id) if page.more else "",
    }


async def _save(web: Web, request: Request, form: Form) -> Response:
    saved = await web.operations.save_version(form.get("version", ""), typed_path(form.get("file", "")))
    return action_response(web, request, f"Saved {', '.join(saved)}.", kind="info", back="/activity")


_LIST: Final = Fragment(
    "activity",
    frozenset({RefreshTrigger.CHANGES, RefreshTrigger.COARSE}),
    _transactions,
    is_live=lambda query: not query.get("before"),
)
PAGE: Final = Page("activity", "Activity", "a", fragments=(_LIST,), tab="Activity", actions={"save": _save})
