"""Checks of the node process and of the ports that it uses (protocol §7). Every port bound here is released."""

import asyncio
import errno
import os
import socket
from contextlib import closing, suppress
from typing import Literal

from meshnode.admin.doctor.context import CheckSkippedError, DiagnosticContext, failed, passed, warned
from meshnode.api.views.common import Status
from meshnode.api.views.doctor import FindingView
from meshnode.errors import reason_of
from meshnode.home.config import Config
from meshnode.home.lock import live_holder
from meshnode.net.udp.datagram_socket import open_socket

_PORT_TAKEN = (
    "stop that program, or change the setting `port`; until then, others can find this device by mDNS but not "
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
        if port and _is_tcp_port_in_use(port) and not _is_node(pid := process_at(port, "tcp"), node_pid):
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
            todo = 'set `listen` to an address of this device, or to "::"'
            return [failed("port", f"UDP port {port} at {listen} cannot be bound: {reason_of(error)}", todo)]
    if _is_node(pid := process_at(port), node_pid):
        return passed("port", f"UDP port {port} is bound by the process that is using the home")
    who = "" if pid is None else f" by {_process_label(pid)}"
    return [warned("port", f"UDP port {port} is taken{who}; the node would start on a temporary port", _PORT_TAKEN)]


def process_at(port: int, protocol: Literal["udp", "tcp"] = "udp") -> int | None:
    """Return the id of the process that listens on a port, or None if the system does not show it to this user."""
    import psutil  # takes 10 ms, and is needed only if a port is taken

    with suppress(psutil.Error, OSError):
        for each in psutil.net_connections(protocol):
            if each.laddr and each.laddr.port == port and not each.raddr and each.pid:
                return each.pid
    return None


def _process_label(pid: int | None) -> str:
    import psutil

    if pid is None:
        return ""
    try:
        return f"process {pid} ({psutil.Process(pid).name()})"
    except psutil.Error, OSError:
        return f"process {pid}"
