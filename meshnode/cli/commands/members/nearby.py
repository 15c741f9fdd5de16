"""List devices on this network that are open to pairing, or open this one with `--open`.

`--open` needs a running node with the authority role, and admits one device without an invite. When that device runs
`meshnode pair`, both show six digits. Confirm on both only if the digits match.
"""

from __future__ import annotations

import argparse
import asyncio
import math

from meshnode.api.interface import Operations
from meshnode.api.views.pairing import CandidateView, NearbyView
from meshnode.cli import connect
from meshnode.cli.commands.members.invite import candidate_label
from meshnode.cli.output import json_line, print_many, printable
from meshnode.cli.prompts import ask_async
from meshnode.errors import PairingError, UsageError
from meshnode.limits import NEARBY_LONGEST_MS, NEARBY_TTL_MS
from meshnode.util.tasks import cancel_and_wait

_MINUTES = NEARBY_TTL_MS // 60_000
_LONGEST_MINUTES = NEARBY_LONGEST_MS // 60_000
_WAIT_S = 3600.0  # timeout of one long poll
_COLUMNS = ("name", "short", "mesh_tag", "addresses")


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--open", action="store_true", help="let one device pair with this one")
    parser.add_argument(
        "--minutes",
        type=float,
        default=float(_MINUTES),
        metavar="N",
        help=f"minutes to stay open (default: {_MINUTES})",
    )
    parser.add_argument("--seconds", type=float, default=3.0, metavar="S", help="seconds to search (default: 3)")


def run(options: argparse.Namespace) -> int:
    if not (math.isfinite(options.minutes) and 0 < options.minutes <= _LONGEST_MINUTES):
        raise UsageError(f"--minutes takes a number above 0 and at most {_LONGEST_MINUTES}")
    if not (math.isfinite(options.seconds) and 0 < options.seconds <= 60):
        raise UsageError("--seconds takes a number above 0 and at most 60")
    return connect.run(_open(options) if options.open else _list_devices(options))


def format_pairing_code(code: str) -> str:
    """Group six digits in threes for reading aloud."""
    return f"{code[:3]} {code[3:]}"


async def _list_devices(options: argparse.Namespace) -> int:
    from meshnode.features.pairing.nearby_guest import nearby_devices

    devices, problem = await nearby_devices(connect.resolve_home(options).config, options.seconds)
    if devices or options.output in ("json", "jsonl"):
        print_many(devices, options.output, _COLUMNS)
    else:
        why = f" ({printable(problem)})" if problem else ""
        print(f"No device on this network is open to pairing{why}. Run `meshnode nearby --open` on a member.")
    return 0


async def _open(options: argparse.Namespace) -> int:
    """Open this node to nearby pairing until a device joins, pairing fails or the user interrupts."""
    as_json = options.output in ("json", "jsonl")
    async with connect.open_for_writing(options, "nearby") as operations:
        opened = await operations.nearby_open(max(1, int(options.minutes * 60_000)))
        try:
            if as_json:
                print(json_line(opened), flush=True)
            else:
                await _print_instructions(operations, opened, options.minutes)
            return await _wait_for_join(operations, as_json=as_json)
        finally:
            await operations.nearby_close()


async def _print_instructions(operations: Operations, opened: NearbyView, minutes: float) -> None:
    status = await operations.status()
    print(f"{printable(repr(status.name))} (site {status.short}) is open to one nearby device for {minutes:g} minutes.")
    if opened.announced != "on":  # the state of mDNS discovery
        print(f"Other devices may not find it by name (discovery: {printable(opened.announced)}).")
    address = opened.addresses[0] if opened.addresses else ""
    print(f"On that device: `meshnode pair {status.short}`, or `meshnode pair {address}`", flush=True)


async def _wait_for_join(operations: Operations, *, as_json: bool) -> int:
    """Wait until a device has joined, asking the user to compare digits when one connects (the state `asks`)."""
    # `nearby` is a long poll: it returns once the state differs from `seen`.
    view = await operations.nearby(seen="open", timeout_s=_WAIT_S)
    while True:
        if view.state == "asks" and view.who is not None:
            await _confirm_code(operations, view, view.who)
        elif view.state == "joined" and view.who is not None:
            print(json_line(view.who) if as_json else f"{candidate_label(view.who)} joined.")
            return 0
        elif view.state == "closed":
            who = "" if view.who is None else f"{candidate_label(view.who)}: "
            raise PairingError(f"{who}no device joined: {view.reason}; run `meshnode nearby --open` to try again")
        view = await operations.nearby(seen=view.state, timeout_s=_WAIT_S)


async def _confirm_code(operations: Operations, view: NearbyView, who: CandidateView) -> None:
    """Prompt until the user answers or the other device disconnects."""
    question = f"{candidate_label(who)} wants to join. Does it show the same digits, {format_pairing_code(view.code)}?"
    answer = asyncio.ensure_future(ask_async(question))
    changed = asyncio.ensure_future(operations.nearby(seen="asks", timeout_s=_WAIT_S))
    try:
        await asyncio.wait({answer, changed}, return_when=asyncio.FIRST_COMPLETED)
        if answer.done() and not changed.done():
            # The answer is None at the end of input, which counts as no.
            await operations.nearby_answer(view.code, yes=answer.result() or False)
    finally:
        await cancel_and_wait(answer, changed)
