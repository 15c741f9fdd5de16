"""Checks of network interfaces, mDNS and the transports (protocol §7.7, §7.8, §11).

They announce nothing, start no process and contact no server.
"""

import asyncio
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from ipaddress import ip_address

from meshnode.admin.doctor.context import DiagnosticContext, failed, passed, warned
from meshnode.api.views.doctor import FindingView
from meshnode.errors import ConfigError, MeshError
from meshnode.home.interfaces import make_wifi_guard, select_interfaces
from meshnode.home.iroh_settings import missing_extra, read_relay_token
from meshnode.limits import DATAGRAM_BYTES
from meshnode.model.formatting import first_names
from meshnode.model.transports import (
    HYPERSWARM_CONNECTING,
    HYPERSWARM_NO_DHT,
    HYPERSWARM_ON,
    PUBLIC_RELAYS,
    TRANSPORT_HYPERSWARM,
    TRANSPORT_IROH,
)
from meshnode.net.host.adapters import mtu_of
from meshnode.net.host.interfaces import Selection
from meshnode.net.hyperswarm.installation import missing_software
from meshnode.net.mdns.multicast import multicast_paths, multicast_problems

IPV6_MTU = 1280  # the minimum for IPv6, in bytes (RFC 8200 §5)
MAX_LISTED = 5  # unused interfaces that get a finding of their own


@dataclass(frozen=True, slots=True)
class InterfaceFacts:
    name: str
    reason: str = ""  # why it is unused; empty if it is used
    refused: str = ""  # why multicast fails on a used interface
    mtu: int | None = None
    loopback: bool = False
    up: bool = True


async def check_interfaces(context: DiagnosticContext) -> list[FindingView]:
    every = await asyncio.to_thread(_interfaces, await _selection(context))
    return evaluate_interfaces(every, is_private=ip_address(context.config.listen).is_loopback)


async def _selection(context: DiagnosticContext) -> Selection:
    """Return the interfaces in use. A running node is asked, since it knows which Wi-Fi networks it avoids."""
    selected = await asyncio.to_thread(select_interfaces, context.config)
    if not context.running:
        return selected.without((await make_wifi_guard(context.config).look(selected.used)).reasons)
    reasons = {view.name: view.reason for view in (await context.discovery()).interfaces}
    return selected.without({each.name: reasons[each.name] for each in selected.used if reasons.get(each.name)})


def _interfaces(selected: Selection) -> tuple[InterfaceFacts, ...]:
    """Describe every interface: why it is unused, or else why multicast fails on it, if it does.

    An unused one without a recorded reason is loopback, which serves only as a fallback.
    """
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


def evaluate_interfaces(every: Sequence[InterfaceFacts], *, is_private: bool = False) -> list[FindingView]:
    used = [each for each in every if not each.reason]
    skipped = [each for each in every if each.reason]
    findings: list[FindingView] = []
    for interface in used:
        findings += list(_problems(interface)) or passed("interfaces", _describe(interface))
    for interface in skipped[:MAX_LISTED]:
        findings += passed("interfaces", _describe(interface))
    if skipped[MAX_LISTED:]:
        findings += passed("interfaces", f"also not used: {first_names([each.name for each in skipped[MAX_LISTED:]])}")
    has_network = any(not each.loopback for each in used)
    if has_network or is_private:  # a node that listens only on loopback needs none
        return findings
    # Each reason names the setting that would bring its interface into use.
    reasons = "; ".join(f"{each.name} ({each.reason})" for each in skipped[:MAX_LISTED])
    todo = "join a network" + (
        f", or change the setting that excludes one that you trust: {reasons}" if reasons else ""
    )
    return [*findings, warned("interfaces", "no network interface is available for discovering other devices", todo)]


def _describe(interface: InterfaceFacts) -> str:
    use = f"not used ({interface.reason})" if interface.reason else "used (loopback)" if interface.loopback else "used"
    multicast = "" if interface.reason or interface.refused else ", multicast works"
    return f"{interface.name}: {use}{multicast}{'' if interface.mtu is None else f', MTU {interface.mtu}'}"


def _problems(interface: InterfaceFacts) -> Iterator[FindingView]:
    if interface.refused:
        todo = "add the addresses of devices on that network to `peers`, or add the interface to `deny_interfaces`"
        yield warned("interfaces", f"{_describe(interface)}, but multicast does not work: {interface.refused}", todo)
    if interface.mtu is not None and interface.mtu < IPV6_MTU and not interface.loopback:
        what = f"{interface.name} has an MTU of {interface.mtu} bytes, below the IPv6 minimum of {IPV6_MTU}"
        todo = f"raise its MTU; connections need datagrams of {DATAGRAM_BYTES} bytes"
        yield warned("interfaces", what, todo)
    if not interface.up and not interface.loopback:
        todo = "plug in its cable or switch it on to discover devices on that network"
        yield warned("interfaces", f"{interface.name} has an address but is disconnected", todo)


async def check_mdns(context: DiagnosticContext) -> list[FindingView]:
    """Check that peers can discover this device. If the node is stopped, this tests multicast."""
    if not context.config.mdns_enabled:
        return passed("mdns", "disabled by the setting `mdns_enabled`; only known addresses are dialed")
    state = (await context.status()).discovery if context.running else await _test_multicast(context)
    if state == "on":
        return passed("mdns", "announcing and browsing" if context.running else "available when the node starts")
    if state == "off":
        return passed("mdns", "disabled for this run; only known addresses are dialed")
    todo = "known addresses are still dialed; see the `interfaces` check, or add addresses to `peers`"
    return [warned("mdns", f"discovery is degraded: {state}", todo)]


async def _test_multicast(context: DiagnosticContext) -> str:
    """Return "on", or a description of the problem."""
    selected = await _selection(context)
    try:
        paths = await asyncio.to_thread(multicast_paths, selected)
    except MeshError as error:
        return str(error)
    return "on" if paths.beyond_loopback else "; ".join((*paths.refused, "only loopback works"))


async def check_hyperswarm(context: DiagnosticContext) -> list[FindingView]:
    """Report whether the software is installed, and whether a running node has reached the DHT."""
    if TRANSPORT_HYPERSWARM not in context.config.transports:
        if context.running and "transports" in (await context.status()).restart_required:
            return [warned("hyperswarm", "off, but `transports` has changed", "restart the node to apply it")]
        return passed("hyperswarm", "off")
    state = (await context.status()).hyperswarm if context.running else ""
    if problem := HYPERSWARM_NO_DHT if state == str(HYPERSWARM_NO_DHT) else missing_software():
        return [warned("hyperswarm", problem.text, problem.detail)]
    if not state or state.startswith((HYPERSWARM_ON, HYPERSWARM_CONNECTING)):
        return passed("hyperswarm", state or "enabled but not running")
    return [warned("hyperswarm", state, "if this recurs, update Node.js and install the package again")]


async def check_iroh(context: DiagnosticContext) -> list[FindingView]:
    """Report whether devices on other networks can reach this one."""
    config, relays = context.config, context.config.iroh_relays
    if TRANSPORT_IROH not in config.transports:
        return passed(
            "iroh",
            "off" if TRANSPORT_HYPERSWARM in config.transports else "off; this device contacts no outside server",
        )
    try:
        await asyncio.to_thread(read_relay_token, config)
    except ConfigError as error:
        return [failed("iroh", str(error), "correct the file, or clear the setting")]
    # The relay in use: None if iroh is not running, and empty if it has reached none.
    relay = (await context.status()).iroh_relay if context.running else None
    if relay is None and (missing := await asyncio.to_thread(missing_extra, config)):
        return [failed("iroh", missing, 'install the extra, or remove "iroh" from `transports`')]
    discovery = f"discovery is {'on' if config.iroh_discovery else 'off'}"
    if not relays:
        return passed("iroh", f"on without relays, so only direct paths work; {discovery}")
    if relay is None:
        return passed("iroh", f"enabled but not running; relays: {first_names(relays)}; {discovery}")
    if not relay:
        found = f"no relay has answered ({first_names(relays)}), so devices behind NAT cannot connect"
        return [warned("iroh", found, _relay_advice(relays))]
    return passed("iroh", f"on, with the relay {relay}; {discovery}")


def _relay_advice(relays: list[str]) -> str:
    """List the possible causes, since iroh does not report why a relay failed."""
    if set(relays) == {PUBLIC_RELAYS}:
        return "check the internet connection and the setting `iroh_relays`"
    advice = "check that the relay in `iroh_relays` is reachable, and set `iroh_relay_token_file` if it needs a token"
    if any(url.startswith("https:") for url in relays):
        advice += "; its certificate must be from a public CA, because iroh rejects a private CA or a self-signed one"
    return advice
