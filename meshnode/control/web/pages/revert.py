"""The preview of a revert, and the action that confirms it.

The preview is not live: the confirmation carries its time and log position, so it applies to what the user saw.
"""

from __future__ import annotations

from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from meshnode.api.views.common import Values
from meshnode.api.views.history import RevertReport
from meshnode.control.web.display.cell_changes import display_changes
from meshnode.control.web.display.local_time import parse_local_time
from meshnode.control.web.display.site_labels import SiteLabels
from meshnode.control.web.display.texts import count, shown
from meshnode.control.web.display.values import address, display_value, key_of, key_token
from meshnode.control.web.page_context import Context, Form, Page, Query, Web, action_response
from meshnode.control.web.pages.rows import table_named
from meshnode.errors import BusyError, UsageError


async def _preview(web: Web, query: Query) -> Context:
    table = (await table_named(web, query)).table
    chosen = {name: query.get(name, "") for name in ("table", "key", "to", "by")}
    key, report, problem = _key(query), None, ""
    if chosen["to"]:
        try:
            to_ms = parse_local_time(chosen["to"], web.now_ms())
            report = await web.operations.preview_revert(table, key, to_ms=to_ms, by=chosen["by"] or None)
        except (UsageError, BusyError) as error:
            problem = str(error)
    return {
        "title": f"Revert {'a row of ' if key else ''}{shown(table)}",
        "chosen": chosen,
        "back": _back(query),
        "devices": SiteLabels(await web.reads.status()).all,
        "problem": problem,
        "report": report,
        "summary": "" if report is None else _summary(report),
        "lines": [
            (each, [display_value(value) for value in each.key.values()], display_changes(each.changes),
             address("/tables/row", table=table, key=key_token(each.key)))
            for each in (report.rows if report else ())
        ],
    }  # fmt: skip


async def confirm(web: Web, request: Request, form: Form) -> Response:
    """Write the previewed revert."""
    to_ms, position = _number(form, "to_ms"), _number(form, "position")
    report = await web.operations.revert(
        form.get("table", ""), _key(form), to_ms=to_ms, by=form.get("by") or None, previewed=position
    )
    web.reads.invalidate()
    reasons = dict.fromkeys([*(each.reason for each in report.rows if each.reason), *report.warnings])
    text = f"Reverted {count(report.changed, 'row')}: {_summary(report)}."
    text += f" Note: {'; '.join(reasons)}." if reasons else ""
    return action_response(web, request, text, kind="info", back=_back(form))


def _summary(report: RevertReport) -> str:
    counts = {name: getattr(report, name) for name in ("restored", "updated", "deleted", "skipped")}
    return ", ".join(f"{number:,} {name}" for name, number in counts.items() if number) or "no changes"


def _key(fields: Query) -> Values | None:
    return key_of(fields["key"]) if fields.get("key") else None


def _back(fields: Query) -> str:
    key = fields.get("key", "")
    return address("/tables/row" if key else "/tables/rows", table=fields.get("table", ""), key=key)


def _number(form: Form, name: str) -> int:
    text = form.get(name, "")
    if not (text.isascii() and text.isdigit() and len(text) <= 18):
        raise UsageError("preview the revert before confirming it")
    return int(text)


PAGE: Final = Page("revert", "Revert", "", path="/tables/revert", context=_preview, under="tables")
