"""Stop the running node, and wait until it has finished its writes.

This succeeds if no node is running. A node inside an application is not stopped. An installed service starts again at
the next login or boot; `meshnode service remove` prevents that.
"""

from __future__ import annotations

import argparse

from meshnode.cli import connect
from meshnode.cli.output import print_result
from meshnode.control.client import ControlClient
from meshnode.home.lock import acquire_lock

_STOP_S = 60.0


def run(options: argparse.Namespace) -> None:
    stopped = connect.run(_stop(options))
    print_result({"stopped": stopped}, options.output, "The node has stopped." if stopped else "No node is running.")


async def _stop(options: argparse.Namespace) -> bool:
    """Stop the node, and return whether one was running."""
    async with connect.open_for_config(options, "stop") as (home, node):
        # `node` is a client of the running node, or None if none is running.
        if not isinstance(node, ControlClient):
            return False
        await node.stop()
    # The node holds the home's lock until it has closed its database.
    with await acquire_lock(home.lock_path, "stop", wait_s=_STOP_S):
        return True
