"""Listing and resolving conflicts."""

import argparse
import asyncio
import sys
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack

from meshnode.api.interface import CONFLICTS_PER_PAGE, Operations
from meshnode.api.json_values import parse_value
from meshnode.api.times import local_iso, local_text
from meshnode.api.views.conflicts import (
    CardChoice,
    CardField,
    ConflictCard,
    ConflictReceipt,
    ConflictView,
    SettleReceipt,
)
from meshnode.cli import connect
from meshnode.cli.arguments import argument, flag, has_subcommands, number, one_of, subcommand
from meshnode.cli.output import message, print_many, print_note, print_result, printable
from meshnode.cli.progress import progress
from meshnode.errors import UsageError
from meshnode.model.formatting import first_names, key_text, pluralize

_SHORT = 8  # digits of a conflict id in table output
_TABLES_NAMED = 8
_VERSIONS = "meshnode-versions"  # the table of a whole file
_PROGRESS_S = 0.5  # between two counts of the open conflicts
_ID_HELP = "the conflict id, its first eight digits, or a content id"
_LIMIT_HELP = f"show the latest N (default: 100, at most {CONFLICTS_PER_PAGE})"


@argument("--table", metavar="NAME", help="only conflicts in this table")
@argument("--content-id", metavar="ID", help="only conflicts about the row with this content id or key")
@flag("--all", "include resolved and acknowledged conflicts")
@number("--limit", int, 0, CONFLICTS_PER_PAGE, default=100, metavar="N", help=_LIMIT_HELP)
@has_subcommands(required=False)
async def run_conflicts(options: argparse.Namespace) -> None:
    """List and resolve conflicts: changes by two devices that could not be combined.

    One side is shown, and the other is kept until you decide. With a whole file, each device keeps its own side. An
    adopted file also has a conflict for each row that it hides to keep its constraints. Conflicts with one cause, or
    between the same transactions, are listed under one ID, which can be shortened to eight digits. The time is that of
    the later write.

    `conflicts show ID` marks the clashing column with * and differing text as {+this+}, and says what each choice does.
    `conflicts resolve ID --choose CHOICE` makes that choice for every conflict under the ID. `--prefer DEVICE` takes
    that device's side in the one conflict, and `--value JSON` writes a value of your own. With `--every` in place of
    the ID, it decides up to 1,000 open conflicts. `conflicts acknowledge ID` changes no data, and dismisses the
    conflict on this device.

    In a table with an origin key, such as those of `meshnode.memory`, each device has its own version of a row.
    Versions that differ are a conflict on every device until you prefer one there:
    `conflicts resolve CONTENT_ID --prefer DEVICE`.
    """
    async with connect.open_for_reading(options) as operations:
        conflicts = await operations.conflicts(
            options.table, everything=options.all, limit=options.limit, content_id=options.content_id
        )
        if options.as_json:
            print_many(conflicts, options.output)
            return
        is_cut = 0 < len(conflicts) == options.limit
        total = (await operations.status()).conflicts.cards if is_cut else 0
    for first, *rest in _by_cause(conflicts):
        when = local_iso(max(first.ours.hlc, first.theirs.hlc)[0])
        print(printable(f"{first.id[:_SHORT]}  {first.table} {first.row_name or key_text(first.key)}  {when}"))
        cells = {(each.table, each.content_id, each.column) for each in (first, *rest) if each.column}
        for each in (first, *rest):
            subject = f"{each.id[:_SHORT]} {each.row_name}: " if len(cells) > 1 else ""
            print(printable(f"  {subject}{each.summary or each.detail or each.column or each.kind}{_state(each)}"))
    if total:
        print(f"\n{pluralize(total, 'open conflict')} in all. Only the latest {options.limit:,} lines are listed.")
    if conflicts:
        print(message("\nTo compare the versions and see the choices: `meshnode conflicts show ID`"))
    elif options.limit:  # with --limit 0, an empty list proves nothing
        print("No conflicts." if options.all else "No open conflicts.")


@subcommand(run_conflicts, "show")
@argument("id", metavar="ID", help=_ID_HELP)
def _show(options: argparse.Namespace) -> None:
    """Compare a conflict's versions, and list the choices."""
    # The choices depend on the engine, so this opens the node for writing.
    (card,) = connect.write(options, "conflicts show", lambda node: node.explain_conflicts([options.id]))
    print_result(card, options.output, "\n".join(map(printable, _card_lines(card))), has_values=True)


@subcommand(run_conflicts, "resolve")
@argument("id", metavar="ID", nargs="?", help=_ID_HELP)
@flag("--every", "decide the latest 1,000 open conflicts, where the choice fits")
@argument("--table", metavar="NAME", default=argparse.SUPPRESS, help="with --every: only this table")
@one_of(
    argument("--choose", metavar="NAME", help="a choice from `conflicts show`, or `current` to keep what is shown"),
    argument("--prefer", metavar="NAME", help="the device whose value to keep: name or id"),
    argument("--value", metavar="JSON", help="a value of your own, such as 12, null or '\"some text\"'"),
    required=True,
)
async def _resolve(options: argparse.Namespace) -> int:
    """Decide one conflict, or up to 1,000 that are open."""
    if (options.id is None) != options.every:
        raise UsageError("give either a conflict's ID or --every")
    if options.every or options.choose is not None:
        return _print_settled(await _resolve_by_cause(options), options.output)
    async with connect.open_for_writing(options, "conflicts resolve") as operations:
        if options.value is not None:
            receipt = await operations.resolve_conflict(options.id, value=_parse_user_value(options.value))
        else:
            receipt = await _prefer(operations, options)
    chosen = f"{options.prefer}'s version" if options.value is None else "your value"
    text = f"Conflict {receipt.id[:_SHORT]} is {receipt.status}. Chosen: {chosen}. {receipt.note or ''}"
    print_result(receipt, options.output, printable(text.strip()), has_values=True)
    # Resolving two writes to one cell creates no event if the chosen value was already current.
    if receipt.event is None and receipt.kind == "write" and not options.as_json:
        print("That value was already current, so the row is unchanged.")
    return 0


@subcommand(run_conflicts, "acknowledge")
@argument("id", metavar="ID", help="the conflict id, or its first eight digits")
def _acknowledge(options: argparse.Namespace) -> None:
    """Dismiss a conflict on this device, and keep the current value. Other devices still list it."""
    receipt = connect.write(options, "conflicts acknowledge", lambda node: node.acknowledge_conflict(options.id))
    print_result(receipt, options.output, f"Conflict {receipt.id[:_SHORT]} is dismissed on this device.")


async def _prefer(operations: Operations, options: argparse.Namespace) -> ConflictReceipt:
    """Resolve one conflict, and warn if that leaves part of its transactions undecided, or causes another conflict."""
    before = await operations.conflicts() if not options.as_json else []
    receipt = await operations.resolve_conflict(options.id, prefer=options.prefer)
    after = await operations.conflicts() if before else []
    card = {each.id for group in _by_cause(before) if receipt.id in (one.id for one in group) for each in group}
    if len(card) > 1 and (rest := [each.id[:_SHORT] for each in after if each.id in card]):
        text = f"Its card still has {pluralize(len(rest), 'open conflict')}: see `meshnode conflicts show {rest[0]}`."
        print_note(text)
    rows, known = [(each.table, each.key) for each in before if each.id == receipt.id], {each.id for each in before}
    if new := [each.id[:_SHORT] for each in after if (each.table, each.key) in rows and each.id not in known]:
        print_note(f"The row now has a new conflict: see `meshnode conflicts show {new[0]}`.")
    return receipt


async def _resolve_by_cause(options: argparse.Namespace) -> list[SettleReceipt]:
    """Apply a choice to all conflicts that share the given one's cause, or with `--every` to all open ones."""
    if options.value is not None:
        raise UsageError("--value resolves one conflict: give its ID instead of --every")
    async with connect.open_for_writing(options, "conflicts resolve") as operations:
        conflicts = await operations.conflicts(options.table, content_id=options.content_id) if options.every else []
        ids = [each.id for card in _by_cause(conflicts) for each in card] if options.every else [options.id]
        total = (await operations.status()).conflicts.certain
        work = asyncio.ensure_future(operations.settle_conflicts(ids, choice=options.choose, prefer=options.prefer))
        with progress("Deciding", "decided", transient=True) as advance, ExitStack() as stack:
            stack.callback(work.cancel)
            while not (await asyncio.wait([work], timeout=_PROGRESS_S))[0]:
                decided = max(0, total - (await operations.status()).conflicts.certain)
                advance(decided, total, decided)
        if len(conflicts) == CONFLICTS_PER_PAGE:
            print(f"These were the latest {len(conflicts):,} conflicts. Run it again for the rest.", file=sys.stderr)
        return work.result()


def _parse_user_value(text: str) -> object:
    try:
        return parse_value(text)
    except UsageError as error:
        raise UsageError(f"--value takes a JSON value, with text in double quotes: {error}") from error


def _by_cause(conflicts: Sequence[ConflictView]) -> list[list[ConflictView]]:
    """Group conflicts by cause. Rows that are hidden only for lack of a parent come last, after the cause itself."""
    groups = defaultdict(list)
    for each in conflicts:
        groups[each.group].append(each)
    return [sorted(group, key=lambda each: each.kind == "orphan") for group in groups.values()]


def _state(conflict: ConflictView) -> str:
    """Return the suffix of a conflict's line: how it was closed, or that it is only a possible conflict."""
    if conflict.preferred:  # one device's version was chosen, in a table with an origin key
        side = conflict.ours if conflict.shown == "ours" else conflict.theirs
        return f" (preferred {side.name or side.site[:_SHORT]})"
    if conflict.status != "open":
        return f" ({conflict.status})"
    # A conflict is only possible, not certain, when one author may have seen the other's write.
    return "" if conflict.certainty == "certain" else " (possible)"


def _print_settled(receipts: Sequence[SettleReceipt], output: str | None) -> int:
    """Print the outcome for each cause. Return exit code 1 if any was left undecided."""
    if output in ("json", "jsonl"):
        print_many(receipts, output)
    else:
        lines = (f"{each.title}. {'Chosen' if each.settled else 'Left as it is'}: {each.text}." for each in receipts)
        print("\n".join(map(printable, lines)) or "No open conflicts.")
    return 0 if all(each.settled for each in receipts) else 1


def _card_lines(card: ConflictCard) -> Iterator[str]:
    """Yield the output of `conflicts show`: each side, then each choice."""
    yield f"{card.title} ({'whole file' if card.table.endswith(_VERSIONS) else f'table {card.table}'}, {card.status})"
    yield card.summary
    for side in card.sides:
        when = f", {local_text(side.written_ms)}" if side.written_ms else ""
        yield from ("", f"{side.heading}{when}{' (shown now)' if side.shown else ''}")
        if side.summary:
            yield f"  {side.summary}"
        for field in side.highlights or side.fields:
            yield from _field_lines(field)
        if side.highlights:
            tables = first_names([each.column for each in side.fields], _TABLES_NAMED)
            yield f"  All changes are in {tables}. Add `--output json` for the details."
        if side.note:
            yield f"  {side.note}"
        if side.version:
            yield f"  To look inside: {message(f'`meshnode history {side.version} --save PATH`')}"
    for choice in card.choices:
        yield from ("", choice.label)
        if choice.unavailable:
            yield f"  Not possible now: {message(choice.unavailable)}."
        else:
            yield from (f"  {choice.effect}", f"  {message(_command(card, choice))}")


def _field_lines(field: CardField) -> Iterator[str]:
    """Yield a column's lines, with differing text as {+this+}, omissions in brackets, and * if it is the clash."""
    parts = (
        f" [{each.text}] " if each.omitted else f"{{+{each.text}+}}" if each.differs else each.text
        for each in field.parts
    )
    first, *rest = " ".join(filter(None, ["".join(parts), field.note and f"({field.note})"])).split("\n")
    yield f"{'*' if field.clashes else ' '} {field.column}: {first}"
    yield from (f"    {line}" for line in rest)


def _command(card: ConflictCard, choice: CardChoice) -> str:
    """Return the command line that makes a choice. The choice `value` takes a value of the user's own."""
    short = card.conflicts[0][:_SHORT]
    if choice.name == "value":
        return f"`meshnode conflicts resolve {short} --value JSON`"
    return f"`meshnode conflicts resolve {short} --choose {choice.name}`"
