"""Interface selection for discovery, and the reasons given for skipped interfaces (protocol §11)."""

import shutil
from ipaddress import ip_interface
from pathlib import Path

import pytest

from meshnode.errors import TransportError
from meshnode.home.config import Config
from meshnode.home.interfaces import reachable_addresses
from meshnode.net.host import adapters
from meshnode.net.host.adapters import linux_device, local_interfaces, loopback_selection, selection_at
from meshnode.net.host.interfaces import (
    ALLOW,
    DENY,
    UNKNOWN,
    Device,
    Interface,
    Rules,
    Selection,
    select,
    virtual_reason,
)

CARD, TUNNEL = Device(card=True), Device(tunnel=True)


def interface(name: str, index: int, *addresses: str, device: Device = UNKNOWN) -> Interface:
    return Interface(name, index, tuple(ip_interface(address) for address in addresses), device)


LO = interface("lo", 1, "127.0.0.1/8", "::1/128")
ETH = interface("eth0", 2, "192.168.1.10/24", "fe80::1/64")
WIFI = interface("wlan0", 3, "10.0.0.7/24")
DOCKER = interface("docker0", 4, "172.17.0.1/16")
WG = interface("wg0", 5, "10.8.0.2/24")
ALL = (LO, WG, DOCKER, WIFI, ETH)


def used(selected: Selection) -> list[str]:
    return [one.name for one in selected.used]


def test_real_interfaces_are_used_and_virtual_ones_are_skipped_with_the_reason() -> None:
    selected = select(ALL)
    assert used(selected) == ["eth0", "wlan0"]
    assert dict(selected.skipped) == {
        "docker0": "a container network, judging by its name; add it to `allow_interfaces` to use it",
        "wg0": "a tunnel, judging by its name; add it to `allow_interfaces` to use it",
    }
    assert selected.spare == (LO,)


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        (Rules(allow=("wlan0",)), ["wlan0"]),
        (Rules(allow=("e*", "wg?")), ["eth0", "wg0"]),
        (Rules(allow=("*",)), ["eth0", "wlan0", "docker0", "wg0"]),
        (Rules(allow=("*",), deny=("docker*", "wg0")), ["eth0", "wlan0"]),
        (Rules(deny=("wl*",)), ["eth0"]),
        (Rules(allow=("eth0",), deny=("eth0",)), ["lo"]),
        (Rules(allow=("ETH0",)), ["lo"]),
        (Rules(deny=("*",)), []),
        (Rules(allow=("lo",)), ["lo"]),
    ],
    ids=lambda value: repr(value) if isinstance(value, Rules) else "",
)
def test_rules_select_interfaces_and_deny_wins(rules: Rules, expected: list[str]) -> None:
    selected = select(ALL, rules)
    assert used(selected) == expected
    assert {one.name for one in ALL} == {*expected, *dict(selected.skipped), *(one.name for one in selected.spare)}


def test_reasons_name_the_setting() -> None:
    skipped = dict(select(ALL, Rules(("eth0",), ("wlan0",))).skipped)
    assert skipped["wlan0"] == "listed in `deny_interfaces`"
    assert skipped["docker0"] == "not listed in `allow_interfaces`"


def test_an_extra_exclusion_overrides_allow() -> None:
    selected = select(ALL, Rules(allow=("wlan0",))).without({"wlan0": "its Wi-Fi is not trusted"})
    assert used(selected) == ["lo"]
    assert dict(selected.skipped)["wlan0"] == "its Wi-Fi is not trusted"


def test_loopback_is_used_only_where_nothing_else_is_left() -> None:
    assert used(select((LO, DOCKER))) == ["lo"]
    assert select((LO, DOCKER)).spare == ()
    assert used(select((LO, ETH))) == ["eth0"]
    assert select(()) == Selection(())


def test_an_unmatched_pattern_is_reported_with_the_available_interfaces() -> None:
    selected = select(ALL, Rules(allow=("nosuch", "eth?"), deny=("wlan9",)))
    assert used(selected) == ["eth0"]
    there = "(available: eth0, wlan0, docker0, wg0, lo)"
    assert selected.describe_unmatched(ALLOW) == f"no interface matches nosuch in `allow_interfaces` {there}"
    assert (
        selected.without({"eth0": "x"})
        .describe_unmatched(DENY)
        .startswith("no interface matches wlan9 in `deny_interfaces`")
    )
    assert select(ALL, Rules(allow=("eth0",))).describe_unmatched(ALLOW) == ""


def test_a_down_card_without_an_address_is_reported() -> None:
    bare = Interface("eth9", 9, (), CARD, up=False)
    assert (bare.loopback, used(select((LO, bare))), select((LO, bare)).skipped) == (False, ["lo"], ())
    assert select((LO, bare)).unplugged
    assert not select((LO, bare, ETH)).unplugged
    assert not select((LO, DOCKER)).unplugged
    assert not select((LO,)).unplugged


def test_only_down_cards_are_listed_without_an_address(monkeypatch: pytest.MonkeyPatch) -> None:
    devices = {"lan1": Device(up=False), "lan2": Device(up=True), "ifb0": Device(up=False), "x": Device(True, up=False)}
    monkeypatch.setattr(adapters.socket, "if_nameindex", lambda: list(enumerate(devices, 900)))
    assert {one.name for one in local_interfaces(lambda name, _: devices.get(name, UNKNOWN)) if not one.addresses} == {
        "lan1",
        "x",
    }


def test_a_vpn_is_a_network_change_but_a_container_is_not() -> None:
    before = select((LO, ETH)).networks
    assert select((LO, ETH, interface("veth12", 9, "fe80::9/64"))).networks == before
    assert select((LO, ETH, WG)).networks != before


def test_bridge_equality_ignores_its_ports() -> None:
    ports = (("eth0", CARD), ("tap1", TUNNEL))
    bridge = interface("br0", 6, "192.168.1.2/24", device=Device(bridge=True, ports=ports))
    assert bridge == interface("br0", 6, "192.168.1.2/24", device=Device(bridge=True, ports=ports[:1]))


@pytest.mark.parametrize(
    ("name", "device", "expected"),
    [
        ("eth0", TUNNEL, ""),  # a container's only uplink, of any type
        ("enp3s0", UNKNOWN, ""),
        ("wlp2s0", UNKNOWN, ""),
        ("office", UNKNOWN, ""),
        ("office", TUNNEL, "a tunnel"),
        ("tun0", CARD, ""),
        ("br0", Device(bridge=True, ports=(("eth0", CARD), ("tap1", TUNNEL))), ""),  # a NAS or VM host
        ("br-lan", Device(bridge=True, ports=(("lan1", CARD),)), ""),  # a router
        ("vmbr1", Device(bridge=True, ports=(("tap0", TUNNEL), ("x", TUNNEL))), "a bridge with only virtual ports"),
        ("br0", Device(bridge=True, ports=(("veth1", UNKNOWN),)), "a bridge with only virtual ports"),
        ("br0", Device(bridge=True, ports=(("eth0", UNKNOWN),)), ""),  # in a container
        ("br-0123", Device(bridge=True, ports=(("veth1", UNKNOWN),)), "a container network, judging by its name"),
        ("br0", Device(bridge=True), "a bridge with no ports"),
        ("virbr0", UNKNOWN, "a virtual machine network, judging by its name"),
        ("utun3", UNKNOWN, "a tunnel, judging by its name"),
        ("ztabcdefgh", UNKNOWN, "a tunnel, judging by its name"),
        ("Hyper-V Virtual Ethernet Adapter #2", UNKNOWN, "a virtual machine network, judging by its name"),
        ("Microsoft Hyper-V Network Adapter", UNKNOWN, ""),  # a guest's only card
        ("Cisco AnyConnect Virtual Miniport Adapter for Windows x64", UNKNOWN, "a tunnel, judging by its name"),
        ("ZeroTier Virtual Port", UNKNOWN, "a tunnel, judging by its name"),
        ("feth1234", UNKNOWN, "a tunnel, judging by its name"),
        ("awdl0", UNKNOWN, "a link between Apple devices, judging by its name"),
        ("bridge100", UNKNOWN, "a virtual machine network, judging by its name"),
        ("bridge0", UNKNOWN, ""),  # Thunderbolt
        ("ppp0", UNKNOWN, "a tunnel, judging by its name"),
    ],
    ids=str,
)  # fmt: skip
def test_virtual_interface_detection(name: str, device: Device, expected: str) -> None:
    assert virtual_reason(name, device) == expected


# --- Linux sysfs


class Sysfs:
    """A fake /sys/class/net."""

    def __init__(self, root: Path) -> None:
        self.root = root

    def add(self, name: str, *, index: int = 1, kind: str = "", below: tuple[str, ...] = (), **files: str) -> None:
        path = self.root / name
        path.mkdir()
        (path / "ifindex").write_text(f"{index}\n")
        (path / "uevent").write_text(f"{f'DEVTYPE={kind}' if kind else ''}\nINTERFACE={name}\n")
        for file, text in {"type": "1", **files}.items():
            (path / file).write_text(text)
        for each in below:
            (path / f"lower_{each}").mkdir()

    def look(self, name: str, index: int = 1) -> Device:
        return linux_device(name, index, self.root)


@pytest.fixture
def sysfs(tmp_path: Path) -> Sysfs:
    return Sysfs(tmp_path)


def test_cards_tunnels_and_bridges_are_told_apart(sysfs: Sysfs) -> None:
    sysfs.add("eth0", device="")
    sysfs.add("tap0", tun_flags="0x1002")
    sysfs.add("wg", type="65534", kind="wireguard")
    sysfs.add("br0", kind="bridge", below=("eth0", "tap0"))
    sysfs.add("veth1")
    assert [sysfs.look(name) for name in ("eth0", "tap0", "wg", "veth1")] == [CARD, TUNNEL, TUNNEL, UNKNOWN]
    assert sysfs.look("br0") == Device(bridge=True, ports=(("eth0", CARD), ("tap0", TUNNEL)))


@pytest.mark.parametrize(("state", "up"), [("up", True), ("unknown", True), ("lowerlayerdown", False), ("down", False)])
def test_an_unplugged_cable_is_detected_although_addresses_remain(sysfs: Sysfs, state: str, up: bool) -> None:
    sysfs.add("eth0", operstate=state)
    seen = local_interfaces(lambda name, index: sysfs.look("eth0"))
    assert {one.up for one in seen} == {up}
    assert (seen == local_interfaces(lambda name, index: UNKNOWN)) == up


def test_a_card_is_found_behind_vlans_and_bonds_and_not_behind_a_vxlan(sysfs: Sysfs) -> None:
    sysfs.add("eth0", device="")
    sysfs.add("bond0", kind="bond", below=("eth0",))
    sysfs.add("bond0.7", kind="vlan", below=("bond0",))
    sysfs.add("flannel.1", kind="vxlan", below=("eth0",))
    assert sysfs.look("bond0.7") == CARD
    assert sysfs.look("flannel.1") == UNKNOWN


def test_cyclic_lower_devices_terminate(sysfs: Sysfs) -> None:
    sysfs.add("a", kind="vlan", below=("b",))
    sysfs.add("b", kind="vlan", below=("a",))
    assert sysfs.look("a") == UNKNOWN


def test_missing_or_foreign_sysfs_gives_an_unknown_device(sysfs: Sysfs) -> None:
    assert sysfs.look("eth0") == UNKNOWN
    sysfs.add("eth0", index=7, device="")
    assert sysfs.look("eth0", 2) == UNKNOWN
    shutil.rmtree(sysfs.root / "eth0")
    (sysfs.root / "eth0").mkdir()
    (sysfs.root / "eth0" / "ifindex").write_bytes(b"\xff")
    assert sysfs.look("eth0", 7) == UNKNOWN


def test_this_machine_has_loopback_and_uses_it_last() -> None:
    assert any(one.loopback for one in local_interfaces())
    assert all(one.loopback for one in loopback_selection().used)
    assert loopback_selection().used


def test_a_listen_address_allows_its_interface_unless_denied(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(adapters, "local_interfaces", lambda: ALL)
    assert used(selection_at("::")) == ["eth0", "wlan0"]
    (found,) = selection_at("10.8.0.2", Rules(allow=("eth0",))).used
    assert (found.name, [str(one) for one in found.addresses]) == ("wg0", ["10.8.0.2/24"])
    assert selection_at("10.8.0.2", Rules(deny=("wg0",))).used == ()
    assert selection_at("127.0.0.1").used[0].name == "lo"
    assert selection_at("192.0.2.1") == Selection(())


@pytest.mark.parametrize(
    "fault",
    [
        OSError(24, "Too many open files"),
        UnicodeDecodeError("utf-8", b"br\xe9", 2, 3, "unexpected end of data"),
        AssertionError("sockaddr_to_ip returned None"),
    ],
    ids=["no-file", "name", "netmask"],
)
def test_a_failure_to_list_interfaces_raises_transport_error(fault: Exception, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail() -> None:
        raise fault

    monkeypatch.setattr("ifaddr.get_adapters", fail)
    with pytest.raises(TransportError, match="cannot list network interfaces"):
        local_interfaces()


def test_an_invite_has_a_vpn_address_unless_a_setting_excludes_it(monkeypatch) -> None:
    hosts = {"eth0": "192.168.1.5/24", "wg0": "10.8.0.1/24", "docker0": "172.17.0.1/16"}
    every = [Interface(name, 1, (ip_interface(host),)) for name, host in hosts.items()]
    monkeypatch.setattr("meshnode.home.interfaces.selection_at", lambda _host, rules: select(every, rules))
    assert reachable_addresses(Config(), 1) == ["192.168.1.5:1", "10.8.0.1:1"]
    for config in Config(deny_interfaces=["wg*"]), Config(allow_interfaces=["eth0"]):
        assert reachable_addresses(config, 1) == ["192.168.1.5:1"]
