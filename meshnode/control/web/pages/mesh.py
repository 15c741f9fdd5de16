"""The Overview page: what syncs and with which devices, each with one status, and what needs attention."""

from collections.abc import Iterator
from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from meshnode.admin.status.node_problems import download_text
from meshnode.admin.status.summary import problems, progress_lines, table_states
from meshnode.api.states import NEEDS_UPGRADE, STALLED, TABLES_DIFFER
from meshnode.api.views.common import Status, table_text
from meshnode.control.web.display.badges import State, badge_of
from meshnode.control.web.display.texts import asked, sentence, shown
from meshnode.control.web.live import RefreshTrigger
from meshnode.control.web.page_context import (
    OVERVIEW,
    Context,
    Form,
    Fragment,
    Page,
    Query,
    Web,
    action_response,
    changed_response,
)
from meshnode.control.web.pages.databases import databases
from meshnode.model.problems import Remedy

LINES: Final = 12  # most warnings, and most tables, that are shown
_REMEDIES: Final = {  # for the problems that have no single command, but a page that ends them
    "restart-needed": Remedy("config show"),
    "retired": Remedy("join"),
    "not-a-member": Remedy("join"),
}


async def _overview(web: Web, query: Query) -> Context:
    status = await web.reads.status()
    attention = list(attention_of(status))
    if len(attention) > LINES:
        attention[LINES:] = [State("warn", f"And {len(attention) - LINES} more.", Remedy("doctor"))]
    adopted = {table_text(file.schema, name) for file in status.files for name in file.tables}
    everything = await web.reads.tables()
    tables = [each for each in everything if each.table not in adopted]
    badges = {table: badge_of(state) for table, state in table_states(status, (t.table for t in everything)).items()}
    badges |= {each.table: State("idle", each.table_class) for each in everything if each.table_class != "shared"}
    of_all = badge_of(table_states(status, [""])[""])  # an adopted table shows only what its file's badge does not
    # Devices with a problem come first, so that they are on the first screen of a large mesh.
    peers = sorted(
        (peer for peer in status.peers if not peer.retired),
        key=lambda peer: (peer.state not in (NEEDS_UPGRADE, STALLED, TABLES_DIFFER), peer.name.casefold()),
    )
    return {
        **await databases(web, query),
        "status": status,
        "attention": attention,
        "elsewhere": {file.database: file.devices for file in status.files},
        "tables": [(each, badges[each.table]) for each in tables[:LINES]],
        "adopted": {table: badge for table, badge in badges.items() if table in adopted and badge != of_all},
        "tables_more": max(len(tables) - LINES, 0),
        "peers": [(peer, badge_of(peer.state)) for peer in peers],
        "progress": web.reads.progress.update(status),
    }


def attention_of(status: Status) -> Iterator[State]:
    """Yield the node's problems, worst first, and then advice and progress."""
    for problem in problems(status):
        remedy = _REMEDIES.get(problem.code, problem.remedy)
        yield State("bad" if problem.is_severe else "warn", f"{problem.description}.", remedy)
    if status.online and status.discovery not in ("on", "off"):  # any other value says why it is degraded
        yield State("warn", f"Discovery: {status.discovery}")
    for warning in status.warnings:
        if warning != status.clock_warning:  # already listed as a problem
            yield State("info", sentence(warning))
    if status.retired:  # a retired device no longer syncs, so it has no progress to show
        return
    if status.blobs.missing and not (status.blobs.problem or status.transfers):
        yield State("info", f"{download_text(status)} to download.")
    for line in progress_lines(status, LINES):
        yield State("info", line)


async def request_sync(web: Web, request: Request, form: Form) -> Response:
    table = form.get("table") or None
    receipt = await web.operations.request_sync(form.get("peer") or None, table=table)
    text = asked(shown(table or "everything"), len(receipt.asked), sum(each.linked for each in receipt.asked))
    back = "/tables" if table else "/doctor" if form.get("back") == "/doctor" else "/connections"
    return action_response(web, request, text, back=back)


async def _set_online(web: Web, request: Request, form: Form) -> Response:
    await web.operations.set_online(online := form.get("online") == "yes")
    text = "Syncing has resumed." if online else "Syncing is paused."
    return changed_response(web, request, text, trigger=RefreshTrigger.TICK, back="/")


PAGE: Final = Page(
    OVERVIEW,
    "Overview",
    "m",
    path="/",
    fragments=(Fragment("mesh", frozenset({RefreshTrigger.TICK}), _overview),),
    actions={"request-sync": request_sync, "online": _set_online},
    tab="Overview",
)
