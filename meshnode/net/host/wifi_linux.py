"""Read the current Wi-Fi networks on Linux, from NetworkManager and sysfs."""

from collections.abc import Callable, Iterable
from pathlib import Path

from meshnode.errors import TransportError
from meshnode.net.host.system_commands import ToolRunner, run_tool
from meshnode.net.host.wifi_policy import Network, Wifi, Wired

# The SSID is read as hex because nmcli replaces non-ASCII characters in the C locale. No scan is started.
COMMAND = ("nmcli", "--terse", "--fields", "DEVICE,IN-USE,SSID-HEX", "device", "wifi", "list", "--rescan", "no")
NOT_LISTED = "NetworkManager does not list this interface"
NOT_JOINED = "NetworkManager reports no connected network"
SEVERAL = "NetworkManager reports several connected networks"


def wireless(interface: str) -> bool:
    """Return whether the kernel reports the interface as wireless, whichever program manages it."""
    folder = Path("/sys/class/net") / interface
    return (folder / "phy80211").exists() or (folder / "wireless").exists()


async def read_linux(
    interfaces: Iterable[str], *, run: ToolRunner = run_tool, is_wireless: Callable[[str], bool] = wireless
) -> dict[str, Network]:
    try:
        ssids_by_interface = parse_joined_untrusted(await run(COMMAND))
        why_unknown = NOT_LISTED
    except TransportError as error:
        ssids_by_interface = {}
        why_unknown = str(error)
    networks: dict[str, Network] = {}
    for name in interfaces:
        if name in ssids_by_interface:
            networks[name] = _network(ssids_by_interface[name])
        else:  # the kernel still knows whether it is Wi-Fi
            networks[name] = Wifi(None, why_unknown) if is_wireless(name) else Wired()
    return networks


def _network(ssids: set[bytes]) -> Network:
    """Return the Wi-Fi network with these active SSIDs. Its name is unknown unless there is exactly one."""
    if len(ssids) == 1:
        return Wifi(next(iter(ssids)))
    return Wifi(None, SEVERAL if ssids else NOT_JOINED)


def parse_joined_untrusted(output: bytes) -> dict[str, set[bytes]]:
    """Return the SSIDs in use by each Wi-Fi device. The set is empty if it is disconnected or the SSID is hidden.

    There is one line per access point in range, and its operator controls the SSID. nmcli marks the active one by BSSID
    alone, so an access point that spoofs the BSSID is indistinguishable and is included too.
    """
    joined: dict[str, set[bytes]] = {}
    for line in output.decode("ascii", "replace").splitlines():
        fields = terse_fields(line)
        if len(fields) != 3 or not fields[0]:
            continue
        device, in_use, digits = fields
        ssids = joined.setdefault(device, set())
        ssid = _unhex(digits)
        if in_use == "*" and ssid:
            ssids.add(ssid)
    return joined


def terse_fields(line: str) -> list[str]:
    """Split a line of `nmcli --terse` at colons, honouring backslash escapes."""
    fields, at = [""], 0
    while at < len(line):
        if line[at] == "\\" and at + 1 < len(line):
            at += 1
            fields[-1] += line[at]
        elif line[at] == ":":
            fields.append("")
        else:
            fields[-1] += line[at]
        at += 1
    return fields


def _unhex(digits: str) -> bytes:
    try:
        return bytes.fromhex(digits)
    except ValueError:
        return b""  # "--" for a network without a name
