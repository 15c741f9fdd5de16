"""Checks of the node process, network interfaces, ports and mDNS (profile §7, §11)."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from meshnode.api.views.doctor import FindingView
from meshnode.features.doctor.findings import MAX_LISTED, failed, format_list, passed, warned
from meshnode.limits import DATAGRAM_BYTES
from meshnode.net.host.interfaces import ALLOW, DENY

IPV6_MTU = 1280  # the minimum for IPv6, in bytes (RFC 8200 §5)


@dataclass(frozen=True, slots=True)
class NodeFacts:
    """The running node, or the process that locks the home."""

    running: bool
    pid: int | None = None
    software: str = ""
    unanswered: str = ""  # why the node does not respond
    holder_pid: int | None = None  # the live process that holds the home's lock
    holder: str = ""  # a description of that process


def evaluate_node(facts: NodeFacts) -> list[FindingView]:
    """Check that a node is running and responding."""
    if facts.running:
        return passed("node", f"running as process {facts.pid}, {facts.software}")
    if facts.unanswered:
        todo = "the other checks read its files directly; if this persists, stop the process and run `meshnode up`"
        return [failed("node", facts.unanswered, todo)]
    if facts.holder_pid is not None:
        found = f"process {facts.holder_pid} ({facts.holder}) is using the home without a control socket"
        return passed("node", found)
    return [warned("node", "the node is not running, so nothing is syncing", "start it with `meshnode up`")]


@dataclass(frozen=True, slots=True)
class InterfaceFacts:
    """A network interface and whether discovery can use it."""

    name: str
    reason: str = ""  # why it is unused; empty if it is used
    refused: str = ""  # why multicast fails on a used interface
    mtu: int | None = None
    loopback: bool = False
    up: bool = True


@dataclass(frozen=True, slots=True)
class InterfacesFacts:
    """All network interfaces."""

    every: tuple[InterfaceFacts, ...]
    private: bool = False  # the node is configured to listen on loopback only


def evaluate_interfaces(facts: InterfacesFacts) -> list[FindingView]:
    """List used and unused interfaces, and warn about problems with the used ones."""
    used = [each for each in facts.every if not each.reason]
    skipped = [each for each in facts.every if each.reason]
    findings = [finding for each in used for finding in _used(each) or passed("interfaces", _describe(each))]
    findings += [finding for each in skipped[:MAX_LISTED] for finding in passed("interfaces", _describe(each))]
    if skipped[MAX_LISTED:]:
        findings += passed("interfaces", f"also not used: {format_list([each.name for each in skipped[MAX_LISTED:]])}")
    if facts.private or not all(each.loopback for each in used):
        return findings
    todo = "join a network, or add one of the unused interfaces to `allow_interfaces`"
    denied = [each.name for each in skipped if DENY in each.reason]
    if denied:
        todo = f"remove {format_list(denied)} from `{DENY}`, which overrides `{ALLOW}`, or join another network"
    return [*findings, warned("interfaces", "no network interface is available for discovering other devices", todo)]


def _describe(each: InterfaceFacts) -> str:
    use = f"not used ({each.reason})" if each.reason else "used (loopback)" if each.loopback else "used"
    multicast = "" if each.reason or each.refused else ", multicast works"
    return f"{each.name}: {use}{multicast}{'' if each.mtu is None else f', MTU {each.mtu}'}"


def _used(each: InterfaceFacts) -> list[FindingView]:
    return list(_problems(each))


def _problems(each: InterfaceFacts) -> Iterator[FindingView]:
    if each.refused:
        todo = "add the addresses of devices on that network to `peers`, or add the interface to `deny_interfaces`"
        yield warned("interfaces", f"{_describe(each)}, but multicast does not work: {each.refused}", todo)
    if each.mtu is not None and each.mtu < IPV6_MTU and not each.loopback:
        what = f"{each.name} has an MTU of {each.mtu} bytes, below the IPv6 minimum of {IPV6_MTU}"
        todo = f"raise its MTU; connections need datagrams of {DATAGRAM_BYTES} bytes"
        yield warned("interfaces", what, todo)
    if not each.up and not each.loopback:
        todo = "plug in its cable or switch it on to discover devices on that network"
        yield warned("interfaces", f"{each.name} has an address but is disconnected", todo)


@dataclass(frozen=True, slots=True)
class PortFacts:
    """The UDP port of this node."""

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
        return [*_bound(facts)]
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


def _bound(facts: PortFacts) -> list[FindingView]:
    if not facts.online:
        return passed("port", "not bound, because this node was set offline")
    if facts.bound != facts.port and facts.port:
        found = f"UDP port {facts.port} was taken, so the node listens on {facts.bound} until it restarts"
        return [warned("port", found, _PORT_TAKEN)]
    return passed("port", f"UDP port {facts.bound} is bound by the node")


@dataclass(frozen=True, slots=True)
class MdnsFacts:
    """The state of mDNS discovery."""

    enabled: bool
    running: bool
    state: str = "on"  # reported by the node, or probed if it is stopped


def evaluate_mdns(facts: MdnsFacts) -> list[FindingView]:
    """Check that peers can discover this device."""
    if not facts.enabled:
        return passed("mdns", "disabled by `mdns_enabled = false`; only known addresses are dialed")
    if facts.state == "on":
        return passed("mdns", "announcing and browsing" if facts.running else "available when the node starts")
    if facts.state == "off":
        return passed("mdns", "disabled for this run; only known addresses are dialed")
    todo = "known addresses are still dialed; see the `interfaces` check, or add addresses to `peers`"
    return [warned("mdns", f"discovery is degraded: {facts.state}", todo)]
