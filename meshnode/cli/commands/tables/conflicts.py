"""List and resolve conflicts: concurrent writes to one cell that no merge rule has combined.

The later write wins immediately, and every device keeps both values. With an older release in the mesh, only the two
authors do, and a conflict is `possible` if acknowledgements are inconclusive. A conflict between a delete and a write
concerns the whole row and has no column. `when` is the time of the later write.

`conflicts resolve ID --prefer SITE` chooses that device's value, and `--value JSON` one of your own. Both end the
conflict on every device. `conflicts acknowledge ID` keeps the current value, and dismisses the conflict here. An ID can
be shortened to eight digits.

An adopted file also has a conflict for each row that it hides to keep its constraints. Preferring the device that wrote
the row brings it back.

In a table with an origin key, such as those of `meshnode.memory`, each device has its own version of a row. Versions
that differ are a conflict on every device until you prefer one there: `conflicts resolve CONTENT_ID --prefer SITE`.
"""

from __future__ import annotations

import argparse

from meshnode.api.interface import CONFLICTS_PER_PAGE
from meshnode.api.json_values import parse_value
from meshnode.api.views.conflicts import ConflictReceipt, ConflictView, SideView
from meshnode.cli import connect
from meshnode.cli.app_hints import with_app
from meshnode.cli.global_options import add_global_options
from meshnode.cli.output import cell, print_many, print_one, print_table, printable
from meshnode.errors import UsageError
from meshnode.model.formatting import time_text

_SHORT = 8  # digits of a conflict or site id in table output
_VALUE_CHARACTERS = 40
_NOTHING_WRITTEN = (
    "That value was already current, so the row is unchanged. If the mesh has a device with an older release, "
    "resolve the conflict on the other author's device too."
)


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--table", metavar="NAME", help="only conflicts in this table")
    parser.add_argument("--content-id", metavar="ID", help="only conflicts about the row with this content id or key")
    parser.add_argument("--all", action="store_true", help="include resolved and acknowledged conflicts")
    parser.add_argument(
        "--limit",
        type=int,
        default=100,
        metavar="N",
        help=f"show the latest N (default: 100, at most {CONFLICTS_PER_PAGE})",
    )
    actions = parser.add_subparsers(dest="action", metavar="resolve|acknowledge")
    resolving = actions.add_parser(
        "resolve", description="Choose one device's value, or your own. It is written unless it is already current."
    )
    resolving.add_argument("id", metavar="ID", help="the conflict id, its first eight digits, or a content id")
    choice = resolving.add_mutually_exclusive_group(required=True)
    choice.add_argument(
        "--prefer", metavar="SITE|NAME", help="the device whose value to keep: name, site id or short id"
    )
    choice.add_argument("--value", metavar="JSON", help="a value of your own, such as 12, null or '\"some text\"'")
    acknowledging = actions.add_parser(
        "acknowledge", description="Dismiss a conflict and keep the current value. It is not reported again."
    )
    acknowledging.add_argument("id", metavar="ID", help="the conflict id, or its first eight digits")
    for each in (resolving, acknowledging):
        add_global_options(each)


def run(options: argparse.Namespace) -> int:
    """List conflicts, or resolve or acknowledge one."""
    if options.action is not None:
        receipt = connect.run(_decide(options))
        print_one(receipt, options.output)
        if (
            options.action == "resolve"
            and receipt.event is None
            and receipt.kind == "write"
            and options.output not in ("json", "jsonl")
        ):
            print(_NOTHING_WRITTEN)
        return 0
    if not 0 <= options.limit <= CONFLICTS_PER_PAGE:
        raise UsageError(f"--limit takes a number from 0 to {CONFLICTS_PER_PAGE}")
    found = connect.run(_list(options))
    if options.output in ("json", "jsonl"):
        print_many(found, options.output)
    else:
        print_table([_row(each) for each in found], _COLUMNS)
        for each in found:
            if each.kind == "origin":
                print(_origins(each, options.app))
            elif each.detail:
                print(_explanation(each, options.app))
    return 0


_COLUMNS = ("id", "when", "table", "key", "column", "ours", "theirs", "by", "shown", "certainty", "status")


async def _list(options: argparse.Namespace) -> list[ConflictView]:
    async with connect.open_for_reading(options) as operations:
        return await operations.conflicts(
            options.table, everything=options.all, limit=options.limit, content_id=options.content_id
        )


async def _decide(options: argparse.Namespace) -> ConflictReceipt:
    async with connect.open_for_writing(options, f"conflicts {options.action}") as operations:
        if options.action == "resolve" and options.value is not None:
            return await operations.resolve_conflict(options.id, value=_own_value(options.value))
        if options.action == "resolve":
            return await operations.resolve_conflict(options.id, prefer=options.prefer)
        return await operations.acknowledge_conflict(options.id)


def _own_value(text: str) -> object:
    try:
        return parse_value(text)
    except UsageError as error:
        raise UsageError(f"--value takes a JSON value, with text in double quotes: {error}") from error


def _row(conflict: ConflictView) -> dict[str, object]:
    return {
        "id": conflict.id[:_SHORT],
        "when": time_text(max(conflict.ours.hlc, conflict.theirs.hlc)[0]),
        "table": conflict.table,
        "key": _truncate(conflict.key),
        "column": "(the row)" if conflict.column is None else conflict.column,
        "ours": _side_value(conflict, conflict.ours),
        "theirs": _side_value(conflict, conflict.theirs),
        "by": conflict.theirs.name or conflict.theirs.site[:_SHORT],
        "shown": conflict.shown,
        "certainty": conflict.certainty,
        "status": conflict.status,
    }


def _explanation(conflict: ConflictView, app: str | None) -> str:
    """Say why a row is hidden, and which command brings it back."""
    short, hidden = conflict.id[:_SHORT], conflict.theirs if conflict.shown == "ours" else conflict.ours
    if conflict.kind == "write":  # the edit has won, but the delete took the rest of the row
        hidden = conflict.ours if conflict.shown == "ours" else conflict.theirs
    text = f"{short}: {printable(conflict.detail)}"
    if conflict.kind in ("duplicate", "invalid"):
        return text
    command = f"`meshnode conflicts resolve {short} --prefer {hidden.site[:_SHORT]}`"
    return f"{text}. To show it: {with_app(command, app)}"


def _origins(conflict: ConflictView, app: str | None) -> str:
    """Name both origins and the full content ID, which the table has no room for."""
    short, sides = conflict.id[:_SHORT], (conflict.ours, conflict.theirs)
    ours, theirs = (f"{cell(side.name)} ({side.site[:_SHORT]})" for side in sides)
    text = f"{short}: {ours} and {theirs} differ on {cell(conflict.content_id)}"
    if conflict.preferred:
        return f"{text}; preferred {ours if conflict.shown == 'ours' else theirs}"
    return f"{text}. To choose: {with_app(f'`meshnode conflicts resolve {short} --prefer SITE`', app)}"


def _side_value(conflict: ConflictView, side: SideView) -> str:
    if not side.kept:
        return "(not kept)"
    if side.left_out:
        return "(large)"
    if conflict.column is None and side.value is None:
        return "(no parent)" if conflict.kind == "orphan" else "(deleted)"
    return _truncate(_distinct_part(conflict, side))


def _distinct_part(conflict: ConflictView, side: SideView) -> object:
    """Leave out the key and the columns in which two rows agree, so that the difference fits in the table."""
    row: object = side.value
    other: object = (conflict.theirs if side is conflict.ours else conflict.ours).value
    if not (isinstance(row, dict) and isinstance(other, dict)):
        return row
    return {name: value for name, value in row.items() if name not in conflict.key and other.get(name) != value} or row


def _truncate(value: object) -> str:
    text = cell(value)
    return text if len(text) <= _VALUE_CHARACTERS else f"{text[: _VALUE_CHARACTERS - 1]}…"
