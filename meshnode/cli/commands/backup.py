"""Backing up and restoring this device."""

import argparse
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from meshnode.api.times import local_iso
from meshnode.api.views.backup import BackupView, Progress, RestoreView
from meshnode.cli import connect
from meshnode.cli.arguments import argument, descriptor, flag
from meshnode.cli.output import print_note, print_result, print_with, printable
from meshnode.cli.passphrase import new_passphrase, passphrase_from_options, read_descriptor
from meshnode.cli.progress import Advance, progress
from meshnode.cli.prompts import offer
from meshnode.errors import UsageError
from meshnode.home.config import Config
from meshnode.home.directory import Home
from meshnode.model.formatting import pluralize

_PASSPHRASE = descriptor("--backup-passphrase-fd", "the backup's passphrase", "same as --passphrase-fd")
_OFFER = (
    "Anyone who has an unencrypted backup can read your data and act as this device.\nEncrypt it with a passphrase?"
)


@argument("file", metavar="FILE", help="the backup to write")
@flag("--force", "replace FILE once the new backup is verified")
@flag("--passphrase", "encrypt the backup; the passphrase is asked for twice", dest="ask")
@_PASSPHRASE
def run_backup(options: argparse.Namespace) -> int:
    """Write a verified backup of this device: its keys, settings, database and adopted files. The node may keep
    running.

    If an adopted file is missing, locked or damaged, the backup is written without it, and the exit code is 1. The same
    goes for files adopted together (`adopt --with`) that have unsynced changes, so run `wait` first. Such a backup
    never replaces FILE: it is written to FILE.incomplete instead.

    At a terminal, it first offers to encrypt the backup, and goes on unencrypted after 30 s without an answer. With
    `--passphrase-fd`, the passphrase read there both encrypts the backup and opens protected keys.

    Anyone who has an unencrypted backup can read the data and act as this device, so it leaves out the recovery key. If
    FILE is a backup that may have a recovery key which the new one lacks, `--force` keeps it as FILE.kept-N.
    """
    from meshnode.recovery.backup.backup import backup

    if options.file == "-":
        raise UsageError("a backup is verified by reading it back, so FILE cannot be standard output: name a file")
    home, passphrase = connect.loaded_home(options), _backup_passphrase(options)
    # A passphrase that was given for the keys also encrypts the backup, unless the backup has its own.
    if passphrase is None and (key_passphrase := home.passphrase.said()):
        passphrase = key_passphrase.decode("utf-8", "surrogateescape")
    if passphrase is None and (options.ask or offer(_OFFER)):
        passphrase = new_passphrase()
    with _step_progress() as report:
        view = backup(options.file, home, passphrase=passphrase, force=options.force, progress=report)
    print_with(_print_backup, view, options.output)
    warn_left_out(view.left_out)
    if view.missing_blobs:
        what = f"the content of {view.missing_blobs:,} large values or attachments"
        print_note(f"warning: {what} is not included, because this device has not downloaded it")
    return 1 if view.left_out else 0


def _print_backup(view: BackupView) -> None:
    print(f"Backed up {_describe(view)} to {printable(view.file)}: {pluralize(view.bytes, 'byte')}, verified.")
    print(adopted_lines(view.adopted), end="")
    if not view.encrypted:
        print("The file has no passphrase and contains this device's key. Keep it private, or use --passphrase.")
    if view.recovery_key_left_out:
        print("The recovery key is left out, because the file is not encrypted. Keep a copy of it in a safe place.")
    if view.older_backup:
        print(
            f"The older backup may have a recovery key that this one lacks, and is now {printable(view.older_backup)}."
        )


def adopted_lines(paths: Sequence[str]) -> str:
    return "".join(f"Adopted file: {printable(path)}\n" for path in paths)


def warn_left_out(reasons: Mapping[str, str]) -> None:
    """Name the adopted files that a backup or export lacks."""
    for path, reason in reasons.items():
        print_note(printable(f"warning: the adopted file {path} is not included: {reason}"))


def _backup_passphrase(options: argparse.Namespace) -> str | None:
    number = options.backup_passphrase_fd
    return None if number is None else read_descriptor(number, "--backup-passphrase-fd")


def _describe(view: BackupView) -> str:
    return f"{printable(view.name)!r} ({view.short}, {pluralize(view.events, 'change')})"


@contextmanager
def _step_progress() -> Iterator[Progress]:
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


@argument("file", metavar="FILE", help="the backup to restore")
@flag("--dry-run", "verify the backup and show what would change")
@flag("--force", "replace an existing node and adopted files, keeping them in a folder")
@argument(
    "--database",
    metavar="FILE",
    help="where to put the first adopted file, or else the database (default: where it was)",
)
@_PASSPHRASE
def run_restore(options: argparse.Namespace) -> None:
    """Restore this device from a file that `meshnode backup` wrote.

    The whole backup is verified before anything changes. The result is the same device, so never run the original as
    well. Once the node is up, the other devices supply what was written after the backup.
    """
    from meshnode.recovery.backup.restore import restore

    with _step_progress() as report:
        view = restore(
            options.file,
            Home(connect.home_path(options), Config(), passphrase=passphrase_from_options(options)),
            passphrase=_backup_passphrase(options),
            database=options.database,
            force=options.force,
            dry_run=options.dry_run,
            progress=report,
        )
    print_result(view, options.output, "\n".join(map(printable, _restore_lines(view))))
    warn_left_out(view.left_out)


def _restore_lines(view: RestoreView) -> Iterator[str]:
    date = f" as of {local_iso(view.created_ms)}" if view.created_ms else ""
    yield f"{'Would restore' if view.dry_run else 'Restored'} {_describe(view)}{date} to {view.home}."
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
        yield f"The old files, with any writes that never reached another device, are in {' and '.join(view.kept)}."
    if str(Path(view.home).resolve() / "recovery.key") in view.replaced and not view.recovery_key:
        yield "The home's recovery key is among them. Save it before you delete them."
    yield "Next: `meshnode up`. Other devices then supply what was written after the backup."
