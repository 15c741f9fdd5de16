"""Read the types of Windows' network adapters, which needs no permission."""

from __future__ import annotations

import ctypes
import struct
import sys
from typing import Final

import ifaddr

_ETHERNET: Final = 6  # IF_TYPE_ETHERNET_CSMACD; Wi-Fi adapters have the type 71
_ROW_BYTES, _INDEX_AT, _TYPE_AT = 860, 512, 516  # the layout of MIB_IFROW


def ethernet_adapters() -> set[str]:
    """Return the descriptions of the adapters that are known to be Ethernet."""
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
