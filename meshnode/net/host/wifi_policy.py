"""Decide on which networks this node may use discovery, which reveals it to the other devices there.

No I/O: `wifi_linux`, `wifi_macos` and `wifi_windows` query the platform, and `wifi_guard` decides when.
"""

from collections.abc import Mapping

import msgspec


class Wired(msgspec.Struct, frozen=True):
    """A network that is not Wi-Fi."""


class Wifi(msgspec.Struct, frozen=True):
    """A Wi-Fi network and its raw SSID. If the SSID is None, `why` explains why it could not be read."""

    ssid: bytes | None
    why: str = ""


class Unknown(msgspec.Struct, frozen=True):
    """A network whose type could not be determined."""

    why: str


Network = Wired | Wifi | Unknown


class WifiPolicy(msgspec.Struct, frozen=True):
    """The networks on which to announce and browse. The default allows all, so no SSID has to be read.

    An unreadable SSID could belong to any public network, so it is untrusted unless configured otherwise.
    """

    announce_on_untrusted_wifi: bool = True
    announce_on_unknown_networks: bool = False
    announce_on_wired_networks: bool = True
    trusted_ssids: frozenset[bytes] = frozenset()

    @property
    def everywhere(self) -> bool:
        """Whether every network is allowed. The other settings apply only if not."""
        return self.announce_on_untrusted_wifi


def blocked_reasons(networks: Mapping[str, Network], policy: WifiPolicy) -> dict[str, str]:
    reasons = {name: _refusal(network, policy) for name, network in networks.items()}
    return {name: reason for name, reason in reasons.items() if reason is not None}


def _refusal(network: Network, policy: WifiPolicy) -> str | None:
    if policy.everywhere:
        return None
    match network:
        case Wired() if not policy.announce_on_wired_networks:
            return "not a Wi-Fi network, and `announce_on_wired_networks` is off"
        case Unknown(why) if not policy.announce_on_unknown_networks:
            return f"the network type is unknown ({why}), and `announce_on_unknown_networks` is off"
        case Wifi(None, why) if not policy.announce_on_unknown_networks:
            return f"the Wi-Fi name is unknown ({why}), and `announce_on_unknown_networks` is off"
        case Wifi(bytes(ssid)) if ssid not in policy.trusted_ssids:
            return f"connected to {quote_ssid(ssid)}, which is not in `trusted_ssids`"
    return None


def quote_ssid(ssid: bytes) -> str:
    """Quote an untrusted SSID and escape it for a terminal.

    A printable SSID comes out as it must be written in `config.toml`.
    """
    text = ssid.decode("utf-8", "surrogateescape")
    return '"' + "".join(map(_escape_character, text)) + '"'


def _escape_character(character: str) -> str:
    if character in '"\\':
        return "\\" + character
    if character.isprintable():
        return character
    code = ord(character)
    # That range holds the bytes that `surrogateescape` could not decode.
    return f"\\x{code - 0xDC00:02x}" if 0xDC80 <= code <= 0xDCFF else f"\\U{code:08x}"
