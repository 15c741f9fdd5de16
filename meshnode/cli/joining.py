"""The parts that `join` and `pair` share: merging a home that is in use, and the result."""

from __future__ import annotations

import argparse
import asyncio
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress

from meshnode.api.interface import Operations
from meshnode.api.views.pairing import JoinStatus, JoinView, leaving_text
from meshnode.cli import connect
from meshnode.cli.commands.members.nearby import format_pairing_code
from meshnode.cli.output import print_note, print_progress, print_result, printable
from meshnode.cli.progress import status_line
from meshnode.cli.prompts import ask, ask_async
from meshnode.errors import NotFoundError, UsageError
from meshnode.util.tasks import cancel_and_wait

POLL_S = 0.1
_START = "Next: run `meshnode up` to start the node."
_DATABASES = "Once it has connected, `meshnode status` lists the databases that the others sync, and how to add them."


def merge_home(options: argparse.Namespace, command: str, start: Callable[..., Awaitable[JoinView]]) -> int:
    """Move an existing home to another mesh. `start` calls the operation, given a node and the options' keywords."""
    from meshnode.control.client import ControlClient

    if options.passphrase or options.encrypt:
        raise UsageError("--passphrase and --encrypt apply only to a new home, and there is already a node in this one")
    leave = options.leave_members or _agrees_to_leave(options)

    async def work(node: Operations) -> tuple[JoinView, bool]:
        """Join, and return the result and whether a running node did the work."""
        reporting = asyncio.create_task(_report(node))
        try:
            view = await start(
                node,
                merge=options.merge,
                leave_members=leave,
                leave_content=options.leave_content,
                name=options.name,
                timeout_s=options.timeout,
            )
        finally:
            await cancel_and_wait(reporting)
        return view, isinstance(node, ControlClient)

    joined, running = connect.write(options, command, work)
    print_joined(joined, options.output, running=running)
    return 0


def print_joined(joined: JoinView, output: str, *, running: bool = False) -> None:
    """Print the new membership and the next steps, which include starting the node unless it is `running`."""
    lines = [
        f"This device ({printable(joined.name)!r}, site {joined.short}) is now a member of mesh {joined.mesh_tag}, "
        f"admitted by {printable(joined.inviter_name)!r} (site {joined.inviter[:8]}).",
        f"Its previous state is backed up in {printable(joined.backup)}." if joined.backup else "",
        "" if running else _START,
        _DATABASES,
    ]
    print_result(joined, output, "\n".join(filter(None, lines)))


async def ask_about_code(name: str, code: str) -> bool:
    """Return whether the user confirms that the other device shows the same digits."""
    return await ask_async(f"Does {printable(repr(name))} show the same digits, {format_pairing_code(code)}?") or False


def _agrees_to_leave(options: argparse.Namespace) -> bool:
    """Return whether the user agrees to leave the mesh's other members behind. Raises UsageError if they decline.

    Returns False without asking if there is no --merge, no terminal or no other member. The node then refuses the join
    if it would leave members behind.
    """
    if not (options.merge and sys.stdin.isatty()):
        return False
    members = connect.run_with(connect.open_for_inspection(options), lambda node: node.members())
    names = [each.name for each in members if not (each.own or each.retired)]
    if not names:
        return False
    print_note(printable(f"Warning: {leaving_text(names)}"))
    if not ask("Leave them behind?"):
        raise UsageError("nothing was done: confirm at the prompt or pass --leave-members")
    return True


async def _report(node: Operations) -> None:
    """Show the progress of a join, and ask about the digits of nearby pairing, until cancelled."""
    before = JoinStatus()
    with status_line() as show:
        while True:
            await asyncio.sleep(POLL_S)
            status = await node.join_status()
            if status.message and status.message != before.message:
                print_progress(status.message)
            # `code` is set while nearby pairing waits for the user to compare digits.
            if status.code and status.code != before.code:
                yes = await ask_about_code(status.name, status.code)
                with suppress(NotFoundError):  # the comparison has ended, and `pair` reports why
                    await node.pair_answer(status.code, yes=yes)
            # Only the steps of a merge have a size to report.
            if status.total:
                show(f"Merging ({status.phase}): {100 * status.done // status.total}%")
            before = status
