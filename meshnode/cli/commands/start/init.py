"""Create a mesh, along with this device's keys, database and settings."""

from __future__ import annotations

import argparse
import platform
import sys
from collections.abc import Sequence

from meshnode.api.views.common import MeshCreatedView
from meshnode.cli import connect
from meshnode.cli.output import print_one, printable
from meshnode.cli.passphrase import add_protection_flags


def configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--name", default="", help="device name shown to other members (default: the hostname)")
    add_protection_flags(parser)


def run(options: argparse.Namespace) -> None:
    created, words = connect.run(_create(options))
    if options.output in ("json", "jsonl"):
        print_one(created, options.output)
        return
    print(mesh_created_text(created))
    print("Next: run `meshnode up` to start the node, then `meshnode invite` to add a device.")
    if sys.stdout.isatty():  # keep the recovery words out of logs
        print(
            "\nOr write down these words, which encode the same key. `--recovery FILE` accepts a file containing "
            "them.\n" + _lines(words)
        )


async def _create(options: argparse.Namespace) -> tuple[MeshCreatedView, list[str]]:
    """Create the mesh, and return it with the recovery words."""
    from meshnode.home.recovery_key import encode_mnemonic
    from meshnode.runtime.bootstrap import create_mesh

    async with connect.new_home(options, "init") as home:
        view = await create_mesh(home, name=options.name or platform.node() or "meshnode")
        return view, encode_mnemonic(home.recovery_key().seed)


def mesh_created_text(created: MeshCreatedView) -> str:
    """Describe a new mesh and what to do with its recovery key."""
    return (
        f"Created mesh {created.mesh_tag}; this device is {printable(created.name)!r}, site {created.short}, "
        f"in {created.home}\n"
        f"Move {created.recovery_key} to a safe place off this device: it gives full control of the mesh."
    )


def _lines(words: Sequence[str]) -> str:
    return "\n".join("  " + " ".join(words[at : at + 6]) for at in range(0, len(words), 6))
