"""This device's keys and identity."""

import argparse
from pathlib import Path

from meshnode.cli import connect
from meshnode.cli.arguments import argument, descriptor, flag, has_subcommands, subcommand
from meshnode.cli.commands.backup import adopted_lines, warn_left_out
from meshnode.cli.commands.join import INVITE, invite_text, search_timeout
from meshnode.cli.output import print_note, print_progress, print_result, printable
from meshnode.cli.passphrase import new_passphrase, read_descriptor
from meshnode.home.key_file import is_protected
from meshnode.recovery.identity.key_encryption import protect, unprotect


@has_subcommands()
def run_identity(options: argparse.Namespace) -> None:
    """Protect this device's keys, move the device, or resolve a duplicated identity.

    `protect` sets or changes the passphrase of the keys, and `unprotect` removes it.

    `export FILE` moves the device's keys, settings and database into one encrypted file. This home then stops writing
    and sending. Run `import FILE` in an empty home to continue there. Until then, `resume` cancels the move.

    If two copies ran as one device, or a database was copied or restored on its own, the node stops sending until you
    choose. `resume` keeps this copy as the device and requests its missing changes from others. `renew INVITE` makes
    this copy a new device in the same mesh, with a new key; it keeps its rows and sends its undelivered writes.
    """


@subcommand(run_identity, "protect")
@flag("--keyring", "also store the passphrase in the system keyring, to avoid prompts")
@descriptor("--new-passphrase-fd", "the new passphrase")
async def _protect(options: argparse.Namespace) -> None:
    """Set or change the passphrase of the keys. Stop the node first."""
    from meshnode.home.merge_files import set_aside

    async with connect.lock_stopped_home(options, "identity protect") as home:
        number, option = options.new_passphrase_fd, "--new-passphrase-fd"
        if number is None and not is_protected(home.site_key_path):
            number, option = options.passphrase_fd, "--passphrase-fd"  # there is no old passphrase to read
        home.site_key()  # ask for the current passphrase before the new one
        passphrase = new_passphrase() if number is None else read_descriptor(number, option)
        keys = protect(home, passphrase, keyring=options.keyring)
        # Joining another mesh with --merge leaves a backup and the former recovery key in the home.
        if copies := ", ".join(map(str, set_aside(home))):
            print_note(printable(f"Warning: keys from before a merge are unchanged. Move or delete: {copies}"))
    kept = ", stored in the system keyring" if keys.keyring else ""
    print_result(keys, options.output, f"Protected with a passphrase{kept}: {', '.join(keys.files)}.")


@subcommand(run_identity, "unprotect")
async def _unprotect(options: argparse.Namespace) -> None:
    """Remove the passphrase of the keys. Stop the node first."""
    async with connect.lock_stopped_home(options, "identity unprotect") as home:
        keys = unprotect(home)
    text = f"Passphrase removed. Only file permissions now protect: {', '.join(keys.files)}."
    print_result(keys, options.output, text)


@subcommand(run_identity, "export")
@argument("file", metavar="FILE", type=Path, help="the file to write, encrypted with a passphrase")
async def _export(options: argparse.Namespace) -> None:
    """Export this device to move it to another machine. Stop the node first."""
    from meshnode.recovery.identity.transfer import export_device

    async with connect.lock_stopped_home(options, "identity export") as home:
        passphrase, number = None, options.passphrase_fd
        if not is_protected(home.site_key_path):  # otherwise the keys' passphrase also encrypts the file
            passphrase = new_passphrase() if number is None else read_descriptor(number, "--passphrase-fd")
        moved = export_device(home, options.file, passphrase)
    warn_left_out(moved.left_out)
    text = (
        f"Exported {printable(moved.name)!r} ({moved.short}) to {moved.file}. This home no longer writes or "
        "sends.\nOn the new device, run `meshnode identity import FILE`, then `meshnode up`. Until then, `meshnode "
        "identity resume` cancels the move."
    )
    print_result(moved, options.output, text)


@subcommand(run_identity, "import")
@argument("file", metavar="FILE", type=Path, help="the file that `export` wrote")
@flag("--encrypt", "encrypt the database if it is not already encrypted")
async def _import(options: argparse.Namespace) -> None:
    """Import an exported device into this home."""
    from meshnode.recovery.identity.transfer import import_device

    async with connect.new_home(options, "identity import") as home:
        moved = import_device(home, options.file)
    warn_left_out(moved.left_out)
    text = (
        f"Imported {printable(moved.name)!r} ({moved.short}) into {moved.home}.\n{adopted_lines(moved.adopted)}"
        f"Next: run `meshnode up`, then delete {moved.file}. Anyone who can open it can act as this device."
    )
    print_result(moved, options.output, text)


@subcommand(run_identity, "resume")
async def _resume(options: argparse.Namespace) -> None:
    """Keep this copy as the device, or cancel an export."""
    async with connect.open_for_writing(options, "identity resume", taking_back=True) as operations:
        identity = await operations.resume()
    asked = f" Devices asked to resend its changes: {identity.asked}." if identity.asked else ""
    text = f"This copy continues as {printable(identity.name)!r} ({identity.short}).{asked}"
    print_result(identity, options.output, text)


@subcommand(run_identity, "renew")
@INVITE
@argument("--name", default="", help="new device name (default: unchanged)")
@search_timeout("the inviter", 60)
def _renew(options: argparse.Namespace) -> None:
    """Rejoin the mesh as a new device, using an invite. Stop the node first."""
    from meshnode.recovery.identity.renewal import renew

    invite, _ = invite_text(options.invite)  # prompts before the event loop takes over Ctrl-C
    identity = connect.run_with(
        connect.lock_stopped_home(options, "identity renew"),
        lambda home: renew(home, invite, name=options.name, timeout_s=options.timeout, tell=print_progress),
    )
    text = f"This copy is now a new device: {printable(identity.name)!r} ({identity.short})."
    if former := identity.former[:8]:
        text += (
            f"\nIts former identity, {former}, is still in the mesh. If no other copy uses it, run "
            f"`meshnode retire {former}`."
        )
    print_result(identity, options.output, text)
