"""Probes of interfaces, ports and mDNS. They announce nothing and release every port that they bind."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path

from meshnode.errors import MeshError
from meshnode.features.doctor.context import CheckSkippedError, DiagnosticContext
from meshnode.features.doctor.network import InterfaceFacts, InterfacesFacts, MdnsFacts, NodeFacts, PortFacts
from meshnode.home.config import Config
from meshnode.home.interfaces import make_wifi_guard, select_interfaces
from meshnode.home.lock import Holder, holder_of
from meshnode.net.host.adapters import mtu_of
from meshnode.net.host.interfaces import Selection
from meshnode.net.mdns.multicast import multicast_paths, multicast_problems
from meshnode.net.udp.datagram_socket import open_socket

LOCKS = Path("/proc/locks")
UDP, TCP = ("udp", "07"), ("tcp", "0A")  # (table in /proc/net, state of a listening socket)
_SOCKETS = 4096  # most file descriptors to search per process
_PROCESSES = 8192  # most processes to search


async def probe_node(context: DiagnosticContext) -> NodeFacts:
    """Find the running node, or the process that locks the home."""
    if context.running:
        status = await context.require_node.status()
        return NodeFacts(True, status.pid, status.software)
    holder = _live_holder(context)
    if holder is None:
        return NodeFacts(False, unanswered=context.unanswered)
    named = holder.verb if holder.verb.startswith("an ") else f"`meshnode {holder.verb}`"
    return NodeFacts(False, unanswered=context.unanswered, holder_pid=holder.pid, holder=named)


def _live_holder(context: DiagnosticContext) -> Holder | None:
    """Return the live holder of the home's lock. Taking the lock to test it could block a starting node."""
    path = context.home.lock_path
    holder = holder_of(path)
    if holder is None or holder.pid <= 0 or os.name != "posix":
        return None
    try:
        locks = LOCKS.read_text(encoding="ascii").splitlines()
        return holder if locks_file(locks, holder.pid, path.stat().st_ino) else None
    except (OSError, UnicodeDecodeError):
        return holder if _is_alive(holder.pid) else None  # only Linux lists locks


def locks_file(locks: Sequence[str], pid: int, inode: int) -> bool:
    """Return whether `pid` locks the inode, given lines like `1: FLOCK ADVISORY WRITE pid major:minor:inode 0 EOF`."""
    held = (line.split() for line in locks)
    return any(len(each) > 5 and each[4] == str(pid) and each[5].endswith(f":{inode}") for each in held)


def _is_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except PermissionError:
        return True  # it belongs to another user
    except (ProcessLookupError, OverflowError):
        return False
    return True


async def probe_interfaces(context: DiagnosticContext) -> InterfacesFacts:
    """Inspect each network interface."""
    every = await asyncio.to_thread(_interfaces, await _selection(context))
    return InterfacesFacts(every, ip_address(context.config.listen).is_loopback)


async def _selection(context: DiagnosticContext) -> Selection:
    """Return the interfaces in use. A running node is asked, since it knows which Wi-Fi networks it avoids."""
    selected = await asyncio.to_thread(select_interfaces, context.config)
    if not context.running:
        return selected.without((await make_wifi_guard(context.config).look(selected.used)).reasons)
    reported = {view.name: view.reason for view in (await context.require_node.discover(seconds=0)).interfaces}
    return selected.without({each.name: reported[each.name] for each in selected.used if reported.get(each.name)})


def _interfaces(selected: Selection) -> tuple[InterfaceFacts, ...]:
    used, skipped = {each.name for each in selected.used}, dict(selected.skipped)
    return tuple(
        InterfaceFacts(
            each.name,
            "" if each.name in used else skipped.get(each.name, "loopback; other interfaces are available"),
            "; ".join(multicast_problems(each)) if each.name in used else "",
            mtu_of(each.name),
            each.loopback,
            each.up,
        )
        for each in selected.every
    )


async def probe_mdns(context: DiagnosticContext) -> MdnsFacts:
    """Read the node's discovery state, or test multicast if it is stopped."""
    enabled = context.config.mdns_enabled
    if context.running:
        return MdnsFacts(enabled, True, (await context.require_node.status()).discovery)
    if not enabled:
        return MdnsFacts(False, False)
    selected = await _selection(context)
    try:
        paths = await asyncio.to_thread(multicast_paths, selected)
    except MeshError as error:
        return MdnsFacts(True, False, str(error))
    return MdnsFacts(True, False, "on" if paths.beyond else "; ".join((*paths.refused, "only loopback works")))


async def probe_port(context: DiagnosticContext) -> PortFacts:
    """Read the node's port, or try to bind it if the node is stopped."""
    port, listen = context.config.port or context.home.port, context.config.listen
    if context.running:
        status = await context.require_node.status()
        foreign = await asyncio.to_thread(_foreign, context.config, status.pid)
        return PortFacts(port, listen, running=True, bound=status.port, online=status.online, foreign=foreign)
    if not context.settings_readable:
        raise CheckSkippedError("the settings cannot be read (see the `config` check)")
    found = await asyncio.to_thread(_free_port, context, port, listen)
    holder = _live_holder(context)
    foreign = await asyncio.to_thread(_foreign, context.config, None if holder is None else holder.pid)
    return replace(found, foreign=foreign)


def _foreign(config: Config, own: int | None) -> tuple[tuple[str, int, str], ...]:
    """Return the configured TCP ports that a process other than `own` listens on."""
    named = [("metrics_port", config.metrics_port), ("dashboard_port", config.dashboard_port)]
    found = [(setting, port, process_at(port, TCP)) for setting, port in named if port and _listened_at(port)]
    return tuple(
        (setting, port, _named(pid) or "another program")
        for setting, port, pid in found
        if (own is None or pid not in (None, own))
    )


def _listened_at(port: int) -> bool:
    with closing(socket.socket(socket.AF_INET, socket.SOCK_STREAM)) as probe:
        if os.name == "posix":  # a port in TIME_WAIT counts as free
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError as error:
            return error.errno == errno.EADDRINUSE
    return False


def _free_port(context: DiagnosticContext, port: int, listen: str) -> PortFacts:
    if not port:
        return PortFacts(port, listen)
    try:
        with closing(open_socket(listen, port)):
            return PortFacts(port, listen)
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            return PortFacts(port, listen, error=os.strerror(error.errno) if error.errno else str(error))
    holder, pid = _live_holder(context), process_at(port)
    mine = holder is not None and pid in (None, holder.pid)
    return PortFacts(port, listen, taken=True, taken_by=_named(pid), by_holder=mine)


def process_at(port: int, kind: tuple[str, str] = UDP, proc: Path = Path("/proc")) -> int | None:
    """Return the id of the process bound to a port, or None if Linux's /proc does not show it to this user."""
    name, state = kind
    tables = (proc / "net" / name, proc / "net" / f"{name}6")
    sockets = {f"socket:[{inode}]" for table in tables for inode in _inodes(table, port, state)}
    if not sockets:
        return None
    with suppress(OSError):
        for process in [each for each in os.listdir(proc) if each.isdigit()][:_PROCESSES]:
            with suppress(OSError):
                for file in os.listdir(proc / process / "fd")[:_SOCKETS]:
                    with suppress(OSError):
                        if os.readlink(proc / process / "fd" / file) in sockets:
                            return int(process)
    return None


def _inodes(table: Path, port: int, state: str) -> list[str]:
    """Return the inodes of sockets on a port. Columns: `sl local_address rem_address st … uid timeout inode`."""
    try:
        lines = table.read_text(encoding="ascii").splitlines()[1:]
    except (OSError, UnicodeDecodeError):
        return []
    fields = [line.split() for line in lines]
    return [each[9] for each in fields if len(each) > 9 and each[1].endswith(f":{port:04X}") and each[3] == state]


def _named(pid: int | None) -> str:
    if pid is None:
        return ""
    try:
        return f"process {pid} ({Path(f'/proc/{pid}/comm').read_text(encoding='utf-8', errors='replace').strip()})"
    except OSError:
        return f"process {pid}"
