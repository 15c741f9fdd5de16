"""Starting and stopping the sync of an application's database."""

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
from meshnode.api.views.common import SuspectView
from meshnode.cli import connect
from meshnode.cli.arguments import argument, class_name, flag, one_of, repeatable, table_name
from meshnode.cli.output import cell, print_message, print_note, print_one, print_warnings, print_with, printable
from meshnode.cli.progress import progress
from meshnode.cli.prompts import ask, choose, read_answer
from meshnode.errors import RegistrationError, UsageError
from meshnode.model.formatting import first_names, pluralize, quoted

_POLL_S = 0.2
_FOR_ROWS = ("profile", "table", "local", "root", "reference", "rename", "id_block", "own_numbers", "table_class")
_MODES = {
    "whole": "Whole file, recommended. Nothing is added or merged, so use one device at a time",
    "rows": "Rows. Changes merge, but that is right only if the schema states the application's rules",
}
_NO_MODE = "The file has no profile, so adopting it needs `--whole` (recommended) or `--rows`. This previews `--rows`."
_NO_NAME = "adopting this one needs `--schema`, with that name or another"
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


@argument("database", metavar="FILE", help="the application's SQLite database")
@one_of(
    flag("--whole", "sync the file as a unit, and never merge", default=None),
    argument("--rows", action="store_false", dest="whole", default=None, help="merge the changes to its rows"),
)
@repeatable("--with", "FILE", "a database or small file that belongs with a whole file (repeatable)", dest="companions")
@flag("--dry-run", "list what would sync and change, and change nothing")
@argument(
    "--profile",
    metavar="FILE_OR_NAME",
    help="the application's profile for every device, or none (default: the mesh's, or a shipped one that fits)",
)
@flag("--draft-profile", "print a draft of a profile for the file, and change nothing")
@repeatable(
    "--root",
    "NAME=DIR",
    "this device's folder for the paths that the profile stores relative to NAME (repeatable)",
    type=_parse_root,
)
@repeatable("--table", "NAME", "table to adopt (repeatable; default: all)", type=table_name)
@repeatable("--local", "NAME", "table to leave out (repeatable)")
@argument(
    "--schema", metavar="NAME", help="the database's name in the mesh (default: that of its application, or a new one)"
)
@argument(
    "--existing",
    choices=("replace", "copy", "merge", "edited"),
    help="the file is new and gets the mesh's rows, is an older copy, was used separately, or has later changes",
)
@argument(
    "--missing",
    choices=("delete", "restore"),
    help="if a migration rebuilt a table without most of its rows: delete them everywhere, or put them back",
)
@argument(
    "--version-check",
    action=argparse.BooleanOptionalAction,
    help="let changes from a newer version of the application wait until this file is migrated (default: on)",
)
@repeatable(
    "--reference",
    "TABLE.COLUMN=PARENT",
    "a foreign key that the schema does not declare; an empty PARENT says that there is none (repeatable)",
)
@repeatable(
    "--rename",
    "OLD=NEW",
    "a migration renames the TABLE or TABLE.COLUMN in OLD; an empty NEW says that it drops it (repeatable)",
    type=_parse_rename,
)
@argument("--id-block", type=int, metavar="N", help="ids that a device takes at a time; use 1024 for 32-bit ids")
@flag("--own-numbers", "the application chooses INTEGER keys that are unique across devices")
@argument("--class", dest="table_class", metavar="CLASS", help="shared (the default), raw or private", type=class_name)
def run_adopt(options: argparse.Namespace) -> None:
    """Sync an application's SQLite database as it is, including writes that any program makes with SQL.

    With --whole, the file syncs as a unit, for use on one device at a time. Nothing is added to it, and it is
    replaced only while it is closed. Changes on two devices are one conflict, and do not merge. If the application
    keeps related data in other files, name each with --with on every device, or it may find that they do not match.
    Those of known applications are added for you. Of the other options, only --schema and --existing apply.

    With --rows, changes merge. That is right only if the schema or a profile states the application's rules.

    With neither, a file syncs as it does on the other devices, as suits a known application, or by rows if it has a
    profile. For any other file a terminal asks, and a script must say which.

    A file joins the database of the same application, which is recognized by its tables, and otherwise gets a name of
    its own. In doubt a terminal asks, and a script must say which with --schema.

    To sync rows, the file is backed up, and gets triggers, two small tables and WAL mode. Tables that cannot
    sync are listed with the reason. Run the command again to add tables, or to answer a question that `status` shows.

    A profile states what an application assumes beyond its schema. Known applications get a shipped one, and a further
    device gets the one that the others use. For another application, start from `--draft-profile`.

    On a device that joined the mesh, a terminal asks whether a file with rows is new, a copy or separately used. Its
    rows are compared with the mesh's once it has caught up with another device, and where a value differs, the
    mesh's wins. With `--existing edited`, a value that the mesh has never had counts as an edit.
    """
    if options.draft_profile:
        from meshnode.app_files.adoption.profiles.draft import draft_profile  # it needs no node, but loads the engine

        draft = draft_profile(Path(options.database).absolute())
        print(json.dumps({"profile": draft}) if options.as_json else draft.rstrip())
        return
    references = dict(map(_parse_reference, options.reference))
    is_interactive = sys.stdin.isatty() and sys.stderr.isatty() and not options.as_json
    view = (_adopt_asking if is_interactive and not options.dry_run else _adopt_once)(options, references)
    if view.whole_recommended and options.whole is None:  # a dry run; without that, the command is refused
        print(_NO_MODE, file=sys.stderr if options.as_json else sys.stdout)
    print_with(_print_whole if view.whole else _print, view, options.output)
    if view.similar:  # a dry run; without that, the command asks or is refused
        print_note(f"meshnode: the mesh's database {printable(quoted(view.similar))} may be the same: {_NO_NAME}")
    warnings = []
    if view.dry_run:  # otherwise the file asks for it
        warnings += [f"name this device's folder with `--root {root}=DIR`" for root in _without_folder(view)]
    if view.readable_by_others:
        warnings.append(f"other users of this device can read {view.database}: use chmod 600 to prevent that")
    print_warnings([*view.warnings, *warnings])
    if view.waiting:
        print_note(f"meshnode: the file does not sync yet: {printable(view.waiting)}")


def _without_folder(view: AdoptedView) -> list[str]:
    """Return the roots that this device has not set. A root is a folder under which the database's paths lie."""
    return [root for root, folder in view.roots.items() if not folder]


def _parse_reference(text: str) -> tuple[str, str]:
    column, equals, parent = text.partition("=")
    if not equals or "." not in column:
        raise UsageError(f"invalid reference {quoted(text)}: use TABLE.COLUMN=PARENT")
    return column, parent


def _adopt_once(options: argparse.Namespace, references: dict[str, str], **changed: bool) -> AdoptedView:
    options = argparse.Namespace(**{**vars(options), **changed})
    return connect.write(options, "adopt", lambda node: _adopt(node, options, references))


def _preview_asking(options: argparse.Namespace, references: dict[str, str]) -> AdoptedView:
    """Show the warnings of a dry run, and set `options.whole` to the user's choice if there is one to make."""
    has_row_option = options.existing == "merge" or options.version_check is False
    may_choose = options.whole is None and not (has_row_option or any(getattr(options, each) for each in _FOR_ROWS))
    try:
        preview = _adopt_once(options, references, dry_run=True)
    except RegistrationError as error:
        if not (may_choose and ask(f"{printable(str(error))}.\nSync the whole file instead?")):
            raise
        options.whole = True
    else:
        if preview.similar:
            options.schema = _ask_name(preview.similar, preview.schema)
            return _preview_asking(options, references)
        if not (may_choose and preview.whole_recommended):
            print_warnings(preview.warnings)
            return preview
        print("This file has no profile. If you sync its rows:", file=sys.stderr)
        local = (f"table {quoted(name)} stays on this device: {why}" for name, why in preview.local.items())
        for each in (*local, *preview.warnings, "rules that exist only in the application's code are not kept"):
            print_note(f"- {printable(each)}")
        options.whole = choose("How should it sync? If another device syncs it, choose the same.", _MODES) == "whole"
    return _preview_asking(options, references) if options.whole else preview


def _adopt_asking(options: argparse.Namespace, references: dict[str, str]) -> AdoptedView:
    """Adopt the file, and again with the user's answer to each question that adoption returns.

    The question `existing` asks where the file's rows came from. A dry run finds it before the file is changed.
    `references` asks which columns are undeclared foreign keys, and `folder` where this device has a root's files.
    """
    preview = _preview_asking(options, references)
    if preview.database in preview.new_files:
        path = printable(repr(preview.database))  # quotes show a stray space
        if not ask(f"There is no file {path}. Create it with the other devices' version?"):
            raise UsageError("nothing was done: give the path of the file that the application uses")
    if options.existing is None and preview.question == "existing":
        options.existing = (
            choose("The other devices have a version of this database. What is this one?", _WHOLE_ORIGINS)
            if preview.whole
            else _ask_origin("This database has rows, and so may the other devices'.", may_be_edited=False)
        )
    view = first = _adopt_once(options, references)
    while not view.whole:  # a whole file's question is in its `waiting`, with both answers
        if view.question == "existing" and options.existing is None:
            options.existing = _ask_origin("This database does not match the mesh's rows.", may_be_edited=True)
        elif view.question == "references":
            references.update(_ask_references(view.suspects))
        elif view.question == "folder" and (roots := _without_folder(view)):
            options.root = [*options.root, *map(_ask_folder, roots)]
        else:
            break
        view = _adopt_once(options, references)
    # The first call changed the file. The later ones only passed on answers.
    unseen = [each for each in view.warnings if each not in preview.warnings]
    return replace(view, changes=first.changes, backup=view.backup or first.backup, warnings=unseen)


def _ask_name(similar: str, own: str) -> str:
    """Ask whether the file belongs to a similar database, and return the answer as a value of --schema."""
    choices = {
        "same": "Same application. Sync this file with it",
        "other": f"Other application. Keep them apart, and name this one {printable(quoted(own))}",
    }
    answer = choose(f"The mesh's database {printable(quoted(similar))} resembles this one. What is it?", choices)
    return similar if answer == "same" else own


def _ask_origin(reason: str, *, may_be_edited: bool) -> str:
    """Ask where the file's rows came from, and return the answer as a value of --existing."""
    choices = {name: meaning for name, meaning in _ORIGINS.items() if may_be_edited or name != "edited"}
    return choose(f"{reason} What is it?", choices)


def _ask_folder(root: str) -> tuple[str, str]:
    """Ask for a root's folder, and return the answer as a value of --root."""
    while not (folder := read_answer(printable(f"Which folder holds the application's {root} on this device?"))):
        pass
    return root, os.path.abspath(os.path.expanduser(folder))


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
            companions=options.companions or None,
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
        things = "bytes" if options.whole else "rows signed"
        with progress(os.path.basename(path), things, transient=options.dry_run) as advance:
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
            if not (view.waiting or view.dry_run):  # the file now syncs, so fill the bar
                advance(1, 1, total)
            return view
    finally:
        adopting.cancel()
        await asyncio.wait([adopting])


def _print_whole(view: AdoptedView) -> None:
    verb = "Would sync" if view.dry_run else "Adopted" if view.waiting else "Syncing"
    print(f"{verb} {printable(view.database)} as a whole file. Nothing is added to it.")
    if view.companions:
        print(f"Together with it: {printable(', '.join(view.companions))}")
    for path in view.new_files:
        print(f"New file, with the other devices' version: {printable(repr(path))}")
    if view.nearby:
        print(f"Other databases in its folder: {printable(first_names([Path(each).name for each in view.nearby]))}")
    print("If the application keeps related data in further files, add each with `--with FILE`.")
    if view.schema != "main":
        print(f"Its name in the mesh is {printable(quoted(view.schema))}.")
    if view.mesh_file_name:
        print(f"It syncs with the mesh's file {printable(quoted(view.mesh_file_name))}.")
    print_message("Use it on one device at a time: `meshnode status` says when you may open it here.")
    if view.dry_run and view.question:
        print("The mesh has a version already. Without `--existing replace`, a file that differs is a conflict.")
    if view.backup:
        print(f"Backup: {printable(view.backup)}")


def _print(view: AdoptedView) -> None:
    if view.profile:
        print(f"Using the profile {cell(view.profile)}.")
    verb = "Would sync" if view.dry_run else "Adopted" if view.waiting else "Syncing"
    names = ", ".join(map(cell, view.tables))
    names = names or "it gets those that the application or other devices create"
    print(f"{verb} {pluralize(len(view.tables), 'table')} of {printable(view.database)}: {names}")
    if view.schema not in ("", "main"):
        print(f"Its name in the mesh is {printable(quoted(view.schema))}.")
    for table, reason in view.local.items():
        print_message(f"Table {cell(table)} stays local: {reason}.")
    if view.changes:
        print("Adoption would change the file:" if view.dry_run else "Changes to the file:")
    for change in view.changes:
        print(f"- {printable(change)}")
    if view.backup:
        print(f"Backup: {printable(view.backup)}")
    if view.signed:
        print(f"Signed {pluralize(view.signed, 'change')} for existing rows.")
    if view.creates:
        print(f"Other devices may create tables named {' or '.join(map(cell, view.creates))} in the file.")
    if view.folders:
        print(f"meshnode does not sync the application's files in {' and '.join(map(printable, view.folders))}.")
        print("Use a file-sync tool that can ignore the database. For Syncthing, put these lines in .stignore:")
        print("\n".join(f"  {printable(line)}" for line in view.ignore))


@argument("database", nargs="?", metavar="FILE", help="the database (default: the only adopted one)")
def run_release(options: argparse.Namespace) -> None:
    """Stop syncing an adopted database, and restore its original schema. Its rows stay as they are.

    The device stays in the mesh. Other devices' later changes to these tables are kept, and applied if the tables are
    adopted again.
    """
    path = None if options.database is None else Path(options.database).absolute()
    view = connect.write(options, "release", lambda node: node.release_file(path))
    if options.as_json:
        print_one(view, options.output)
    elif view.tables:
        names = ", ".join(map(cell, view.tables))
        print(f"Released {printable(view.database)}. Its rows are kept, and these tables no longer sync: {names}")
    else:
        print(f"{printable(view.database)} is not adopted any more.")
