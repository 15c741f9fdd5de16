"""Read the current Wi-Fi networks on macOS. UNTESTED: written from Apple's documentation and never run on a Mac.

Recent releases report the SSID as `<redacted>` to programs without location permission.
"""

import re
from collections.abc import Iterable

from meshnode.errors import TransportError
from meshnode.net.host.system_commands import ToolRunner, run_tool
from meshnode.net.host.wifi_policy import Network, Unknown, Wifi, Wired

PORTS = ("networksetup", "-listallhardwareports")
SUMMARY = ("ipconfig", "getsummary")
WIFI_PORTS = ("Wi-Fi", "AirPort")
REDACTED = "<redacted>"
NOT_LISTED = "networksetup does not list it"
NOT_JOINED = "ipconfig reports no connected network"
HIDDEN = "macOS hides it from programs without location permission"


async def read_macos(interfaces: Iterable[str], *, run: ToolRunner = run_tool) -> dict[str, Network]:
    try:
        ports = parse_ports(await run(PORTS))
    except TransportError as error:
        return {name: Unknown(str(error)) for name in interfaces}
    return {name: await _network(name, ports.get(name), run) for name in interfaces}


async def _network(interface: str, port: str | None, run: ToolRunner) -> Network:
    """Return an interface's network. `port` is its hardware port, such as "Wi-Fi", or None if it has none."""
    if port is None:
        return Unknown(NOT_LISTED)  # for example, Apple's peer-to-peer interface
    if port not in WIFI_PORTS:
        return Wired()
    try:
        return parse_summary_untrusted(await run((*SUMMARY, interface)))
    except TransportError as error:
        return Wifi(None, str(error))


def parse_ports(output: bytes) -> dict[str, str]:
    """Map each device to its hardware port, such as `en0` to `Wi-Fi`."""
    found = re.findall(r"^Hardware Port: (.*)\nDevice: (.*)$", output.decode("utf-8", "replace"), re.MULTILINE)
    return {device: port for port, device in found}


def parse_summary_untrusted(output: bytes) -> Network:
    """Parse the first SSID line. Later text may be controlled by the network's operator."""
    found = re.search(rb"^ +SSID : (.*)$", output, re.MULTILINE)
    if found is None or not found[1]:
        return Wifi(None, NOT_JOINED)
    return Wifi(None, HIDDEN) if found[1] == REDACTED.encode() else Wifi(found[1])
