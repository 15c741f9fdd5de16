"""Listing the members of the mesh, and changing their membership."""

import argparse
import sys
from collections.abc import Iterator
from typing import Any

from meshnode.api.interface import Operations
from meshnode.api.times import TIME_FORMS, local_iso, local_text, parse_time
from meshnode.api.views.common import RetirementPreview
from meshnode.api.views.members import (
    MemberView,
    NewMeshView,
    RecordView,
    is_only_authority,
    new_mesh_effects,
    only_authority,
)
from meshnode.cli import connect
from meshnode.cli.arguments import YES, argument, flag
from meshnode.cli.output import message, print_many, print_one, print_result, print_table, print_warnings, printable
from meshnode.cli.passphrase import RECOVERY, recovery_from_options
from meshnode.cli.prompts import LAST_AUTHORITY_WARNING, require_yes
from meshnode.errors import MembershipError, MeshError, UsageError
from meshnode.runtime.site_lookup import find_member_view

_SITE = argument("site", metavar="DEVICE", help="the device: name or id")
_ROLES = {"authority": "an authority", "member": "a member", "reader": "a reader"}


def run_members(options: argparse.Namespace) -> None:
    """List the current and former devices of the mesh, including this device.

    Authorities, which can add and retire devices, come first, in order of seniority. A junior authority cannot demote
    or retire a senior one.
    """
    views = connect.read(options, lambda node: node.members())
    if options.as_json:
        print_many(views, options.output)
    else:
        print_table([_row(view) for view in views])
        for view in views:
            print_acknowledgements(view)


def print_acknowledgements(view: MemberView | RecordView) -> None:
    subject = f"Retirement of {printable(view.name)!r} ({view.short})"
    if view.acknowledged:
        print(f"{subject} acknowledged by: {printable(', '.join(view.acknowledged))}.")
    if view.unacknowledged:
        print(
            f"{subject} not yet acknowledged by: {printable(', '.join(view.unacknowledged))}. "
            "They may still sync with the retired device."
        )


def _row(view: MemberView) -> dict[str, Any]:
    role = view.role if view.seniority is None else f"{view.role} {view.seniority}"  # only authorities have a seniority
    return {
        "id": view.short,
        "name": view.name,
        "role": f"retired by {view.retired_by}" if view.retired else role,
        "by": f"{view.by}, {_minute(view.since_ms)[:10]}",
        "last seen": "this device" if view.own else _seen(view),
        "address": view.address or "",
        "version": view.software,
    }


def _seen(view: MemberView) -> str:
    if view.linked:
        return "connected"
    if view.via:  # the member that relayed its latest progress report
        return f"through {view.via}"
    return "never" if view.last_seen_ms is None else _minute(view.last_seen_ms)


def _minute(at_ms: int) -> str:
    """Format a local time. A peer's timestamp may be outside the range of dates."""
    day, _, time = local_iso(at_ms, "minutes").partition("T")
    return f"{day} {time}" if time else f"{at_ms} ms"


@_SITE
@argument("role", choices=tuple(_ROLES), metavar="|".join(_ROLES), help="the new role")
@RECOVERY
@YES
def run_role(options: argparse.Namespace) -> None:
    """Change a device's role. An `authority` can add and retire devices, a `member` can write, and a `reader` cannot.

    This device must be a more senior authority. Otherwise use --recovery to sign with the recovery key, which outranks
    every device. `meshnode members` lists the devices.
    """
    if options.role != "authority":
        views = connect.read(options, lambda node: node.members())
        if find_member_view(options.site, views) == only_authority(views):
            require_yes(options, f"Make {printable(options.site)!r} {_ROLES[options.role]}? {LAST_AUTHORITY_WARNING}")
    view = connect.write(
        options, "role", lambda node: node.set_role(options.site, options.role, **recovery_from_options(options))
    )
    text = f"{printable(view.name)!r} ({view.short}) is now {_ROLES[view.role]}, set by {printable(view.by)}."
    print_result(view, options.output, text)


@argument("site", metavar="DEVICE", help="the device: name, id, or public key as 64 hex digits")
@argument("--name", default="", help="device name (default: unchanged)")
@RECOVERY
def run_vouch(options: argparse.Namespace) -> None:
    """Add a device by its public key, or readmit one that lost membership when its inviter was retired.

    New devices normally join with an invite.
    """
    view = connect.write(
        options, "vouch", lambda node: node.vouch(options.site, name=options.name, **recovery_from_options(options))
    )
    text = f"{printable(view.by)} vouched for {printable(view.name)!r} ({view.short}), which is now a member."
    print_result(view, options.output, text)


@_SITE
@argument("--at", metavar="TIME", help=f"the cutoff: {TIME_FORMS} (default: now)")
@flag("--and-whom-it-let-in", "also remove devices that only it admitted after the cutoff, and their writes")
@flag("--new-mesh", "shut the device out by moving this one to a new mesh, which needs no authority")
@RECOVERY
@YES
def run_retire(options: argparse.Namespace) -> None:
    """Permanently revoke a device that was lost, stolen or given away.

    Its connections are closed. Each device that learns of this drops its writes dated after the cutoff and reverts any
    already applied; earlier writes are kept. If an edit cannot be taken out of a merged value, a notice names the row.
    The device can rejoin only as a new one, with an invite.

    A thief can backdate writes, so set `--at` to the time when you lost control of the device. Devices that only it
    admitted after the cutoff would lose their membership and all their writes: `vouch` first for those that should
    stay. --recovery signs with the recovery key, which outranks every device.

    If this device is not an authority that is senior to the lost one, it offers to move to a new mesh instead, with
    all its data. The other devices must then pair with it again. A script has to pass --new-mesh for that.
    """
    at_ms = None if options.at is None else parse_time(options.at)
    views = connect.read(options, lambda node: node.members())
    member = find_member_view(options.site, views)
    alone = not options.and_whom_it_let_in  # refuse if devices that it admitted would lose their membership
    preview = _preview(options, member.site, at_ms, alone=alone)
    if options.new_mesh or (preview.needs_new_mesh and not options.recovery):
        _move_to_new_mesh(options, member, views)
        return
    authority_warning = f" {LAST_AUTHORITY_WARNING}" if only_authority(views) == member else ""
    own_warning = " This is the local device: `meshnode leave` delivers its pending writes first." if member.own else ""
    cutoff = "now" if at_ms is None else local_text(at_ms)
    print_warnings(preview.warnings)
    require_yes(
        options,
        f"Retire {printable(member.name)!r} ({member.short}) as of {cutoff}? Its later writes will be "
        f"dropped on every device. This cannot be undone.{authority_warning}{own_warning}",
    )
    view = connect.write(
        options,
        "retire",
        lambda node: node.retire(member.site, at_ms=at_ms, alone=alone, **recovery_from_options(options)),
    )
    if options.as_json:
        print_one(view, options.output)
        return
    print(f"{printable(view.name)!r} ({view.short}) was retired by {printable(view.by)}.")
    print_acknowledgements(view)
    print_warnings([each for each in view.warnings if each not in preview.warnings])
    if view.lost:
        lost = "No longer in the mesh, because only the retired device had admitted them: "
        print(message(f"{lost}{printable(', '.join(view.lost))}. Run `meshnode vouch DEVICE` to readmit one."))


def _preview(options: argparse.Namespace, site: str, at_ms: int | None, *, alone: bool) -> RetirementPreview:
    try:
        return connect.read(options, lambda node: node.preview_retirement(site, at_ms=at_ms, alone=alone))
    except UsageError:
        raise
    except MeshError as error:  # a lost device must be retired all the same
        warning = f"could not check whether this retirement loses data: {error}"
        return RetirementPreview(events=0, tables=[], warnings=[warning])


def _move_to_new_mesh(options: argparse.Namespace, lost: MemberView, views: list[MemberView]) -> None:
    from meshnode.cli.commands.join import reporting  # not needed to list the members

    name, effects = repr(printable(lost.name)), printable(new_mesh_effects(lost, views))
    if options.at or options.recovery:
        raise UsageError(
            f"only an authority that is senior to {name}, or the recovery key, can set a cutoff, and a new mesh takes "
            "neither --at nor --recovery. To undo a thief's changes before you move, use `meshnode revert`"
        )
    if not options.new_mesh and (options.yes or not sys.stdin.isatty()):
        raise MembershipError(
            f"nothing was done: this device is not an authority that is senior to {name}. Use the recovery key "
            f"(--recovery FILE), or pass --new-mesh to move this device to a new mesh without that one. {effects}"
        )
    require_yes(options, f"To shut out {name}, this device must move to a new mesh. {effects} Move it?")

    async def move(node: Operations) -> NewMeshView:
        async with reporting(node):
            return await node.move_to_new_mesh(lost.site)

    view = connect.write(options, "retire", move)
    print_result(view, options.output, "\n".join(_after_move(view)))


def _after_move(view: NewMeshView) -> Iterator[str]:
    yield f"This device has moved to the new mesh {view.mesh_tag}, without {printable(view.without)!r}."
    yield f"Its previous state is backed up in {printable(view.backup)}."
    yield f"Move the new recovery key, {printable(view.recovery_key)}, to a safe place elsewhere."
    if view.to_pair:
        yield f"Still syncing with the lost device: {printable(', '.join(view.to_pair))}. For each of them:"
        yield "  1. Here, while the node is running:  meshnode invite"
        yield "  2. On that device:                   meshnode join INVITE --merge --leave-members"


@YES
def run_leave(options: argparse.Namespace) -> None:
    """Retire this device permanently. It keeps its rows, but they no longer sync, and commands cannot change them.

    A running node first delivers its pending writes to connected devices, then waits until they acknowledge the
    retirement. The command refuses while no other device has this one's changes.
    """
    is_last = is_only_authority(connect.read(options, lambda node: node.members()))
    warning = f" {LAST_AUTHORITY_WARNING}" if is_last else ""
    require_yes(options, f"Leave the mesh permanently? This device can rejoin only with a new identity.{warning}")
    view = connect.write(options, "leave", lambda node: node.leave())
    if options.as_json:
        print_one(view, options.output)
        return
    print(f"This device, {printable(view.name)!r} ({view.short}), has left the mesh; its rows can still be read.")
    if view.untold:  # the members that do not know yet; those in `told` relay the retirement to them
        advice = "Keep `meshnode up` running until one of them connects, or reads the sync folder if you use one."
        if view.told:
            advice = f"They will be notified through {printable(', '.join(view.told))}."
        print(message(f"Not yet notified: {printable(', '.join(view.untold))}. {advice}"))
