"""Protect this device's keys, move the device, or resolve a duplicated identity.

`protect` sets or changes the passphrase of the keys, and `unprotect` removes it.

`export FILE` moves the device's keys, settings and database into one encrypted file. This home then stops writing and
sending. Run `import FILE` in an empty home to continue there. Until then, `resume` cancels the move.

If two copies ran as one device, or a database was copied or restored on its own, the node stops sending until you
choose. `resume` keeps this copy as the device and requests its missing events from every peer. `renew INVITE` makes
this copy a new device in the same mesh, with a new key; it keeps its rows and sends its undelivered writes.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

from meshnode.api.views.common import IdentityView, KeysView, MovedView
from meshnode.cli import connect
from meshnode.cli.commands.device.backup import adopted_lines, warn_left_out
from meshnode.cli.commands.start.join import check_timeout, invite_text
from meshnode.cli.output import print_note, print_progress, print_result, printable
from meshnode.cli.passphrase import new_passphrase, read_descriptor

Action = Callable[[argparse.Namespace], Coroutine[Any, Any, tuple[Any, str]]]
"""A subcommand, which returns its result and a message that describes it."""


def configure(parser: argparse.ArgumentParser) -> None:
    actions = parser.add_subparsers(
        dest="action", metavar="protect|unprotect|export|import|resume|renew", required=True
    )
    protect = actions.add_parser(
        "protect", description="Set or change the passphrase of the keys. Stop the node first."
    )
    protect.add_argument(
        "--keyring", action="store_true", help="also store the passphrase in the system keyring, to avoid prompts"
    )
    protect.add_argument(
        "--new-passphrase-fd",
        type=int,
        metavar="N",
        help="read the new passphrase from this file descriptor (default: prompt)",
    )
    actions.add_parser("unprotect", description="Remove the passphrase of the keys. Stop the node first.")
    export = actions.add_parser(
        "export", description="Export this device to move it to another machine. Stop the node first."
    )
    export.add_argument("file", metavar="FILE", type=Path, help="the file to write, encrypted with a passphrase")
    import_parser = actions.add_parser("import", description="Import an exported device into this home.")
    import_parser.add_argument("file", metavar="FILE", type=Path, help="the file that `export` wrote")
    import_parser.add_argument(
        "--encrypt", action="store_true", help="encrypt the database if it is not already encrypted"
    )
    actions.add_parser("resume", description="Keep this copy as the device, or cancel an export.")
    renew = actions.add_parser(
        "renew", description="Rejoin the mesh as a new device, using an invite. Stop the node first."
    )
    renew.add_argument("invite", metavar="INVITE", nargs="+", help="the invite, or `-` to read it from standard input")
    renew.add_argument("--name", default="", help="new device name (default: unchanged)")
    renew.add_argument(
        "--timeout", type=float, default=60.0, metavar="S", help="seconds to look for the inviter (default: 60)"
    )


def run(options: argparse.Namespace) -> None:
    action: Action = {
        "protect": _protect,
        "unprotect": _unprotect,
        "export": _export,
        "import": _import,
        "resume": _resume,
        "renew": _renew,
    }[options.action]
    done, message = connect.run(action(options))
    print_result(done, options.output, message)


async def _protect(options: argparse.Namespace) -> tuple[KeysView, str]:
    """Set or change the passphrase of the keys. Return the result and its message."""
    from meshnode.features.identity.key_encryption import protect
    from meshnode.features.joining.home_files import set_aside
    from meshnode.home.key_file import is_protected

    async with connect.lock_stopped_home(options, "identity protect") as home:
        descriptor, flag = options.new_passphrase_fd, "--new-passphrase-fd"
        if descriptor is None and not is_protected(home.site_key_path):
            descriptor, flag = options.passphrase_fd, "--passphrase-fd"  # there is no old passphrase to read
        home.site_key()  # ask for the current passphrase before the new one
        passphrase = new_passphrase() if descriptor is None else read_descriptor(descriptor, flag)
        keys = protect(home, passphrase, keyring=options.keyring)
        # Joining another mesh with --merge leaves a backup and the former recovery key in the home.
        if copies := ", ".join(map(str, set_aside(home))):
            print_note(printable(f"Warning: keys from before a merge are unchanged. Move or delete: {copies}"))
    kept = ", stored in the system keyring" if keys.keyring else ""
    return keys, f"Protected with a passphrase{kept}: {', '.join(keys.files)}."


async def _unprotect(options: argparse.Namespace) -> tuple[KeysView, str]:
    from meshnode.features.identity.key_encryption import unprotect

    async with connect.lock_stopped_home(options, "identity unprotect") as home:
        keys = unprotect(home)
    return keys, f"Passphrase removed. Only file permissions now protect: {', '.join(keys.files)}."


async def _export(options: argparse.Namespace) -> tuple[MovedView, str]:
    """Export the device. Return the result and its message."""
    from meshnode.features.identity.transfer import export_device
    from meshnode.home.key_file import is_protected

    async with connect.lock_stopped_home(options, "identity export") as home:
        passphrase, descriptor = None, options.passphrase_fd
        if not is_protected(home.site_key_path):  # otherwise the keys' passphrase also encrypts the file
            passphrase = new_passphrase() if descriptor is None else read_descriptor(descriptor, "--passphrase-fd")
        moved = export_device(home, options.file, passphrase)
    warn_left_out(moved.left_out)
    return moved, (
        f"Exported {printable(moved.name)!r} (site {moved.short}) to {moved.file}. This home no longer writes or "
        "sends.\nOn the new device, run `meshnode identity import FILE`, then `meshnode up`. Until then, `meshnode "
        "identity resume` cancels the move."
    )


async def _import(options: argparse.Namespace) -> tuple[MovedView, str]:
    from meshnode.features.identity.transfer import import_device

    async with connect.new_home(options, "identity import") as home:
        moved = import_device(home, options.file)
    warn_left_out(moved.left_out)
    return moved, (
        f"Imported {printable(moved.name)!r} (site {moved.short}) into {moved.home}.\n{adopted_lines(moved.adopted)}"
        f"Next: run `meshnode up`, then delete {moved.file}. Anyone who can open it can act as this device."
    )


async def _resume(options: argparse.Namespace) -> tuple[IdentityView, str]:
    # `taking_back` opens the home even if its identity was exported, so that the move can be cancelled.
    async with connect.open_for_writing(options, "identity resume", taking_back=True) as operations:
        identity = await operations.resume()
    message = f"This copy continues as {printable(identity.name)!r} (site {identity.short})."
    return identity, message + (f" Peers asked to resend its events: {identity.asked}." if identity.asked else "")


def _renew(options: argparse.Namespace) -> Coroutine[Any, Any, tuple[IdentityView, str]]:
    check_timeout(options)
    return _renew_with(options, invite_text(options)[0])  # prompts before the event loop takes over Ctrl-C


async def _renew_with(options: argparse.Namespace, invite: str) -> tuple[IdentityView, str]:
    from meshnode.features.identity.renewal import renew

    async with connect.lock_stopped_home(options, "identity renew") as home:
        identity = await renew(home, invite, name=options.name, timeout_s=options.timeout, tell=print_progress)
    message = f"This copy is now a new device: {printable(identity.name)!r}, site {identity.short}."
    if identity.former:
        message += (
            f"\nIts former identity, {identity.former[:8]}, is still a member. If no other copy uses it, run "
            f"`meshnode retire {identity.former[:8]}`."
        )
    return identity, message
