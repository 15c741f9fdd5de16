"""Invite a device to the mesh. Prints a short-lived, single-use invite as text and as a QR code.

`--wait` waits until a device joins. `--confirm` also asks for your approval first. If that is interrupted, `status`
shows the pending device; answer with `invite approve DEVICE` or `invite deny DEVICE`. Denying cancels the invite.

`invite list` shows open invites, and `invite withdraw ID` cancels one.
"""

from __future__ import annotations

import argparse
import asyncio
import math
import sys

from meshnode.api.interface import Operations
from meshnode.api.views.pairing import CandidateView, InvitedView, InviteView, OpenInviteView
from meshnode.cli import connect
from meshnode.cli.output import json_line, print_many, print_note, print_result, print_table, printable
from meshnode.cli.prompts import ask_async
from meshnode.errors import PairingError, UsageError
from meshnode.limits import INVITE_TTL_MS
from meshnode.model.formatting import time_text
from meshnode.model.record import MEMBER, ROLES
from meshnode.util.tasks import cancel_and_wait

_MINUTES = INVITE_TTL_MS // 60_000
_LONGEST_MINUTES = 7 * 24 * 60
_WAIT_S = 3600.0  # timeout of one long poll

_FAILURES = {
    "denied": "request denied; the invite is no longer valid",
    "withdrawn": "the invite was withdrawn before any device joined",
    "burnt": "the invite was cancelled after too many failed attempts; create a new one",
    "expired": "the invite expired before any device joined; create a new one",
}


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "action",
        nargs="?",
        choices=("approve", "deny", "list", "withdraw"),
        help="approve or deny a join request, list open invites, or withdraw one (default: create an invite)",
    )
    parser.add_argument(
        "named",
        nargs="?",
        metavar="DEVICE|ID",
        help="the device's name, site id or short id, or an invite id from `invite list`",
    )
    parser.add_argument(
        "--minutes",
        type=float,
        default=float(_MINUTES),
        metavar="N",
        help=f"minutes until the invite expires (default: {_MINUTES})",
    )
    parser.add_argument("--role", choices=sorted(ROLES), help=f"role of the new device (default: {MEMBER})")
    parser.add_argument("--no-qr", action="store_true", help="do not print the QR code")
    parser.add_argument("--wait", action="store_true", help="wait until a device joins")
    parser.add_argument("--confirm", action="store_true", help="wait, and ask for approval before a device joins")


def run(options: argparse.Namespace) -> int:
    if options.action is not None:
        if options.role is not None:
            raise UsageError(f"--role applies only to a new invite, not to `invite {options.action}`")
        _ACTIONS[options.action](options)
        return 0
    if not (math.isfinite(options.minutes) and 0 < options.minutes <= _LONGEST_MINUTES):
        raise UsageError(f"--minutes takes a number above 0 and at most {_LONGEST_MINUTES}")
    return connect.run(_invite(options))


def _answer(options: argparse.Namespace) -> None:
    if options.named is None:
        raise UsageError(f"invite {options.action} needs a device; `meshnode status` shows pending requests")
    approve = options.action == "approve"
    who = connect.write(options, "invite", lambda node: node.decide(options.named, approve=approve))
    outcome = " is now a member" if approve else f": {_FAILURES['denied']}"
    print_result(who, options.output, f"{candidate_label(who)}{outcome}.")


def _list(options: argparse.Namespace) -> None:
    if options.named is not None:
        raise UsageError("invite list takes no arguments")
    invites = connect.run_with(connect.open_for_inspection(options), lambda node: node.invites())
    if options.output in ("json", "jsonl"):
        print_many(invites, options.output)
    elif not invites:
        print_note("No open invites.")
    else:
        print_table([_row(each) for each in invites])


def _withdraw(options: argparse.Namespace) -> None:
    if options.named is None:
        raise UsageError("invite withdraw needs an invite id; see `meshnode invite list`")
    view = connect.write(options, "invite", lambda node: node.withdraw_invite(options.named))
    # `view.who` is the device that was awaiting approval with this invite, if any.
    who = "" if view.who is None else f" The request from {candidate_label(view.who)} was denied."
    print_result(view, options.output, f"Invite {view.id} withdrawn.{who}")


def _row(view: OpenInviteView) -> dict[str, str]:
    who = "" if view.who is None else candidate_label(view.who)  # the device that awaits approval, if any
    return {
        "id": view.id,
        "expires": time_text(view.expires_ms),
        "needs approval": "yes" if view.confirm else "no",
        "pending": who,
        "role": view.role,
    }


_ACTIONS = {"approve": _answer, "deny": _answer, "list": _list, "withdraw": _withdraw}


async def _invite(options: argparse.Namespace) -> int:
    """Create and print an invite. With --wait or --confirm, wait for a device to join. Return the exit code."""
    async with connect.open_for_writing(options, "invite") as operations:
        view = await operations.invite(
            max(1, int(options.minutes * 60_000)), confirm=options.confirm, role=options.role or MEMBER
        )
        as_json = options.output in ("json", "jsonl")
        if as_json:
            print(json_line(view), flush=True)
        else:
            _print(view, options)
        if not (options.wait or options.confirm):
            return 0
        if not (await operations.status()).running:
            print_note("No node is running. Run `meshnode up` so that the device can join, then `meshnode status`.")
            return 0
        return await _wait(operations, view, as_json=as_json)


async def _wait(operations: Operations, view: InviteView, *, as_json: bool) -> int:
    """Wait until a device joins, asking for approval if the invite requires it."""
    seen = "open"
    while True:
        # A long poll, which returns once the invite's state differs from `seen`.
        result = await operations.invited(view.id, seen=seen, timeout_s=_WAIT_S)
        is_new_request = result.state == "asks" and seen != "asks"  # a device awaits approval
        if is_new_request and result.who is not None:
            result = await _decide(operations, view, result.who, as_json=as_json)
        seen = result.state
        if seen == "joined" and result.who is not None:
            print(json_line(result.who) if as_json else f"{candidate_label(result.who)} joined.")
            return 0
        if seen in _FAILURES:
            who = "" if result.who is None else f"{candidate_label(result.who)}: "
            raise PairingError(f"{who}{_FAILURES[seen]}")


async def _decide(operations: Operations, view: InviteView, who: CandidateView, *, as_json: bool) -> InvitedView:
    """Prompt for approval until the request is decided, here or by another command."""
    question = f"{candidate_label(who)} has the invite and wants to join. Approve?"
    # Completes when the invite leaves the state `asks`, in which a device awaits approval, or on timeout.
    changed = asyncio.ensure_future(operations.invited(view.id, seen="asks", timeout_s=_WAIT_S))
    answer = asyncio.ensure_future(asyncio.sleep(0) if as_json else ask_async(question))  # JSON has no prompt
    try:
        await asyncio.wait({answer, changed}, return_when=asyncio.FIRST_COMPLETED)
        if answer.done() and answer.result() is None:  # there is no input to read an answer from
            print_note(f"{question} Answer with `meshnode invite approve {who.short}`, or `deny`.")
        elif not changed.done():
            await operations.decide(who.site, approve=answer.result() or False)
        return await changed
    finally:
        await cancel_and_wait(answer, changed)


def candidate_label(who: CandidateView) -> str:
    return f"{printable(repr(who.name))} (site {who.short})"


def _print(view: InviteView, options: argparse.Namespace) -> None:
    """Print only the invite on standard output, for scripts, and the instructions on standard error."""
    if not options.no_qr and sys.stdout.isatty():
        import segno

        # Invites are case-insensitive, and upper case makes the QR code a third smaller.
        segno.make(view.invite.upper(), error="l").terminal(compact=True)
    print(view.invite, flush=True)
    print_note(
        f"\nOn the other device, run `meshnode join INVITE` within {options.minutes:g} minutes. To keep the invite "
        "out of the process list, run `meshnode join -` and paste it.\nAnyone who sees the invite can use it, once. "
        "`meshnode up` must be running here."
    )
