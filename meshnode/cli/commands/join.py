"""Joining a mesh, with an invite or by nearby pairing."""

import argparse
import asyncio
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from meshnode.api.interface import Operations
from meshnode.api.views.pairing import JoinStatus, JoinView, leaving_text
from meshnode.cli import connect
from meshnode.cli.arguments import NAME, YES, Arguments, argument, flag, number, together
from meshnode.cli.output import print_note, print_progress, print_result, printable
from meshnode.cli.passphrase import PROTECTION
from meshnode.cli.progress import status_line
from meshnode.cli.prompts import ask, ask_async
from meshnode.errors import UsageError
from meshnode.home.config import with_settings
from meshnode.home.config_file import change_settings
from meshnode.home.directory import Home
from meshnode.home.iroh_settings import require_extra
from meshnode.mesh.pairing.dialogue import follow_join, format_pairing_code
from meshnode.mesh.pairing.invite_format import parse_invite_untrusted
from meshnode.mesh.pairing.nearby_protocol import CodeComparison
from meshnode.model.site import mesh_tag, short_text
from meshnode.model.transports import BINDING_TRANSPORTS
from meshnode.util.tasks import cancel_and_wait

_INVITE_CHARACTERS = 64 * 1024  # most characters read from standard input
INVITE = argument("invite", metavar="INVITE", nargs="+", help="the invite, or `-` to read it from standard input")
_MERGING = together(
    flag("--merge", "bring this device's rows into the other mesh"),
    flag("--leave-members", "join even though this device's mesh has other devices"),
    flag("--leave-content", "merge even though this device lacks large values or attachments"),
)
_START = "Next: run `meshnode up` to start the node."
_DATABASES = "Once it has connected, `meshnode status` lists the databases that the others sync, and how to add them."


def search_timeout(whom: str, seconds: int) -> Arguments:
    help = f"seconds to look for {whom} (default: {seconds})"
    return number("--timeout", float, 0, above=True, default=float(seconds), metavar="S", help=help)


@INVITE
@YES
@flag("--iroh", "enable iroh in a new home, to join from another network")
@argument(
    "--iroh-relay",
    action="append",
    metavar="URL",
    help="like --iroh, with this relay instead of iroh's public ones (repeatable)",
)
@NAME
@search_timeout("the inviter", 60)
@_MERGING
@PROTECTION
def run_join(options: argparse.Namespace) -> None:
    """Join a mesh with an invite.

    A device that already has rows needs --merge, which backs it up and brings them along. Its node may be running.

    Pass `-` as INVITE to read it from standard input, because other users of this machine can see command lines. An
    invite works once.
    """
    text, from_stdin = invite_text(options.invite)
    invite = parse_invite_untrusted(text)
    question = f"Join mesh {mesh_tag(invite.mesh_id).hex()}, invited by device {short_text(invite.site)}?"
    can_ask = sys.stdin.isatty() and not from_stdin
    if not (options.yes or (can_ask and ask(question))):
        raise UsageError("not joined: confirm at the prompt or pass --yes")
    home = connect.resolve_home(options)
    if options.iroh or options.iroh_relay:
        _enable_iroh(home, options.iroh_relay)
    if home.founded:  # it already belongs to a mesh
        _merge_home(options, "join", lambda node, **choices: node.join(text, **choices))
        return
    from meshnode.mesh.pairing.invite_join import join

    joining = join(home, text, name=options.name, timeout_s=options.timeout, tell=print_progress)
    _print_joined(connect.run(joining), options.output)


def invite_text(words: list[str]) -> tuple[str, bool]:
    """Return the invite, and whether reading it consumed standard input."""
    if words != ["-"]:
        return " ".join(words), False
    if sys.stdin.isatty():
        return input("Paste the invite, then press Enter: "), False
    return sys.stdin.read(_INVITE_CHARACTERS), True


def _enable_iroh(home: Home, relays: list[str] | None) -> None:
    """Create the home with iroh enabled in its settings. Raises an error first if iroh is not installed."""
    if home.founded:
        raise UsageError("--iroh applies only to a new home: use `meshnode config set transports` in this one")
    values = {"transports": list(BINDING_TRANSPORTS)} | ({"iroh_relays": relays} if relays else {})
    require_extra(with_settings(home.config, values))
    home.prepare()
    home.config = change_settings(home.config_path, values).after.config


@argument("device", metavar="DEVICE", help="the device to pair with: name, id or host:port")
@NAME
@search_timeout("the other device", 30)
@_MERGING
@PROTECTION
def run_pair(options: argparse.Namespace) -> None:
    """Join a mesh through a nearby device, without an invite. Run `meshnode nearby --open` on that device first.

    Both devices show six digits. Confirm on both only if the digits match. DEVICE is a name or id from
    `meshnode nearby`, or the `host:port` that `meshnode nearby --open` prints. A device that already has rows needs
    --merge, as with `meshnode join`.
    """
    from meshnode.mesh.pairing.nearby_guest import pair_nearby

    async def confirm(comparison: CodeComparison) -> bool:
        return await _ask_about_code(comparison.name, comparison.code)

    home = connect.resolve_home(options)
    if home.founded:  # it already belongs to a mesh
        _merge_home(options, "pair", lambda node, **choices: node.pair(options.device, **choices))
    else:
        print_note(f"Looking for {printable(options.device)!r} on this network …")
        pairing = pair_nearby(home, options.device, ask=confirm, name=options.name, timeout_s=options.timeout)
        _print_joined(connect.run(pairing), options.output)


def _merge_home(options: argparse.Namespace, command: str, start: Callable[..., Awaitable[JoinView]]) -> None:
    """Move an existing home to another mesh. `start` calls the operation, given a node and the options' keywords."""
    from meshnode.control.client import ControlClient

    if options.passphrase or options.encrypt:
        raise UsageError("--passphrase and --encrypt apply only to a new home, and there is already a node in this one")
    leave = options.leave_members or _agrees_to_leave(options)

    async def work(node: Operations) -> tuple[JoinView, bool]:
        """Join, and return the result and whether a running node did the work."""
        async with reporting(node):
            view = await start(
                node,
                merge=options.merge,
                leave_members=leave,
                leave_content=options.leave_content,
                name=options.name,
                timeout_s=options.timeout,
            )
        return view, isinstance(node, ControlClient)

    joined, running = connect.write(options, command, work)
    _print_joined(joined, options.output, running=running)


def _print_joined(joined: JoinView, output: str, *, running: bool = False) -> None:
    """Print the new membership and the next steps, which include starting the node unless it is `running`."""
    lines = [
        f"This device, {printable(joined.name)!r} ({joined.short}), is now a member of mesh {joined.mesh_tag}, "
        f"admitted by {printable(joined.inviter_name)!r} ({joined.inviter[:8]}).",
        f"Its previous state is backed up in {printable(joined.backup)}." if joined.backup else "",
        "" if running else _START,
        _DATABASES,
    ]
    print_result(joined, output, "\n".join(filter(None, lines)))


async def _ask_about_code(name: str, code: str) -> bool:
    """Return whether the user confirms that the other device shows the same digits."""
    return await ask_async(f"Does {printable(repr(name))} show the same digits, {format_pairing_code(code)}?") or False


def _agrees_to_leave(options: argparse.Namespace) -> bool:
    """Return whether the user agrees to leave the mesh's other members behind. Raises UsageError if they decline.

    Returns False without asking if there is no --merge, no terminal or no other member, or if this device is no longer
    one. The node then refuses the join if it would leave members behind.
    """
    if not (options.merge and sys.stdin.isatty()):
        return False
    members = connect.read(options, lambda node: node.members(), with_engine=True)
    names = [each.name for each in members if not (each.own or each.retired)]
    is_member = any(each.own and not each.retired for each in members)
    if not (names and is_member):
        return False
    print_note(printable(f"Warning: {leaving_text(names)}"))
    if not ask("Leave them behind?"):
        raise UsageError("nothing was done: confirm at the prompt or pass --leave-members")
    return True


@asynccontextmanager
async def reporting(node: Operations) -> AsyncIterator[None]:
    """Follow a move to another mesh in the terminal while the block runs."""
    task = asyncio.create_task(_report(node))
    try:
        yield
    finally:
        await cancel_and_wait(task)


async def _report(node: Operations) -> None:
    """Show the progress of a join, and ask about the digits of nearby pairing, until cancelled."""
    with status_line() as show_line:

        def show(status: JoinStatus) -> None:
            if status.message:
                print_progress(status.message)
            if status.total:
                show_line(status.progress_text)

        await follow_join(node, show, _ask_about_code)
