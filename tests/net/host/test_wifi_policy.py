"""The Wi-Fi policy and the parsers for each platform's network commands (NEOTH)."""

from collections.abc import Sequence
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshnode.errors import TransportError
from meshnode.net.host import wifi_linux, wifi_macos, wifi_windows
from meshnode.net.host.wifi_policy import Network, Unknown, Wifi, WifiPolicy, Wired, blocked_reasons, quote_ssid

TRUSTED = frozenset({b"Home Wi-Fi", "Büro".encode()})
CAREFUL = WifiPolicy(announce_on_untrusted_wifi=False, trusted_ssids=TRUSTED)
CABLE_OFF = WifiPolicy(announce_on_wired_networks=False)

HOME, CAFE, NAMELESS = Wifi(b"Home Wi-Fi"), Wifi(b"Cafe"), Wifi(None, "nmcli is not installed")
CABLE, ODD = Wired(), Unknown("netsh exited with code 1")

NOT_TRUSTED = 'connected to "Cafe", which is not in `trusted_ssids`'
NO_NAME = "the Wi-Fi name is unknown (nmcli is not installed), and `announce_on_unknown_networks` is off"
NO_CABLE = "not a Wi-Fi network, and `announce_on_wired_networks` is off"
NO_KIND = "the network type is unknown (netsh exited with code 1), and `announce_on_unknown_networks` is off"


@pytest.mark.parametrize(
    ("policy", "quiet"),
    [
        (WifiPolicy(), {}),
        (CAREFUL, {CAFE: NOT_TRUSTED, NAMELESS: NO_NAME, ODD: NO_KIND}),
        (CABLE_OFF, {}),
        (WifiPolicy(False, True, True, TRUSTED), {CAFE: NOT_TRUSTED}),
        (
            WifiPolicy(False, True, False),
            {CAFE: NOT_TRUSTED, HOME: NOT_TRUSTED.replace("Cafe", "Home Wi-Fi"), CABLE: NO_CABLE},
        ),
    ],
    ids=["default", "careful", "no cable", "unknown too", "nowhere named"],
)
def test_each_interface_is_judged_by_its_own_network(policy: WifiPolicy, quiet: dict[Network, str]) -> None:
    every: list[Network] = [HOME, CAFE, NAMELESS, CABLE, ODD]
    named = {f"if{at}": network for at, network in enumerate(every)}
    assert blocked_reasons(named, policy) == {
        name: quiet[network] for name, network in named.items() if network in quiet
    }


@pytest.mark.parametrize(
    "ssid",
    [b"home wi-fi", b"Home Wi-Fi ", b" Home Wi-Fi", b"Home Wi-F", b"Home Wi-Fi\0", "Bu\u0308ro".encode(), b"B\xfcro"],
)
def test_ssids_are_compared_byte_for_byte(ssid: bytes) -> None:
    assert blocked_reasons({"a": Wifi(ssid), "b": Wifi("Büro".encode())}, CAREFUL) == {
        "a": f"connected to {quote_ssid(ssid)}, which is not in `trusted_ssids`"
    }


def test_ssids_are_escaped_for_terminals() -> None:
    assert quote_ssid(b'a"b\\c\x1b[2J\xff' + "é\u202e".encode()) == '"a\\"b\\\\c\\U0000001b[2J\\xffé\\U0000202e"'


# --- Linux


def answering(*answers: bytes | Exception) -> tuple[wifi_linux.ToolRunner, list[tuple[str, ...]]]:
    """Return a fake `run` that gives one answer per call, and its call log."""
    left, asked = list(answers), list[tuple[str, ...]]()

    async def run(command: Sequence[str]) -> bytes:
        asked.append(tuple(command))
        answer = left.pop(0)
        if isinstance(answer, Exception):
            raise answer
        return answer

    return run, asked


NMCLI = b"""\
wlan0: :486F6D652057692D4669
wlan0:*:43616665
wlan0: :--
wlan1: :43616665

wlan2:*:--
wlan2:*:42C3BC726F
wlan3:*:486F6D652057692D4669
wlan3:*:43616665
wlan4: :
we\\:ird\\\\0:*:C0FFEE
wlan5:*:4
wlan6:*:43616665:more
rubbish \xff\xfe
"""


async def test_networkmanager_reports_the_network_of_each_wifi_device() -> None:
    run, asked = answering(NMCLI)
    names = ["wlan0", "wlan1", "wlan2", "wlan3", "wlan4", "we:ird\\0", "wlan5", "wlan6", "eth0", "wlan9"]
    found = await wifi_linux.read_linux(names, run=run, is_wireless=lambda name: name.startswith("w"))
    assert asked == [wifi_linux.COMMAND]
    assert found == {
        "wlan0": CAFE,
        "wlan1": Wifi(None, wifi_linux.NOT_JOINED),
        "wlan2": Wifi("Büro".encode()),  # hidden: its access point is listed without its name too
        "wlan3": Wifi(None, wifi_linux.SEVERAL),  # one pretends to be the other
        "wlan4": Wifi(None, wifi_linux.NOT_JOINED),
        "we:ird\\0": Wifi(b"\xc0\xff\xee"),
        "wlan5": Wifi(None, wifi_linux.NOT_JOINED),
        "wlan6": Wifi(None, wifi_linux.NOT_LISTED),
        "eth0": CABLE,
        "wlan9": Wifi(None, wifi_linux.NOT_LISTED),
    }


async def test_without_networkmanager_wifi_is_unnamed_and_wired_is_detected() -> None:
    run, _ = answering(TransportError("nmcli is not installed"))
    found = await wifi_linux.read_linux(["wlan0", "eth0"], run=run, is_wireless=lambda name: name == "wlan0")
    assert found == {"wlan0": NAMELESS, "eth0": CABLE}


@given(st.lists(st.text(st.characters(codec="ascii", exclude_characters="\n")), min_size=1))
def test_escaped_fields_round_trip(fields: list[str]) -> None:
    line = ":".join(field.replace("\\", "\\\\").replace(":", "\\:") for field in fields)
    assert wifi_linux.terse_fields(line) == fields


def test_a_trailing_backslash_is_literal() -> None:
    assert wifi_linux.terse_fields("a:b\\") == ["a", "b\\"]


@given(st.binary(max_size=300))
def test_arbitrary_nmcli_output_is_parsed(output: bytes) -> None:
    assert all(
        isinstance(ssid, bytes) for names in wifi_linux.parse_joined_untrusted(output).values() for ssid in names
    )


# --- macOS and Windows, using their tools' documented output

PORTS = b"""
Hardware Port: Ethernet
Device: en1
Ethernet Address: 00:00:00:00:00:01

Hardware Port: Wi-Fi
Device: en0
Ethernet Address: 00:00:00:00:00:02

VLAN Configurations
===================
"""
SUMMARY = b"<dictionary> {\n  BSSID : <redacted>\n  InterfaceType : WiFi\n  SSID : %b\n  Security : WPA2\n}\n"


@pytest.mark.parametrize(
    ("summary", "network"),
    [
        (SUMMARY % b"Cafe", CAFE),
        (SUMMARY % b" Cafe : SSID : x ", Wifi(b" Cafe : SSID : x ")),
        (SUMMARY % b"<redacted>", Wifi(None, wifi_macos.HIDDEN)),
        (b"<dictionary> {\n  InterfaceType : WiFi\n}\n", Wifi(None, wifi_macos.NOT_JOINED)),
        (TransportError("ipconfig exited with code 1"), Wifi(None, "ipconfig exited with code 1")),
    ],
    ids=["joined", "odd", "redacted", "not joined", "failed"],
)
async def test_macos_queries_only_wifi_ports(summary: bytes | Exception, network: Network) -> None:
    run, asked = answering(PORTS, summary)
    found = await wifi_macos.read_macos(["en1", "en0", "awdl0"], run=run)
    assert found == {"en1": CABLE, "en0": network, "awdl0": Unknown(wifi_macos.NOT_LISTED)}
    assert asked == [wifi_macos.PORTS, (*wifi_macos.SUMMARY, "en0")]


async def test_macos_reports_unknown_if_ports_cannot_be_listed() -> None:
    run, _ = answering(TransportError("networksetup exited with code 1"))
    assert await wifi_macos.read_macos(["en0"], run=run) == {"en0": Unknown("networksetup exited with code 1")}


NETSH = "\r\n".join(
    [
        "",
        "Es sind 2 Schnittstellen auf dem System:",
        "",
        "    Name                   : WLAN",
        "    Beschreibung           : Intel(R) Wi-Fi 6 AX201 160MHz",
        "    GUID                   : 8A5F0F3E-1c2d-4e5f-8a9b-0c1d2e3f4a5b",
        "    Physische Adresse      : 00:00:00:00:00:02",
        "    Status                 : Verbunden",
        "    SSID                   : Büro",
        "    BSSID                  : 00:00:00:00:00:03",
        "    Profil                 : Cafe",
        "",
        "    Name                   : WLAN 2",
        "    Beschreibung           : USB #2",
        "    GUID                   : 00000000-0000-0000-0000-000000000001",
        "    Status                 : Getrennt",
        "",
        "    Hostnetzwerkstatus: Nicht verfügbar",
        "",
    ]
)


async def test_localized_netsh_output_is_parsed() -> None:
    joined = wifi_windows.parse_joined_untrusted(NETSH.encode("cp850"), "cp850")
    assert joined == {
        "Intel(R) Wi-Fi 6 AX201 160MHz": Wifi("Büro".encode()),
        "USB #2": Wifi(None, wifi_windows.NOT_JOINED),
    }
    run, _ = answering(NETSH.replace("ü", "u").encode())
    found = await wifi_windows.read_windows(["USB #2", "Realtek"], run=run)
    assert found == {"USB #2": Wifi(None, wifi_windows.NOT_JOINED), "Realtek": CABLE}
    failing, _ = answering(TransportError("netsh exited with code 1"))
    assert await wifi_windows.read_windows(["Realtek"], run=failing) == {"Realtek": ODD}


async def test_ethernet_stays_wired_when_netsh_is_denied(monkeypatch):
    adapters = [SimpleNamespace(nice_name="Cable", index=1), SimpleNamespace(nice_name="Radio", index=2)]
    monkeypatch.setattr(wifi_windows.ifaddr, "get_adapters", lambda: adapters)
    monkeypatch.setattr(wifi_windows, "_interface_type", {1: 6, 2: 71}.get)
    denied, _ = answering(TransportError("netsh exited with code 1"))
    assert await wifi_windows.read_windows(["Cable", "Radio"], run=denied) == {"Cable": CABLE, "Radio": ODD}
