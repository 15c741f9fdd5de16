"""Finding an open device by name or id (protocol §10.4, §11)."""

import asyncio

import pytest

from meshnode.errors import PairingError, UsageError
from meshnode.home.config import Config
from meshnode.mesh.pairing import nearby_guest
from meshnode.mesh.pairing.nearby_guest import Nearby
from meshnode.net.mdns.announcement_cache import DiscoveredSite

ONE, TWO = b"\x01" * 16, b"\x02" * 16


def seen(site: bytes, name: str, port: int = 4748) -> DiscoveredSite:
    return DiscoveredSite(site, bytes(8), 4747, ("192.0.2.1",), b"att", False, b"", port, name)


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nearby_guest, "SETTLE_S", 0.05)


async def test_a_device_is_found_by_name_short_id_or_site_id(monkeypatch: pytest.MonkeyPatch) -> None:
    nearby = Nearby()
    nearby._on_sighting(seen(ONE, "Desk"))
    nearby._on_sighting(seen(TWO, "lap"))
    for named in ("desk", "DESK", "01010101", "01" * 16):
        assert (await nearby.find(named, 5.0)).site == ONE
    assert [(each.name, each.addresses) for each in nearby.devices()] == [
        ("Desk", ["192.0.2.1:4748"]),
        ("lap", ["192.0.2.1:4748"]),
    ]


async def test_devices_with_the_same_name_need_an_id() -> None:
    nearby = Nearby()
    nearby._on_sighting(seen(ONE, "desk"))
    nearby._on_sighting(seen(TWO, "Desk"))
    with pytest.raises(UsageError, match=r"several .* 'desk': .*\(01010101, 02020202\)"):
        await nearby.find("desk", 5.0)
    assert (await nearby.find("02020202", 5.0)).site == TWO


async def test_a_late_duplicate_name_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nearby_guest, "SETTLE_S", 5.0)
    nearby = Nearby()
    nearby._on_sighting(seen(ONE, "desk"))
    finding = asyncio.create_task(nearby.find("desk", 5.0))
    await asyncio.sleep(0)
    assert not finding.done()
    nearby._on_sighting(seen(TWO, "desk"))
    with pytest.raises(UsageError, match="several nearby devices"):
        await finding


async def test_a_name_that_poses_as_an_id_does_not_win() -> None:
    nearby = Nearby()
    nearby._on_sighting(seen(ONE, "02020202"))
    nearby._on_sighting(seen(TWO, "lap"))
    assert (await nearby.find("02020202", 5.0)).site == TWO


async def test_a_device_that_appears_during_the_search_is_found() -> None:
    nearby = Nearby()
    finding = asyncio.create_task(nearby.find("desk", 5.0))
    await asyncio.sleep(0)
    nearby._on_sighting(seen(ONE, "desk", port=0))  # announced, but not open for pairing
    await asyncio.sleep(0)
    assert nearby.devices() == []
    nearby._on_sighting(seen(ONE, "desk"))
    assert (await finding).site == ONE


async def test_the_not_found_error_lists_open_devices() -> None:
    nearby = Nearby()
    nearby._on_sighting(seen(ONE, "desk"))
    with pytest.raises(PairingError, match=r"no device named 'nas' is open .*\(open: 'desk'\).*`meshnode nearby"):
        await nearby.find("nas", 0.05)
    nearby._on_gone(ONE)
    with pytest.raises(PairingError, match=r"\(starting\)"):
        await nearby.find("desk", 0.05)


async def test_the_not_found_error_mentions_disabled_mdns() -> None:
    async with Nearby.looking(Config(mdns_enabled=False)) as nearby:
        with pytest.raises(PairingError, match="`mdns_enabled` is off"):
            await nearby.find("desk", 0.0)
