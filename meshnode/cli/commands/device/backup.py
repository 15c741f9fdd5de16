"""Write a verified backup of this device: its keys, settings, database and adopted files. The node may keep running.

If an adopted file is missing or damaged, the backup is written without it, and the exit code is 1.

Anyone who can read the file can act as this device, unless it is encrypted. `--passphrase` asks for a passphrase at the
terminal. With `--passphrase-fd`, the passphrase read there both encrypts the backup and opens protected keys.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager

from meshnode.api.views.backup import BackupView, Progress
from meshnode.cli import connect
from meshnode.cli.output import print_one, printable
from meshnode.cli.passphrase import new_passphrase, read_descriptor
from meshnode.cli.progress import Advance, progress
from meshnode.errors import UsageError
from meshnode.model.formatting import pluralize


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("file", metavar="FILE", help="the backup to write")
    parser.add_argument("--force", action="store_true", help="replace FILE once the new backup is verified")
    parser.add_argument(
        "--passphrase", dest="ask", action="store_true", help="encrypt the backup; the passphrase is asked for twice"
    )
    add_passphrase_flag(parser)


def run(options: argparse.Namespace) -> int:
    from meshnode.features.backup.backup import backup

    if options.file == "-":
        raise UsageError("a backup is verified by reading it back, so FILE cannot be standard output: name a file")
    home, passphrase = connect.loaded_home(options), backup_passphrase(options)
    # A passphrase that was given for the keys also encrypts the backup, unless the backup has its own.
    if passphrase is None and (key_passphrase := home.passphrase.said()):
        passphrase = key_passphrase.decode("utf-8", "surrogateescape")
    if passphrase is None and options.ask:  # --passphrase
        passphrase = new_passphrase()
    with step_progress() as report:
        view = backup(options.file, home, passphrase=passphrase, force=options.force, progress=report)
    if options.output in ("json", "jsonl"):
        print_one(view, options.output)
    else:
        _print(view)
    warn_left_out(view.left_out)
    if view.missing_blobs:
        what = f"the content of {view.missing_blobs:,} large values or attachments"
        print(f"warning: {what} is not included, because this device has not downloaded it", file=sys.stderr)
    return 1 if view.left_out else 0


def _print(view: BackupView) -> None:
    print(f"Backed up {describe(view)} to {printable(view.file)}: {pluralize(view.bytes, 'byte')}, verified.")
    print(adopted_lines(view.adopted), end="")
    if not view.encrypted:
        keys = "this device's key and the mesh's recovery key" if view.recovery_key else "this device's key"
        print(f"The file has no passphrase and contains {keys}. Keep it private, or use --passphrase.")


def adopted_lines(paths: Sequence[str]) -> str:
    return "".join(f"Adopted file: {printable(path)}\n" for path in paths)


def warn_left_out(reasons: Mapping[str, str]) -> None:
    """Name the adopted files that a backup or export lacks."""
    for path, reason in reasons.items():
        print(printable(f"warning: the adopted file {path} is not included: {reason}"), file=sys.stderr)


def add_passphrase_flag(parser: argparse.ArgumentParser) -> None:
    """Declare the flag for a backup whose passphrase differs from that of the keys."""
    parser.add_argument(
        "--backup-passphrase-fd",
        type=int,
        metavar="N",
        help="read the backup's passphrase from this file descriptor (default: same as --passphrase-fd)",
    )


def backup_passphrase(options: argparse.Namespace) -> str | None:
    number = options.backup_passphrase_fd
    return None if number is None else read_descriptor(number, "--backup-passphrase-fd")


def describe(view: BackupView) -> str:
    return f"{printable(view.name)!r} (site {view.short}, {pluralize(view.events, 'event')})"


@contextmanager
def step_progress() -> Iterator[Progress]:
    """Show one bar per step. None is active between steps, when a passphrase may be asked for."""
    bars: dict[str, Advance] = {}
    with ExitStack() as active:

        def report(step: str, done: int, total: int) -> None:
            if step not in bars:
                bars[step] = active.enter_context(progress(step, "bytes"))
            bars[step](done, total, done)
            if done == total:
                active.close()

        yield report
