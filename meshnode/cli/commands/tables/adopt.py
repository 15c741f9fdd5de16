"""Sync an application's SQLite database as it is, including writes that any program makes with SQL.

The file is backed up in the node's home, and then gets capture triggers, two small tables and WAL mode. Tables that
cannot sync stay local and are listed with the reason. The node and the application may both keep running. Run the
command again to add tables that were left out, or to answer a question that `status` shows.

With --whole, the file syncs as a unit instead, for use on one device at a time. Nothing is added to it, and it needs
no profile. Changes on two devices are one conflict, and do not merge. Only --schema and --existing apply.

A profile states what an application assumes beyond its schema. Known applications get a shipped one, and a further
device gets the one that the others use. For another application, start from `--draft-profile`.

On a device that joined the mesh, a terminal asks whether a file with rows is new, a copy or separately used. Its rows
are compared with the mesh's once the node has caught up with a peer, and never overwrite newer data.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import sys
from collections.abc import Sequence
from pathlib import Path

from msgspec.structs import replace

from meshnode.api.interface import Operations
from meshnode.api.views.adoption import AdoptedView
from meshnode.api.views.common import SuspectView, parse_class, parse_table
from meshnode.cli import connect
from meshnode.cli.output import cell, print_one, print_warnings, printable
from meshnode.cli.progress import progress
from meshnode.cli.prompts import ask, choose, read_answer
from meshnode.errors import UsageError
from meshnode.model.formatting import pluralize, quoted

_POLL_S = 0.2
_ORIGINS = {
    "replace": "New: the application has just created it. Back it up, and give it the mesh's rows",
    "copy": "Copy of another device's file. Where they differ, the mesh wins",
    "merge": "Separate database that was in use. Add its rows to the mesh's",
    "edited": "Edited since it last synced. Sync those changes",
}
_WHOLE_ORIGINS = {
    "replace": "New or out of date. Back it up, and replace it with their version",
    "edited": "In use. If it differs, that is a conflict, and you choose which version to keep",
}


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("database", metavar="FILE", help="the application's SQLite database")
    parser.add_argument(
        "--whole", action="store_true", default=None, help="sync the file as a unit, and never merge its rows"
    )
    parser.add_argument("--dry-run", action="store_true", help="list what would sync and change, and change nothing")
    parser.add_argument(
        "--profile",
        metavar="FILE_OR_NAME",
        help="the application's profile for every device, or none (default: the mesh's, or a shipped one that fits)",
    )
    parser.add_argument(
        "--draft-profile", action="store_true", help="print a draft of a profile for the file, and change nothing"
    )
    parser.add_argument(
        "--root",
        action="append",
        default=[],
        type=_parse_root,
        metavar="NAME=DIR",
        help="this device's folder for the paths that the profile stores relative to NAME (repeatable)",
    )
    parser.add_argument(
        "--table", action="append", default=[], metavar="NAME", help="table to adopt (repeatable; default: all)"
    )
    parser.add_argument("--local", action="append", default=[], metavar="NAME", help="table to leave out (repeatable)")
    parser.add_argument("--schema", metavar="NAME", help="replicate the tables as NAME.table, to keep two files apart")
    parser.add_argument(
        "--existing",
        choices=("replace", "copy", "merge", "edited"),
        help="the file is new and gets the mesh's rows, is an older copy, was used separately, or has later changes",
    )
    parser.add_argument(
        "--missing",
        choices=("delete", "restore"),
        help="if a migration rebuilt a table without most of its rows: delete them everywhere, or put them back",
    )
    parser.add_argument(
        "--version-check",
        action=argparse.BooleanOptionalAction,
        help="let changes from a newer version of the application wait until this file is migrated (default: on)",
    )
    parser.add_argument(
        "--reference",
        action="append",
        default=[],
        metavar="TABLE.COLUMN=PARENT",
        help="a foreign key that the schema does not declare; an empty PARENT says that there is none (repeatable)",
    )
    parser.add_argument(
        "--rename",
        action="append",
        default=[],
        type=_parse_rename,
        metavar="OLD=NEW",
        help="a migration renames the TABLE or TABLE.COLUMN in OLD; an empty NEW says that it drops it (repeatable)",
    )
    parser.add_argument(
        "--id-block", type=int, metavar="N", help="ids that a device takes at a time; use 1024 for 32-bit ids"
    )
    parser.add_argument(
        "--own-numbers", action="store_true", help="the application chooses INTEGER keys that are unique across devices"
    )
    parser.add_argument("--class", dest="table_class", metavar="CLASS", help="shared (the default), raw or private")


def run(options: argparse.Namespace) -> int:
    """Adopt the file, and print what syncs."""
    if options.draft_profile:
        return _print_draft(options)
    # Reject an invalid name or class before opening the node.
    for table in options.table:
        parse_table(table)
    if options.table_class is not None:
        parse_class(options.table_class)
    references = dict(map(_parse_reference, options.reference))
    is_interactive = sys.stdin.isatty() and sys.stderr.isatty() and options.output not in ("json", "jsonl")
    view = (_adopt_asking if is_interactive and not options.dry_run else _adopt_once)(options, references)
    if options.output in ("json", "jsonl"):
        print_one(view, options.output)
    else:
        (_print_whole if view.whole else _print)(view)
    permission_warning = f"other users of this device can read {view.database}: use chmod 600 to prevent that"
    # A root is a named folder under which the paths stored in the database lie. Each device sets its own.
    root_warnings = [
        f"the root {quoted(root)} has no folder here: if it differs between devices, add `--root {root}=DIR` on each"
        for root, folder in view.roots.items()
        if not folder
    ]
    print_warnings([*view.warnings, *root_warnings, *([permission_warning] if view.readable_by_others else [])])
    if view.waiting:
        print(f"meshnode: the file does not sync yet: {printable(view.waiting)}", file=sys.stderr)
    return 0


def _print_draft(options: argparse.Namespace) -> int:
    from meshnode.features.adoption.profiles.draft import draft_profile  # it needs no node, but loads the engine

    draft = draft_profile(Path(options.database).absolute())
    print(json.dumps({"profile": draft}) if options.output in ("json", "jsonl") else draft.rstrip())
    return 0


def _parse_reference(text: str) -> tuple[str, str]:
    column, equals, parent = text.partition("=")
    if not equals or "." not in column:
        raise UsageError(f"invalid reference {quoted(text)}: use TABLE.COLUMN=PARENT")
    return column, parent


def _parse_rename(text: str) -> tuple[str, str]:
    """Parse OLD=NEW. An empty NEW means that the migration drops the table or column."""
    old, equals, new = text.partition("=")
    if not (old and equals):
        raise argparse.ArgumentTypeError(f"invalid rename {quoted(text)}: use TABLE=NEW or TABLE.COLUMN=NEW")
    return old, new


def _parse_root(text: str) -> tuple[str, str]:
    name, _, folder = text.partition("=")
    if not (name and folder):
        raise argparse.ArgumentTypeError(f"invalid root {quoted(text)}: use NAME=DIR")
    return name, os.path.abspath(os.path.expanduser(folder))  # a shell leaves the ~ in NAME=~/DIR


def _adopt_once(options: argparse.Namespace, references: dict[str, str]) -> AdoptedView:
    return connect.write(options, "adopt", lambda node: _adopt(node, options, references))


def _adopt_asking(options: argparse.Namespace, references: dict[str, str]) -> AdoptedView:
    """Adopt the file, and again with the user's answer to each question that adoption returns.

    The question `existing` asks where the file's rows came from. A dry run finds it before the file is changed.
    `references` asks which columns are undeclared foreign keys.
    """
    preview = argparse.Namespace(**{**vars(options), "dry_run": True})
    if options.existing is None and _adopt_once(preview, references).question == "existing":
        options.existing = (
            choose("The other devices have a version of this database. What is this one?", _WHOLE_ORIGINS)
            if options.whole
            else _ask_origin("This database has rows, and so may the other devices'.", may_be_edited=False)
        )
    view = first = _adopt_once(options, references)
    while not view.whole:  # a whole file's question is in its `waiting`, with both answers
        if view.question == "existing" and options.existing is None:
            options.existing = _ask_origin("This database does not match the mesh's rows.", may_be_edited=True)
        elif view.question == "references":
            references.update(_ask_references(view.suspects))
        else:
            # The first call changed the file. The later ones only passed on answers.
            return replace(view, changes=first.changes, backup=view.backup or first.backup)
        view = _adopt_once(options, references)
    return view


def _ask_origin(reason: str, *, may_be_edited: bool) -> str:
    """Ask where the file's rows came from, and return the answer as a value of --existing."""
    choices = {name: meaning for name, meaning in _ORIGINS.items() if may_be_edited or name != "edited"}
    return choose(f"{reason} What is it?", choices)


def _ask_references(suspects: Sequence[SuspectView]) -> dict[str, str]:
    """Ask about possible undeclared foreign keys. Return each column's parent table, or "" if it has none."""
    print("Some rows must be hidden, merged or renumbered, and these columns may refer to them:", file=sys.stderr)
    for suspect in suspects:
        answer = f"refers to {suspect.likely}" if suspect.likely else "is no reference"
        print(printable(f"  {suspect.column} {answer} ({suspect.evidence})"), file=sys.stderr)
    answers = {suspect.column: suspect.likely for suspect in suspects}
    if not ask("Is all of that right?"):
        print("Name the table that each refers to, or - for none. Enter keeps the suggestion.", file=sys.stderr)
        for column, likely in answers.items():
            typed = read_answer(printable(f"  {column} [{likely or '-'}]:"))
            answers[column] = "" if typed == "-" else typed or likely
    return answers


async def _adopt(node: Operations, options: argparse.Namespace, references: dict[str, str]) -> AdoptedView:
    """Call `adopt_file`, and poll its progress for a bar on the terminal."""
    path = Path(options.database).absolute()  # noqa: ASYNC240
    adopting = asyncio.ensure_future(
        node.adopt_file(
            path,
            whole=options.whole,
            tables=options.table,
            local=options.local,
            schema=options.schema,
            own_numbers=options.own_numbers,
            table_class=options.table_class,
            existing=options.existing,
            references=references,
            renames=dict(options.rename) or None,
            id_block=options.id_block,
            missing=options.missing,
            check_versions=options.version_check,
            profile=options.profile,
            roots=dict(options.root) or None,
            dry_run=options.dry_run,
        )
    )
    try:
        # `advance` takes the bar's position, its length, and the number of signed rows to display.
        with progress(os.path.basename(path), "bytes" if options.whole else "rows signed") as advance:
            total = 0
            while sys.stderr.isatty():
                await asyncio.wait([adopting], timeout=_POLL_S)
                if adopting.done():
                    break
                for file in await node.adopted_files():
                    if file.database == str(path) and file.whole and file.phase:
                        total = file.total
                        advance(file.done, total, file.done)
                    elif file.database == str(path) and file.phase in ("reading", "signing"):
                        done, total = min(file.done, file.total), file.total
                        if file.phase == "reading":  # the first half of the bar
                            advance(done, 2 * total, 0)
                        else:
                            advance(total + done, 2 * total, done)
            view = await adopting
            if not view.waiting:  # the file now syncs, so fill the bar
                advance(1, 1, total)
            return view
    finally:
        adopting.cancel()
        await asyncio.wait([adopting])


def _print_whole(view: AdoptedView) -> None:
    verb = "Would sync" if view.dry_run else "Adopted" if view.waiting else "Syncing"
    print(f"{verb} {printable(view.database)} as a whole file. Nothing is added to it.")
    if view.mesh_file_name:
        print(f"It syncs with the mesh's file {printable(quoted(view.mesh_file_name))}.")
    print("Use it on one device at a time: `meshnode status` says when you may open it here.")
    if view.dry_run and view.question:
        print("The mesh has a version already. Without `--existing replace`, a file that differs is a conflict.")
    if view.backup:
        print(f"Backup: {printable(view.backup)}")


def _print(view: AdoptedView) -> None:
    if view.profile:
        print(f"Using the profile {cell(view.profile)}.")
    # `waiting` is set if the file was adopted but does not sync yet.
    verb = "Would sync" if view.dry_run else "Adopted" if view.waiting else "Syncing"
    names = ", ".join(map(cell, view.tables))
    names = names or "it gets those that the application or other devices create"
    print(f"{verb} {pluralize(len(view.tables), 'table')} of {printable(view.database)}: {names}")
    for table, reason in view.local.items():
        print(f"Table {cell(table)} stays local: {printable(reason)}.")
    if view.changes:
        print("Adoption would change the file:" if view.dry_run else "Changes to the file:")
    for change in view.changes:
        print(f"- {printable(change)}")
    if view.backup:
        print(f"Backup: {printable(view.backup)}")
    if view.signed:
        print(f"Signed {pluralize(view.signed, 'event')} for existing rows.")
    if view.creates:
        print(f"Other members may create tables named {' or '.join(map(cell, view.creates))} in the file.")
    if view.folders:
        print(f"meshnode does not sync the application's files in {' and '.join(map(printable, view.folders))}.")
        print("Use a file-sync tool that can ignore the database. For Syncthing, put these lines in .stignore:")
        print("\n".join(f"  {printable(line)}" for line in view.ignore))
