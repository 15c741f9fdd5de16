"""Export the events that another device may lack to a bundle, for example to carry on a USB stick.

The bundle starts at the last position that the device acknowledged, over a connection or in a bundle of its own, so a
lost bundle does no harm. Import it there with `meshnode import-events`; a bundle sent back acknowledges it. Bundles are
signed but not encrypted.

A bundle is not a backup: even with `--all` it leaves out what every member already has. Use `meshnode backup` for that.
"""

from __future__ import annotations

import argparse
import os
import shutil
import sys
from pathlib import Path

import msgspec

from meshnode.api.views.bundles import ExportView
from meshnode.cli import connect
from meshnode.cli.output import print_result, printable
from meshnode.cli.progress import progress
from meshnode.errors import TransportError, UsageError
from meshnode.model.formatting import pluralize


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("file", metavar="FILE", help="the bundle to write, or `-` for standard output")
    whom = parser.add_mutually_exclusive_group()
    whom.add_argument("--for", dest="peer", metavar="PEER", help="for one member: name, site id or short id")
    whom.add_argument(
        "--all", action="store_true", help="for all members: the events that any of them may lack (the default)"
    )
    parser.add_argument("--force", action="store_true", help="overwrite an existing file")


def run(options: argparse.Namespace) -> None:
    if options.file != "-":
        view = connect.run(_export(options, Path(options.file), force=options.force))
        print_result(view, options.output, _text(view))
        return
    if sys.stdout.isatty():
        raise UsageError("cannot write a binary bundle to a terminal: specify a file or redirect standard output")
    from meshnode.home.spool import new_key, read_spool, spool_folder

    # The node exports only to a file. Encrypt the temporary one, so that it is unreadable if left behind.
    with spool_folder(connect.home_path(options)) as folder:
        path, key = folder / "bundle", new_key()
        view = connect.run(_export(options, path, force=False, spool_key=key))
        with path.open("rb") as file:
            shutil.copyfileobj(read_spool(file, key), sys.stdout.buffer)
    print(_text(msgspec.structs.replace(view, file="standard output")), file=sys.stderr)


async def _export(
    options: argparse.Namespace, path: Path, *, force: bool, spool_key: bytes | None = None
) -> ExportView:
    """Write a bundle with a progress bar. `spool_key` encrypts the temporary file used for standard output."""
    last = ExportView(file=str(path))
    async with connect.open_for_writing(options, "export-events") as operations:
        with progress(os.path.basename(options.file), "events") as advance:
            async for last in operations.export_events(path, peer=options.peer, force=force, spool_key=spool_key):
                advance(last.position, last.last, last.events)
    if not last.done:
        raise TransportError("the node stopped before the bundle was written: export it again")
    return last


def _text(view: ExportView) -> str:
    """Summarize a bundle. Without a `site` it is for any member. With a `start` it omits acknowledged events."""
    recipient = printable(repr(view.name) if view.name else view.site[:8]) if view.site else "any member"
    since = f"since acknowledged position {view.start}" if view.start else "from the beginning"
    answers = f", and the answer to {pluralize(view.answered, 'request')}" if view.answered else ""
    omitted = (
        "\nEvents already delivered are left out. For a complete copy, use `meshnode backup`." if view.start else ""
    )
    return (
        f"{printable(view.file)}: {pluralize(view.events, 'event')} and {pluralize(view.records, 'record')} "
        f"for {recipient}, {since}{answers}; {pluralize(view.bytes, 'byte')}{omitted}"
    )
