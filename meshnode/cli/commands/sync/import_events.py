"""Import an event bundle that another member wrote with `meshnode export-events`.

The bundle's signature is verified first. Events are validated as if they had arrived over the network, and importing a
bundle twice is harmless. Rejected events (dated in the future, or over a storage limit) are repeated in the next
bundle.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from meshnode.api.views.bundles import IntakeView
from meshnode.cli import connect
from meshnode.cli.output import print_one, printable
from meshnode.cli.progress import progress
from meshnode.errors import TransportError
from meshnode.model.formatting import pluralize
from meshnode.util.private_files import create_private_file


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("file", metavar="FILE", help="the bundle, or `-` for standard input")


def run(options: argparse.Namespace) -> int:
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
    if options.output in ("json", "jsonl"):
        print_one(view, options.output)
    else:
        _print(view)
    return 0 if view.settled else 1  # not settled: the sender must repeat rejected items


async def _import(options: argparse.Namespace, path: Path, spool_key: bytes | None = None) -> IntakeView:
    """Import a bundle with a progress bar. `spool_key` decrypts the temporary copy of standard input."""
    last: IntakeView | None = None
    async with connect.open_for_writing(options, "import-events") as operations:
        with progress(path.name, "events") as advance:
            async for view in operations.import_events(path, spool_key=spool_key):
                last = view
                advance(view.bytes, view.size, view.events)
    if last is None or not last.done:
        raise TransportError("the node stopped before the bundle was imported: import it again")
    return last


def _print(view: IntakeView) -> None:
    sender = repr(view.name) if view.name else view.short
    print(printable(f"From {sender} ({view.short}): {pluralize(view.events, 'event')}{_verdicts(view)}"))
    records = [(view.records, "new"), (view.records_dropped, "dropped"), (view.records_rejected, "rejected")]
    if any(count for count, _ in records):
        print(f"records: {', '.join(f'{count} {what}' for count, what in records if count)}")
    if view.gap:
        print("Earlier events from the sender are missing here. To request them, export a bundle for the sender.")
    if not view.settled:
        print("Rejected items will be repeated in the sender's next bundle. To retry now, import this one again.")


def _verdicts(view: IntakeView) -> str:
    counts = ", ".join(f"{count:,} {verdict}" for verdict, count in view.verdicts.items())
    return f": {counts}" if counts else ""
