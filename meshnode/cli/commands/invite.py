"""Admitting a device, with an invite or by nearby pairing."""

import argparse
import sys

from meshnode.api.interface import Operations
from meshnode.api.times import local_iso
from meshnode.api.views.pairing import CandidateView, InviteView, NearbyView, OpenInviteView
from meshnode.cli import connect
from meshnode.cli.arguments import Arguments, argument, flag, number
from meshnode.cli.output import json_line, print_many, print_message, print_note, print_result, print_table, printable
from meshnode.cli.prompts import ask_async
from meshnode.errors import PairingError, UsageError
from meshnode.limits import INVITE_TTL_MS, NEARBY_LONGEST_MS, NEARBY_TTL_MS
from meshnode.mesh.pairing.dialogue import follow_invite, follow_nearby, format_pairing_code, namesakes
from meshnode.model.record import MEMBER, ROLES

_FAILURES = {
    "denied": "request denied; the invite is no longer valid",
    "withdrawn": "the invite was withdrawn before any device joined",
    "burnt": "the invite was cancelled after too many failed attempts; create a new one",
    "expired": "the invite expired before any device joined; create a new one",
}
_LONGEST_INVITE_MS = 7 * 24 * 60 * 60_000


def _minutes(what: str, default_ms: int, longest_ms: int) -> Arguments:
    minutes = default_ms // 60_000
    help = f"minutes {what} (default: {minutes})"
    return number(
        "--minutes", float, 0, longest_ms // 60_000, above=True, default=float(minutes), metavar="N", help=help
    )


@argument(
    "action",
    nargs="?",
    choices=("approve", "deny", "list", "withdraw"),
    help="approve or deny a join request, list open invites, or withdraw one (default: create an invite)",
)
@argument("named", nargs="?", metavar="DEVICE|ID", help="the device's name or id, or an invite id from `invite list`")
@_minutes("until the invite expires", INVITE_TTL_MS, _LONGEST_INVITE_MS)
@argument("--role", choices=sorted(ROLES), help=f"role of the new device (default: {MEMBER})")
@flag("--no-qr", "do not print the QR code")
@flag("--wait", "wait until a device joins")
@flag("--confirm", "wait, and ask for approval before a device joins")
def run_invite(options: argparse.Namespace) -> None:
    """Invite a device to the mesh. Prints a short-lived, single-use invite as text and as a QR code.

    `--wait` waits until a device joins. `--confirm` also asks for your approval first. If that is interrupted, `status`
    shows the pending device; answer with `invite approve DEVICE` or `invite deny DEVICE`. Denying cancels the invite.

    `invite list` shows open invites, and `invite withdraw ID` cancels one.
    """
    if options.action is None:
        connect.run(_invite(options, _ttl_ms(options)))
    elif options.role is not None:
        raise UsageError(f"--role applies only to a new invite, not to `invite {options.action}`")
    else:
        {"approve": _answer, "deny": _answer, "list": _list, "withdraw": _withdraw}[options.action](options)


def _ttl_ms(options: argparse.Namespace) -> int:
    return max(1, int(options.minutes * 60_000))


def _answer(options: argparse.Namespace) -> None:
    if options.named is None:
        raise UsageError(f"invite {options.action} needs a device; `meshnode status` shows pending requests")
    approve = options.action == "approve"
    who = connect.write(options, "invite", lambda node: node.decide(options.named, approve=approve))
    outcome = " is now a member" if approve else f": {_FAILURES['denied']}"
    print_result(who, options.output, f"{_label(who)}{outcome}.")


def _list(options: argparse.Namespace) -> None:
    if options.named is not None:
        raise UsageError("invite list takes no arguments")
    invites = connect.read(options, lambda node: node.invites(), with_engine=True)
    if options.as_json:
        print_many(invites, options.output)
    elif not invites:
        print_note("No open invites.")
    else:
        print_table([_row(each) for each in invites])


def _withdraw(options: argparse.Namespace) -> None:
    if options.named is None:
        raise UsageError("invite withdraw needs an invite id; see `meshnode invite list`")
    view = connect.write(options, "invite", lambda node: node.withdraw_invite(options.named))
    who = "" if view.who is None else f" The request from {_label(view.who)} was denied."
    print_result(view, options.output, f"Invite {view.id} withdrawn.{who}")


def _row(view: OpenInviteView) -> dict[str, str]:
    who = "" if view.who is None else _label(view.who)  # the device that awaits approval, if any
    return {
        "id": view.id,
        "expires": local_iso(view.expires_ms),
        "needs approval": "yes" if view.confirm else "no",
        "pending": who,
        "role": view.role,
    }


async def _invite(options: argparse.Namespace, ttl_ms: int) -> None:
    """Create and print an invite. With --wait or --confirm, wait for a device to join."""
    async with connect.open_for_writing(options, "invite") as operations:
        view = await operations.invite(ttl_ms, confirm=options.confirm, role=options.role or MEMBER)
        if options.as_json:
            print(json_line(view), flush=True)
        else:
            _print_invite(view, options)
        if not (options.wait or options.confirm):
            return
        if (await operations.status()).running:
            result = await follow_invite(operations, view.id, lambda who: _approve(who, as_json=options.as_json))
            if result.state != "joined" or result.who is None:
                raise _pairing_error(result.who, _FAILURES[result.state])
            await _welcome(operations, result.who, options)
        else:
            print_note("No node is running. Run `meshnode up` so that the device can join, then `meshnode status`.")


async def _welcome(operations: Operations, who: CandidateView, options: argparse.Namespace) -> None:
    """Report the new member, and offer to retire what may be its earlier installation."""
    print_result(who, options.output, f"{_label(who)} joined.")
    earlier = await namesakes(operations, who)
    for old in earlier.junior:
        found = f"An earlier device, {old.short}, has the same name."
        if options.as_json or not sys.stdin.isatty():
            print_note(f"{found} If this one replaces it, run `meshnode retire {old.short}`.")
        elif await ask_async(f"{found} Retire it permanently?"):
            await operations.retire(old.site)


def _pairing_error(who: CandidateView | None, text: str) -> PairingError:
    return PairingError(text if who is None else f"{_label(who)}: {text}")


async def _approve(who: CandidateView, *, as_json: bool) -> bool | None:
    """Prompt for approval. Return None if there is no input to read an answer from, or JSON is printed."""
    question = f"{_label(who)} has the invite and wants to join. Approve?"
    answer = None if as_json else await ask_async(question)
    if answer is None:
        print_note(f"{question} Answer with `meshnode invite approve {who.short}`, or `deny`.")
    return answer


def _label(who: CandidateView) -> str:
    return f"{printable(repr(who.name))} ({who.short})"


def _print_invite(view: InviteView, options: argparse.Namespace) -> None:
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


@flag("--open", "let one device pair with this one")
@_minutes("to stay open", NEARBY_TTL_MS, NEARBY_LONGEST_MS)
@number("--seconds", float, 0, 60, above=True, default=3.0, metavar="S", help="seconds to search (default: 3)")
async def run_nearby(options: argparse.Namespace) -> None:
    """List devices on this network that are open to pairing, or open this one with `--open`.

    `--open` needs a running node with the authority role, and admits one device without an invite. When that device
    runs `meshnode pair`, both show six digits. Confirm on both only if the digits match.
    """
    await (_open(options, _ttl_ms(options)) if options.open else _list_devices(options))


async def _list_devices(options: argparse.Namespace) -> None:
    from meshnode.mesh.pairing.nearby_guest import nearby_devices

    devices, problem = await nearby_devices(connect.resolve_home(options).config, options.seconds)
    if devices or options.as_json:
        print_many(devices, options.output, ("name", "short", "mesh_tag", "addresses"))
    else:
        why = f" ({printable(problem)})" if problem else ""
        advice = "Run `meshnode nearby --open` on one in the mesh."
        print_message(f"No device on this network is open to pairing{why}. {advice}")


async def _open(options: argparse.Namespace, ttl_ms: int) -> None:
    """Open this node to nearby pairing until a device joins, pairing fails or the user interrupts."""
    async with connect.open_for_writing(options, "nearby") as operations:
        opened = await operations.nearby_open(ttl_ms)
        try:
            if options.as_json:
                print(json_line(opened), flush=True)
            else:
                await _print_instructions(operations, opened, options.minutes)
            view = await follow_nearby(operations, _compare)
        finally:
            await operations.nearby_close()
        if view.state != "joined" or view.who is None:
            raise _pairing_error(
                view.who, f"no device joined: {view.reason}; run `meshnode nearby --open` to try again"
            )
        await _welcome(operations, view.who, options)


async def _print_instructions(operations: Operations, opened: NearbyView, minutes: float) -> None:
    status = await operations.status()
    print(f"{printable(repr(status.name))} ({status.short}) is open to one nearby device for {minutes:g} minutes.")
    if opened.announced != "on":  # the state of mDNS discovery
        print(f"Other devices may not find it by name (discovery: {printable(opened.announced)}).")
    address = opened.addresses[0] if opened.addresses else ""
    print(f"On that device: `meshnode pair {status.short}`, or `meshnode pair {address}`", flush=True)


async def _compare(who: CandidateView, code: str) -> bool:
    question = f"{_label(who)} wants to join. Does it show the same digits, {format_pairing_code(code)}?"
    return await ask_async(question) or False  # the end of input counts as no
