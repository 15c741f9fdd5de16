"""The preview of a revert, and the action that confirms it.

The preview is not live: the confirmation carries its time and log position, so it applies to what the user saw.
"""

from typing import Any, Final

from starlette.requests import Request
from starlette.responses import Response

from meshnode.api.times import parse_time
from meshnode.api.views.history import RevertReport
from meshnode.control.web.display.roster import SiteLabels
from meshnode.control.web.display.texts import parse_number, shown
from meshnode.control.web.display.values import address, display_changes, display_value, key_of, key_token
from meshnode.control.web.page_context import OVERVIEW, Context, Form, Page, Query, Web, action_response
from meshnode.control.web.pages.rows import table_named
from meshnode.errors import BusyError, UsageError

_SCOPE: Final = ("table", "key", "by", "file", "transaction")


async def _table_preview(web: Web, query: Query) -> Context:
    table = (await table_named(web, query)).table
    title = f"Revert {'a row of ' if query.get('key') else ''}{shown(table)}"
    return {**await _preview(web, query), "title": title, "path": PAGE.url}


async def _undo_preview(web: Web, query: Query) -> Context:
    title = "Undo a change" if query.get("transaction") else "Undo everything since a time"
    context = await _preview(web, query)
    if query.get("transaction") and context["whole_files"]:
        title = "Go back to a version"
    return {**context, "title": title, "path": UNDO_PAGE.url}


async def _preview(web: Web, query: Query) -> Context:
    """Return the variables of the revert form, with a preview once the URL names a time or a transaction."""
    chosen, status = {name: query.get(name, "") for name in (*_SCOPE, "to")}, await web.reads.status()
    scope, report, problem = _scope(query), None, None
    if chosen["to"] or chosen["transaction"]:
        try:
            to_ms = parse_time(chosen["to"], web.now_ms()) if chosen["to"] else None
            report = await web.operations.preview_revert(**scope, to_ms=to_ms)
        except (UsageError, BusyError) as error:
            problem = error
    rows = report.rows if report else []
    return {
        "chosen": chosen,
        "back": _back(query),
        "devices": SiteLabels(status).all,
        "files": status.files,
        "problem": problem,
        "report": report,
        "summary": "" if report is None else _heading(report),
        "whole_files": [(each.label or each.key["file"], each.file) for each in rows if each.file],
        "more": report.changed + report.skipped - len(rows) if report else 0,
        "lines": [
            (each, [display_value(value) for value in each.key.values()], display_changes(each.changes),
             each.table and address("/tables/row", table=each.table, key=key_token(each.key)))
            for each in rows if not each.file
        ],
    }  # fmt: skip


async def confirm(web: Web, request: Request, form: Form) -> Response:
    to_ms = None if form.get("transaction") else _number(form, "to_ms")
    report = await web.operations.revert(**_scope(form), to_ms=to_ms, previewed=_number(form, "position"))
    reasons = dict.fromkeys([*(each.reason for each in report.rows if each.reason), *report.warnings])
    text = f"Reverted {report.changed_text}: {_summary(report)}."
    text += f" Note: {'; '.join(reasons)}." if reasons else ""
    return action_response(web, request, text, kind="info", back=_back(form))


def _heading(report: RevertReport) -> str:
    has_only_files = 0 < report.files == report.changed + report.skipped
    return report.changed_text if has_only_files else _summary(report)


def _summary(report: RevertReport) -> str:
    counts = {name: getattr(report, name) for name in ("restored", "updated", "deleted", "skipped")}
    return ", ".join(f"{number:,} {name}" for name, number in counts.items() if number) or "no changes"


def _scope(fields: Query) -> dict[str, Any]:
    """Return the arguments that say what to revert, from the fields that are filled in. A key arrives as JSON."""
    return {name: key_of(fields[name]) if name == "key" else fields[name] for name in _SCOPE if fields.get(name)}


def _back(fields: Query) -> str:
    """Return the URL of what is being reverted: the row, the table, or else the Activity page."""
    if not fields.get("table"):
        return "/activity"
    key = fields.get("key", "")
    return address("/tables/row" if key else "/tables/rows", table=fields.get("table", ""), key=key)


def _number(form: Form, name: str) -> int:
    """Return a number that the preview put into the confirmation form. Raises UsageError if it is missing."""
    if (number := parse_number(form.get(name, ""))) is None:
        raise UsageError("preview the revert before confirming it")
    return number


PAGE: Final = Page("revert", "Revert", "", path="/tables/revert", context=_table_preview, under=OVERVIEW)
UNDO_PAGE: Final = Page("undo", "Undo", "", path="/activity/undo", context=_undo_preview, under="activity")
