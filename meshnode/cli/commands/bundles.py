"""Carrying changes between devices in a file."""

import argparse
import os
import shutil
import sys
from pathlib import Path

import msgspec

from meshnode.api.views.bundles import ExportView, IntakeView
from meshnode.cli import connect
from meshnode.cli.arguments import OVERWRITE, argument, flag, one_of
from meshnode.cli.output import print_result, print_with, printable
from meshnode.cli.progress import progress
from meshnode.errors import TransportError, UsageError
from meshnode.model.formatting import pluralize
from meshnode.util.private_files import create_private_file


@argument("file", metavar="FILE", help="the bundle to write, or `-` for standard output")
@one_of(
    argument("--for", dest="peer", metavar="DEVICE", help="for one device: name or id"),
    flag("--all", "for all devices: the changes that any of them may lack (the default)"),
)
@OVERWRITE
def run_export_events(options: argparse.Namespace) -> None:
    """Export the changes that another device may lack to a bundle, for example to carry on a USB stick.

    The bundle starts at the last position that the device acknowledged, over a connection or in a bundle of its own, so
    a lost bundle does no harm. Import it there with `meshnode import-events`; a bundle sent back acknowledges it.

    It is signed, and encrypted for that device. With `--all` it is encrypted for every device that this one knows, so
    a device that joins later cannot read it.

    A bundle is not a backup: even with `--all` it leaves out what every device already has. Use `meshnode backup` for
    that.
    """
    if options.file != "-":
        view = connect.run(_export(options, Path(options.file), force=options.force))
        print_result(view, options.output, _export_text(view))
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
    print(_export_text(msgspec.structs.replace(view, file="standard output")), file=sys.stderr)


async def _export(
    options: argparse.Namespace, path: Path, *, force: bool, spool_key: bytes | None = None
) -> ExportView:
    """Write a bundle with a progress bar. `spool_key` encrypts the temporary file used for standard output."""
    last = ExportView(file=str(path))
    async with connect.open_for_writing(options, "export-events") as operations:
        with progress(os.path.basename(options.file), "changes") as advance:
            async for last in operations.export_events(path, peer=options.peer, force=force, spool_key=spool_key):
                advance(last.position, last.last, last.events)
    if not last.done:
        raise TransportError("the node stopped before the bundle was written: export it again")
    return last


def _export_text(view: ExportView) -> str:
    """Summarize a bundle. Without a `site` it is for all devices. With a `start` it omits acknowledged events."""
    recipient = printable(repr(view.name) if view.name else view.site[:8]) if view.site else "all devices"
    since = f"since acknowledged position {view.start}" if view.start else "from the beginning"
    answers = f", and the answer to {pluralize(view.answered, 'request')}" if view.answered else ""
    omitted = (
        "\nChanges already delivered are left out. For a complete copy, use `meshnode backup`." if view.start else ""
    )
    return (
        f"{printable(view.file)}: {pluralize(view.events, 'change')} and {pluralize(view.records, 'record')} "
        f"for {recipient}, {since}{answers}; {pluralize(view.bytes, 'byte')}{omitted}"
    )


@argument("file", metavar="FILE", help="the bundle, or `-` for standard input")
def run_import_events(options: argparse.Namespace) -> int:
    """Import a bundle that another device wrote with `meshnode export-events`.

    The bundle's signature is verified first. Changes are validated as if they had arrived over the network, and
    importing a bundle twice is harmless. Rejected changes (dated in the future, or over a storage limit) are repeated
    in the next bundle.
    """
    if options.file == "-":
        from meshnode.home.spool import cannot_spool, spool_folder, write_spool

        # The bundle is read twice, because the signature at its end must be verified first.
        with spool_folder(connect.home_path(options)) as folder:
            path = folder / "standard input"
            try:
                with create_private_file(path) as file:
                    key = write_spool(sys.stdin.buffer, file)
            except OSError as error:
                raise cannot_spool(error) from error
            view = connect.run(_import(options, path, key))
    else:
        view = connect.run(_import(options, Path(options.file)))
    print_with(_print_import, view, options.output)
    return 0 if view.settled else 1  # not settled: the sender must repeat rejected items


async def _import(options: argparse.Namespace, path: Path, spool_key: bytes | None = None) -> IntakeView:
    """Import a bundle with a progress bar. `spool_key` decrypts the temporary copy of standard input."""
    last: IntakeView | None = None
    async with connect.open_for_writing(options, "import-events") as operations:
        with progress(path.name, "changes") as advance:
            async for last in operations.import_events(path, spool_key=spool_key):
                advance(last.bytes, last.size, last.events)
    if last is None or not last.done:
        raise TransportError("the node stopped before the bundle was imported: import it again")
    return last


def _print_import(view: IntakeView) -> None:
    sender = repr(view.name) if view.name else view.short
    print(printable(f"From {sender} ({view.short}): {pluralize(view.events, 'change')}{_verdicts(view)}"))
    records = [(view.records, "new"), (view.records_dropped, "dropped"), (view.records_rejected, "rejected")]
    if any(count for count, _ in records):
        print(f"records: {', '.join(f'{count} {what}' for count, what in records if count)}")
    if view.gap:
        print("Earlier changes from the sender are missing here. To request them, export a bundle for the sender.")
    if not view.settled:
        print("Rejected items will be repeated in the sender's next bundle. To retry now, import this one again.")


def _verdicts(view: IntakeView) -> str:
    counts = ", ".join(f"{count:,} {verdict}" for verdict, count in view.verdicts.items())
    return f": {counts}" if counts else ""
