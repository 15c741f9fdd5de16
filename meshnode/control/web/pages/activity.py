"""The Activity page: recent transactions and versions, or one whole file's, each with a link to going back."""

from typing import Final, NamedTuple

from starlette.requests import Request
from starlette.responses import HTMLResponse, Response

from meshnode.api.views.common import table_text
from meshnode.api.views.history import TransactionView
from meshnode.app_files.adoption.profiles.applications import title_of
from meshnode.control.web.display.roster import SiteLabels
from meshnode.control.web.display.texts import shown, typed_path
from meshnode.control.web.display.values import address, key_token
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import Context, Form, Fragment, Page, Query, Web, action_response
from meshnode.store.tables.whole_files import TABLE as VERSION_TABLE


class Link(NamedTuple):
    text: str
    subject: str  # completes the text for a screen reader
    url: str


async def _transactions(web: Web, query: Query) -> Context:
    """Return the template variables for one page. `versions` in the query is the mesh name of one whole file.

    A line is (transaction, its author, its rows with their URLs, its link).
    """
    schema = query.get("versions", "")
    table = table_text(schema, VERSION_TABLE) if schema else None
    page = await web.operations.activity(table, before=query.get("before") or None)
    labels = SiteLabels(await web.reads.status())
    return {
        "lines": [
            (
                transaction,
                labels.of(transaction.site),
                [(row, address("/tables/row", table=row.table, key=key_token(row.key))) for row in transaction.rows],
                _going_back(transaction),
            )
            for transaction in page.transactions
        ],
        "warnings": page.warnings,
        "is_newest": not query.get("before"),
        "newest": address("/activity", versions=schema),
        "older": address("/activity", versions=schema, before=page.transactions[-1].id) if page.more else "",
    }


async def _title(web: Web, query: Query) -> Context:
    for file in await web.reads.files():
        if file.whole and file.schema == query.get("versions"):
            return {"title": f"Versions of {shown(title_of(file.database, file.schema), 60)}"}
    return {}


def _going_back(line: TransactionView) -> Link | None:
    """Return the link to the preview of going back from a line, unless that would change nothing."""
    row, version = line.rows[0], line.version
    if version is None:
        return Link("Undo…", f"the {row.action} of {row.label}", address("/activity/undo", transaction=line.id))
    if not version.goes_back_to:
        return None
    url = address("/activity/undo", transaction=version.goes_back_to)
    return Link("Undo…" if version.is_current else "Bring back…", f"the {row.label}", url)


async def _changes(web: Web, request: Request) -> Response:
    """Compare two versions of a file that is too large for the listing to have done so."""
    query = request.query_params
    changes = await web.operations.explain_version(query.get("version", ""), since=query.get("since") or None)
    return HTMLResponse(web.render("fragments/file-changes.html", {"changes": changes}))


async def _save(web: Web, request: Request, form: Form) -> Response:
    saved = await web.operations.save_version(form.get("version", ""), typed_path(form.get("file", "")))
    return action_response(web, request, f"Saved {', '.join(saved)}.", kind="info", back="/activity")


_LIST: Final = Fragment(
    "activity",
    frozenset({RefreshTrigger.CHANGES, RefreshTrigger.COARSE}),
    _transactions,
    is_live=lambda query: not query.get("before"),
)
PAGE: Final = Page(
    "activity",
    "Activity",
    "a",
    fragments=(_LIST,),
    context=_title,
    tab="Activity",
    actions={"save": _save},
    resources={"/activity/changes": _changes},
)
