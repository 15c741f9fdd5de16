"""The report on the local network."""

import argparse
from collections.abc import Iterator, Sequence
from typing import Any

from meshnode.api.json_values import to_json_builtins
from meshnode.api.views.discovery import AnnouncementView, DiscoverView
from meshnode.cli import connect
from meshnode.cli.arguments import number
from meshnode.cli.output import json_line, print_message, print_one, print_table, printable


@number("--seconds", float, 0, 60, default=3.0, metavar="N", help="seconds to search, 0 to 60 (default: 3)")
def run_discover(options: argparse.Namespace) -> None:
    """Show the devices announced on the local network, why each is or is not dialed, and the interfaces in use.

    A running node queries the network afresh. Without one, this command browses by itself and neither announces nor
    dials. Without a home, every device is listed as outside the mesh. Unverified announcements may be forged.
    """
    found = connect.run(_discover(options, options.seconds))
    if options.output == "json":
        print_one(found, options.output)
    elif options.output == "jsonl":
        for line in _lines(found):
            print(json_line(line))
    else:
        _print(found, connect.unreachable_note(options))


async def _discover(options: argparse.Namespace, seconds: float) -> DiscoverView:
    home = connect.resolve_home(options)
    if not home.founded:  # the home has no node yet, so there is no database to open
        from meshnode.admin.status.discovery_report import discover_without_node

        return await discover_without_node(home.config, seconds)
    async with connect.open_for_reading(options, with_engine=True) as operations:
        return await operations.discover(seconds=seconds)


def _lines(found: DiscoverView) -> Iterator[dict[str, Any]]:
    """Yield one JSONL object per interface, member, configured peer and announcement, then a summary."""
    kinds: tuple[tuple[str, Sequence[Any]], ...] = (
        ("interface", found.interfaces),
        ("member", found.members),
        ("peer", found.peers),
        ("own", found.own),
        ("stranger", found.strangers),
    )
    for kind, views in kinds:
        for view in views:
            yield {"kind": kind, **to_json_builtins(view)}
    lists = {"interfaces", "members", "peers", "own", "strangers"}
    rest = {name: value for name, value in to_json_builtins(found).items() if name not in lists}
    yield {"line": "summary", **rest}


def _print(found: DiscoverView, unreachable: str) -> None:
    """Print the results. `unreachable` is a note if an application runs the node without a control socket."""
    off = f" ({printable(found.deaf)})" if found.discovery == "off" and found.deaf else ""
    print(f"discovery: {printable(found.discovery)}{off}")
    if not found.running:
        print_message(unreachable or "No node is running, so this device is not announcing or dialing.")
    _section(
        "Interfaces",
        [
            {"interface": each.name, "used": each.used, "addresses": ", ".join(each.addresses), "why not": each.reason}
            for each in found.interfaces
        ],
    )
    for note in found.notes:
        print_message(f"Note: {note}.")
    _section(
        "Devices in the mesh",
        [
            {"id": each.short, "name": each.name, "seen at": _addresses(each.seen), "dialed": each.dial.why}
            for each in found.members
        ],
    )
    _section(
        "Addresses in the setting `peers`",
        [{"address": each.address, "id": each.short, "dialed": each.dial.why} for each in found.peers],
    )
    _section("This device's own announcement", [_announcement_row(each) for each in found.own])
    _section("Devices outside the mesh (never dialed)", [_announcement_row(each) for each in found.strangers])
    if not (found.strangers or any(each.seen for each in found.members)):
        print(f"\n{_empty_reason(found)}")


def _empty_reason(found: DiscoverView) -> str:
    if found.deaf:  # why announcements cannot be received
        return f"Could not search the network: {printable(found.deaf)}."
    if found.own:  # receiving its own announcement shows that multicast works
        return "No other devices found on this network."
    if found.running:
        return "No devices found on this network."
    return (
        "No devices found on this network, or a firewall blocks multicast (UDP port 5353). A running node can tell "
        "which, because it receives its own announcement."
    )


def _announcement_row(seen: AnnouncementView) -> dict[str, str]:
    return {
        "announced as": seen.instance,
        "id": seen.short,
        "mesh": seen.mesh_tag,
        "at": ", ".join(seen.addresses),
        "status": seen.standing,
        "why": seen.reason,
    }


def _addresses(seen: Sequence[AnnouncementView]) -> str:
    return ", ".join(dict.fromkeys(address for each in seen for address in each.addresses)) or "not seen"


def _section(title: str, rows: list[dict[str, Any]]) -> None:
    if rows:
        print(f"\n{title}:")
        print_table(rows)
