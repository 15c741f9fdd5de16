"""Restore this device from a file that `meshnode backup` wrote.

The whole backup is verified before anything changes. The result is the same device, so never run the original as well.
Once the node is up, its peers supply what was written after the backup.
"""

from __future__ import annotations

import argparse
from collections.abc import Iterator

from meshnode.api.views.backup import RestoreView
from meshnode.cli import connect
from meshnode.cli.commands.device.backup import (
    add_passphrase_flag,
    backup_passphrase,
    describe,
    step_progress,
    warn_left_out,
)
from meshnode.cli.output import print_result, printable
from meshnode.cli.passphrase import passphrase_from_options
from meshnode.home.config import Config
from meshnode.home.directory import Home
from meshnode.model.formatting import time_text


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("file", metavar="FILE", help="the backup to restore")
    parser.add_argument("--dry-run", action="store_true", help="verify the backup and show what would change")
    parser.add_argument(
        "--force", action="store_true", help="replace an existing node and adopted files, keeping them in a folder"
    )
    parser.add_argument(
        "--database",
        metavar="FILE",
        help="where to put the first adopted file, or else the database (default: where it was)",
    )
    add_passphrase_flag(parser)


def run(options: argparse.Namespace) -> None:
    from meshnode.features.backup.restore import restore

    with step_progress() as report:
        view = restore(
            options.file,
            Home(connect.home_path(options), Config(), passphrase=passphrase_from_options(options)),
            passphrase=backup_passphrase(options),
            database=options.database,
            force=options.force,
            dry_run=options.dry_run,
            progress=report,
        )
    print_result(view, options.output, "\n".join(map(printable, _lines(view))))
    warn_left_out(view.left_out)


def _lines(view: RestoreView) -> Iterator[str]:
    """Describe what the restore did, or would do in a dry run."""
    date = f" as of {time_text(view.created_ms)}" if view.created_ms else ""
    yield f"{'Would restore' if view.dry_run else 'Restored'} {describe(view)}{date} to {view.home}."
    # `adopted` files are in the backup. `unchanged` files already exist here and are not replaced.
    for path in dict.fromkeys([view.database, *view.adopted, *view.unchanged]):
        stays = " (the existing file stays, and is reconciled with the mesh; --force replaces it with the backup's)"
        yield f"Database: {path}{stays if path in view.unchanged and path in view.adopted else ''}"
    if view.dry_run:
        if view.replaced:
            yield "This needs --force, which moves these files aside:"
            yield from (f"  {path}" for path in view.replaced)
        yield "The backup is intact. Nothing was changed."
        return
    if view.kept:
        yield f"The old files, with any writes that never reached a peer, are in {' and '.join(view.kept)}."
    yield "Next: `meshnode up`. Peers then supply what was written after the backup."
