"""Retire this device permanently. Its rows remain readable, but it can no longer write and its key is revoked.

A running node first delivers its pending writes to connected members, then waits until they acknowledge the retirement.
"""

from __future__ import annotations

import argparse

from meshnode.api.views.members import only_authority
from meshnode.cli import connect
from meshnode.cli.output import print_one, printable
from meshnode.cli.prompts import LAST_AUTHORITY_WARNING, add_yes, require_yes


def configure(parser: argparse.ArgumentParser) -> None:
    add_yes(parser)


def run(options: argparse.Namespace) -> None:
    sole_authority = only_authority(connect.read(options, lambda node: node.members()))
    warning = f" {LAST_AUTHORITY_WARNING}" if sole_authority is not None and sole_authority.own else ""
    require_yes(options, f"Leave the mesh permanently? This device can rejoin only with a new identity.{warning}")
    view = connect.write(options, "leave", lambda node: node.leave())
    if options.output in ("json", "jsonl"):
        print_one(view, options.output)
        return
    print(f"This device, {printable(view.name)!r} ({view.short}), has left the mesh; its rows can still be read.")
    if view.untold:  # the members that do not know yet; those in `told` relay the retirement to them
        advice = "Keep `meshnode up` running until one of them connects, or reads the sync folder if you use one."
        if view.told:
            advice = f"They will be notified through {printable(', '.join(view.told))}."
        print(f"Not yet notified: {printable(', '.join(view.untold))}. {advice}")
