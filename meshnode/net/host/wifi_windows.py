"""Read the current Wi-Fi networks on Windows. UNTESTED: written from documentation and never run on Windows.

netsh output is localized, so the parser relies only on the label `SSID`, which is the same in every language. Each
interface lists its name, description and GUID in that order. meshnode identifies an interface by its description.
"""

import codecs
import ctypes
import re
import struct
import sys
from collections.abc import Iterable
from typing import Final

import ifaddr

from meshnode.errors import TransportError
from meshnode.net.host.system_commands import ToolRunner, run_tool
from meshnode.net.host.wifi_policy import Network, Unknown, Wifi, Wired

COMMAND = ("netsh", "wlan", "show", "interfaces")
NOT_JOINED = "netsh reports no connected network"
_LINE = re.compile(r"\s+(\S.*?)\s*: (.*)")
_GUID = re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")
_ETHERNET: Final = 6  # IF_TYPE_ETHERNET_CSMACD; Wi-Fi adapters have the type 71
_ROW_BYTES, _INDEX_AT, _TYPE_AT = 860, 512, 516  # the layout of MIB_IFROW


async def read_windows(interfaces: Iterable[str], *, run: ToolRunner = run_tool) -> dict[str, Network]:
    try:
        joined = parse_joined_untrusted(await run(COMMAND), _console_encoding())
    except TransportError as error:
        # It fails without the location permission, and on a machine that has no Wi-Fi service.
        wired = ethernet_adapters()
        return {name: Wired() if name in wired else Unknown(str(error)) for name in interfaces}
    return {name: joined.get(name, Wired()) for name in interfaces}


def _console_encoding() -> str:
    try:
        return codecs.lookup("oem").name  # the output encoding when no console is attached
    except LookupError:
        return "utf-8"


def parse_joined_untrusted(output: bytes, encoding: str) -> dict[str, Network]:
    """Map interface descriptions to networks. Only the first `SSID` after a GUID counts; later ones may be forged."""
    joined: dict[str, Network] = {}
    previous_value, interface = "", ""
    for line in output.decode(encoding, "replace").split("\n"):
        found = _LINE.fullmatch(line.removesuffix("\r"))
        if found is None:
            continue
        label, value = found.groups()
        if label == "SSID" and interface:
            if value:
                joined[interface] = Wifi(value.encode("utf-8"))
            interface = ""
        elif _GUID.fullmatch(value.strip()) and previous_value:
            interface = previous_value  # the description is on the line above the GUID
            joined.setdefault(interface, Wifi(None, NOT_JOINED))
        previous_value = value.strip()
    return joined


def ethernet_adapters() -> set[str]:
    """Return the descriptions of the adapters that are known to be Ethernet. This needs no permission."""
    try:
        return {each.nice_name for each in ifaddr.get_adapters() if _interface_type(each.index or 0) == _ETHERNET}
    except OSError:
        return set()


def _interface_type(index: int) -> int | None:
    if sys.platform == "win32":
        row = ctypes.create_string_buffer(_ROW_BYTES)
        struct.pack_into("<I", row, _INDEX_AT, index)
        if ctypes.windll.iphlpapi.GetIfEntry(row) == 0:
            return int(struct.unpack_from("<I", row, _TYPE_AT)[0])
    return None
