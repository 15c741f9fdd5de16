"""Checks of the node process and of the ports that it uses (protocol §7). Every port bound here is released."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
from contextlib import closing, suppress
from pathlib import Path

from meshnode.api.views.common import Status
from meshnode.api.views.doctor import FindingView
from meshnode.errors import reason_of
from meshnode.features.doctor.context import CheckSkippedError, DiagnosticContext, failed, passed, warned
from meshnode.home.config import Config
from meshnode.home.lock import live_holder
from meshnode.net.udp.datagram_socket import open_socket

UDP, TCP = ("udp", "07"), ("tcp", "0A")  # (table in /proc/net, state of a listening socket)
_SOCKETS = 4096  # most file descriptors to search per process
_PROCESSES = 8192  # most processes to search
_PORT_TAKEN = (
    "stop that program, or set another `port` in config.toml; until then, others can find this device by mDNS but not "
    "at its usual address"
)


async def check_node(context: DiagnosticContext) -> list[FindingView]:
    if context.running:
        status = await context.status()
        return passed("node", f"running as process {status.pid}, {status.software}")
    if context.unanswered:
        todo = "the other checks read its files directly; if this persists, stop the process and run `meshnode up`"
        return [failed("node", context.unanswered, todo)]
    if holder := live_holder(context.home.lock_path):
        return passed("node", f"process {holder.pid} ({holder.label}) is using the home without a control socket")
    return [warned("node", "the node is not running, so nothing is syncing", "start it with `meshnode up`")]


async def check_port(context: DiagnosticContext) -> list[FindingView]:
    """Check that the UDP port and the configured TCP ports are available to the node."""
    port = context.config.port or context.home.port  # 0 until one has been chosen
    if context.running:
        status = await context.status()
        pid, udp = status.pid, _running_node_port(port, status)
    elif context.settings_readable:
        holder = live_holder(context.home.lock_path)  # an application may run the node without a control socket
        pid = None if holder is None else holder.pid
        udp = await asyncio.to_thread(_try_udp_port, port, context.config.listen, pid)
    else:
        raise CheckSkippedError("the settings cannot be read (see the `config` check)")
    return [*udp, *await asyncio.to_thread(_tcp_ports_taken, context.config, pid)]


def _running_node_port(port: int, status: Status) -> list[FindingView]:
    if not status.online:
        return passed("port", "not bound, because this device is offline")
    if not status.port:
        return passed("port", "not bound, because Hyperswarm is the only transport")
    if port not in (0, status.port):
        found = f"UDP port {port} was taken, so the node listens on {status.port} until it restarts"
        return [warned("port", found, _PORT_TAKEN)]
    return passed("port", f"UDP port {status.port} is bound by the node")


def _tcp_ports_taken(config: Config, node_pid: int | None) -> list[FindingView]:
    findings = []
    for setting, effect in ("metrics_port", "metrics are not served"), ("dashboard_port", "the dashboard cannot start"):
        port = getattr(config, setting)
        if port and _is_tcp_port_in_use(port) and not _is_node(pid := process_at(port, TCP), node_pid):
            found = f"TCP port {port} (`{setting}`) is taken by {_process_label(pid) or 'another program'}: {effect}"
            todo = f"stop that program or run `meshnode config set {setting} N`, then restart the node"
            findings.append(warned("port", found, todo))
    return findings


def _is_node(pid: int | None, node_pid: int | None) -> bool:
    """Return whether a port's process is the node. While one runs, an unidentified process is assumed to be it."""
    return node_pid is not None and pid in (None, node_pid)


def _is_tcp_port_in_use(port: int) -> bool:
    with closing(socket.socket(socket.AF_INET, socket.SOCK_STREAM)) as probe:
        if os.name == "posix":  # a port in TIME_WAIT counts as free
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError as error:
            return error.errno == errno.EADDRINUSE
    return False


def _try_udp_port(port: int, listen: str, node_pid: int | None) -> list[FindingView]:
    if not port:
        return [warned("port", "no port has been chosen yet", "the first `meshnode up` chooses one")]
    try:
        with closing(open_socket(listen, port)):
            return passed("port", f"UDP port {port} is free; the node binds it when it runs")
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            todo = "set `listen` in config.toml to an address of this device, or leave it out"
            return [failed("port", f"UDP port {port} at {listen} cannot be bound: {reason_of(error)}", todo)]
    if _is_node(pid := process_at(port), node_pid):
        return passed("port", f"UDP port {port} is bound by the process that is using the home")
    who = "" if pid is None else f" by {_process_label(pid)}"
    return [warned("port", f"UDP port {port} is taken{who}; the node would start on a temporary port", _PORT_TAKEN)]


def process_at(port: int, kind: tuple[str, str] = UDP) -> int | None:
    """Return the id of the process bound to a port, or None if Linux's /proc does not show it to this user."""
    (name, state), proc = kind, Path("/proc")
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


def _process_label(pid: int | None) -> str:
    if pid is None:
        return ""
    try:
        return f"process {pid} ({Path(f'/proc/{pid}/comm').read_text(encoding='utf-8', errors='replace').strip()})"
    except OSError:
        return f"process {pid}"
