"""Join a mesh through a nearby device, without an invite. Run `meshnode nearby --open` on that device first.

Both devices show six digits. Confirm on both only if the digits match. DEVICE is a name, short id or site id from
`meshnode nearby`, or the `host:port` that `meshnode nearby --open` prints. A device that already has rows needs
--merge, as with `meshnode join`.
"""

from __future__ import annotations

import argparse

from meshnode.cli import connect
from meshnode.cli.commands.start.join import add_join_flags, check_timeout
from meshnode.cli.joining import ask_about_code, merge_home, print_joined
from meshnode.cli.output import print_note, printable
from meshnode.features.pairing.nearby_protocol import CodeComparison


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("device", metavar="DEVICE", help="the device to pair with: name, id or host:port")
    add_join_flags(parser, "the other device", 30)


def run(options: argparse.Namespace) -> int:
    from meshnode.features.pairing.nearby_guest import pair_nearby

    check_timeout(options)
    print_note(f"Looking for {printable(options.device)!r} on this network …")
    home = connect.resolve_home(options)
    if home.founded:  # it already belongs to a mesh
        return merge_home(options, "pair", lambda node, **choices: node.pair(options.device, **choices))
    joined = connect.run(pair_nearby(home, options.device, ask=_ask, name=options.name, timeout_s=options.timeout))
    print_joined(joined, options.output)
    return 0


async def _ask(comparison: CodeComparison) -> bool:
    return await ask_about_code(comparison.name, comparison.code)
