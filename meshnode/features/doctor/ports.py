"""Checks of the node process and of the ports that it uses (profile §7). Every port bound here is released."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from meshnode.api.views.doctor import FindingView
from meshnode.features.doctor.context import CheckSkippedError, DiagnosticContext
from meshnode.features.doctor.findings import failed, passed, warned
from meshnode.home.config import Config
from meshnode.home.lock import live_holder
from meshnode.net.udp.datagram_socket import open_socket

UDP, TCP = ("udp", "07"), ("tcp", "0A")  # (table in /proc/net, state of a listening socket)
_SOCKETS = 4096  # most file descriptors to search per process
_PROCESSES = 8192  # most processes to search


@dataclass(frozen=True, slots=True)
class NodeFacts:
    running: bool
    pid: int | None = None
    software: str = ""
    unanswered: str = ""  # why the node does not respond
    holder_pid: int | None = None  # the live process that holds the home's lock
    holder: str = ""  # a description of that process


async def probe_node(context: DiagnosticContext) -> NodeFacts:
    """Find the running node, or the process that locks the home."""
    if context.running:
        status = await context.status()
        return NodeFacts(running=True, pid=status.pid, software=status.software)
    # `unanswered` is the error if a node runs but the request to it failed.
    holder = live_holder(context.home.lock_path)
    if holder is None:
        return NodeFacts(running=False, unanswered=context.unanswered)
    return NodeFacts(running=False, unanswered=context.unanswered, holder_pid=holder.pid, holder=holder.label)


def evaluate_node(facts: NodeFacts) -> list[FindingView]:
    """Check that a node is running and responding."""
    if facts.running:
        return passed("node", f"running as process {facts.pid}, {facts.software}")
    # A node seems to run but does not respond, and this text says why.
    if facts.unanswered:
        todo = "the other checks read its files directly; if this persists, stop the process and run `meshnode up`"
        return [failed("node", facts.unanswered, todo)]
    if facts.holder_pid is not None:
        found = f"process {facts.holder_pid} ({facts.holder}) is using the home without a control socket"
        return passed("node", found)
    return [warned("node", "the node is not running, so nothing is syncing", "start it with `meshnode up`")]


@dataclass(frozen=True, slots=True)
class PortFacts:
    port: int  # the configured port, or 0 if none was chosen
    listen: str = "::"
    running: bool = False
    bound: int | None = None  # the port that the running node uses
    online: bool = True
    error: str = ""  # why a test bind failed while the node is stopped
    taken: bool = False
    taken_by: str = ""  # the process that uses it, if known
    by_holder: bool = False  # that process also holds the home's lock
    foreign: tuple[tuple[str, int, str], ...] = ()  # (setting, TCP port, other process that uses it)


async def probe_port(context: DiagnosticContext) -> PortFacts:
    """Read the node's port, or try to bind it if the node is stopped."""
    port, listen = context.config.port or context.home.port, context.config.listen
    if context.running:
        status = await context.status()
        taken_tcp_ports = await asyncio.to_thread(_tcp_ports_taken, context.config, status.pid)
        return PortFacts(port, listen, running=True, bound=status.port, online=status.online, foreign=taken_tcp_ports)
    # Without its settings, the ports that a stopped node would use are unknown.
    if not context.settings_readable:
        raise CheckSkippedError("the settings cannot be read (see the `config` check)")
    udp_facts = await asyncio.to_thread(_try_udp_port, context, port, listen)
    # An application may run the node without a control socket. Its own TCP ports must not count as taken.
    holder = live_holder(context.home.lock_path)
    taken_tcp_ports = await asyncio.to_thread(_tcp_ports_taken, context.config, None if holder is None else holder.pid)
    return replace(udp_facts, foreign=taken_tcp_ports)


def _tcp_ports_taken(config: Config, node_pid: int | None) -> tuple[tuple[str, int, str], ...]:
    """Return the setting, port and user of each configured TCP port that a process other than the node listens on.

    While a node runs, a listener whose process cannot be identified is assumed to be that node.
    """
    configured = [("metrics_port", config.metrics_port), ("dashboard_port", config.dashboard_port)]
    found = [
        (setting, port, process_at(port, TCP)) for setting, port in configured if port and _is_tcp_port_in_use(port)
    ]
    return tuple(
        (setting, port, _process_label(pid) or "another program")
        for setting, port, pid in found
        if (node_pid is None or pid not in (None, node_pid))
    )


def _is_tcp_port_in_use(port: int) -> bool:
    with closing(socket.socket(socket.AF_INET, socket.SOCK_STREAM)) as probe:
        if os.name == "posix":  # a port in TIME_WAIT counts as free
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError as error:
            return error.errno == errno.EADDRINUSE
    return False


def _try_udp_port(context: DiagnosticContext, port: int, listen: str) -> PortFacts:
    """Try to bind the port. If it is taken, find out whether the process that uses this home has it."""
    # The port is 0 until one has been chosen.
    if not port:
        return PortFacts(port, listen)
    try:
        with closing(open_socket(listen, port)):
            return PortFacts(port, listen)
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            return PortFacts(port, listen, error=os.strerror(error.errno) if error.errno else str(error))
    holder, pid = live_holder(context.home.lock_path), process_at(port)
    # If the port's process cannot be identified, assume that it is the one that holds the home's lock.
    by_holder = holder is not None and pid in (None, holder.pid)
    return PortFacts(port, listen, taken=True, taken_by=_process_label(pid), by_holder=by_holder)


def process_at(port: int, kind: tuple[str, str] = UDP) -> int | None:
    """Return the id of the process bound to a port, or None if Linux's /proc does not show it to this user.

    `kind` is UDP or TCP: the name of the table in /proc/net, and the state that a listening socket has there.
    """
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


def evaluate_port(facts: PortFacts) -> list[FindingView]:
    """Check that the UDP port and the configured TCP ports are available to the node."""
    served = {"metrics_port": "metrics are not served", "dashboard_port": "the dashboard cannot start"}
    others = [
        warned(
            "port",
            f"TCP port {port} (`{setting}`) is taken by {who}: {served[setting]}",
            f"stop that program or run `meshnode config set {setting} N`, then restart the node",
        )
        for setting, port, who in facts.foreign
    ]
    return [*_udp_port(facts), *others]


def _udp_port(facts: PortFacts) -> list[FindingView]:
    if facts.running:
        return _running_node_port(facts)
    if not facts.port:
        return [warned("port", "no port has been chosen yet", "the first `meshnode up` chooses one")]
    if facts.by_holder:
        return passed("port", f"UDP port {facts.port} is bound by the process that is using the home")
    if facts.taken:
        who = f" by {facts.taken_by}" if facts.taken_by else ""
        found = f"UDP port {facts.port} is taken{who}; the node would start on a temporary port"
        return [warned("port", found, _PORT_TAKEN)]
    if facts.error:
        todo = "set `listen` in config.toml to an address of this device, or leave it out"
        return [failed("port", f"UDP port {facts.port} at {facts.listen} cannot be bound: {facts.error}", todo)]
    return passed("port", f"UDP port {facts.port} is free; the node binds it when it runs")


_PORT_TAKEN = (
    "stop that program, or set another `port` in config.toml; until then, members can find this node by mDNS but not "
    "at its usual address"
)


def _running_node_port(facts: PortFacts) -> list[FindingView]:
    """Warn if the port in use (`bound`) is not the configured `port`, which is 0 if none was chosen."""
    if not facts.online:
        return passed("port", "not bound, because this node is offline")
    if facts.bound != facts.port and facts.port:
        found = f"UDP port {facts.port} was taken, so the node listens on {facts.bound} until it restarts"
        return [warned("port", found, _PORT_TAKEN)]
    return passed("port", f"UDP port {facts.bound} is bound by the node")
