"""List the other members of the mesh, connected or not, with the same states as in `status`.

`behind` counts the events here that a member has not acknowledged. `ahead` counts what it has reported but this node
has not received. For a disconnected member, `via` names the member that relayed its signed progress report.

`transport` is `lan` for the QUIC endpoint, `hyperswarm` for a Hyperswarm tunnel, and `direct` or `relayed` for iroh.
"""

from __future__ import annotations

import argparse

from meshnode.cli import connect
from meshnode.cli.output import print_many, print_note

_COLUMNS = ("short", "name", "state", "role", "linked", "transport", "address", "behind", "ahead", "via", "note")


def run(options: argparse.Namespace) -> None:
    peers = connect.read(options, lambda node: node.peers())
    if options.output not in ("json", "jsonl"):
        peers.sort(key=lambda peer: peer.retired)
    print_many(peers, options.output, _COLUMNS)
    # If an application runs the node without a control socket, its connections cannot be seen from here.
    if note := connect.unreachable_note(options):
        print_note(note)
