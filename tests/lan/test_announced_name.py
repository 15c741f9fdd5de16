"""A stranger on the network learns a device's name only while it is open to pairing (protocol §11)."""

import pytest
from support.lan import DEVICE, Lan
from support.launch import launch
from support.nodes import Process, free_port, pair_of_homes

pytestmark = pytest.mark.needs("root", "ip", "tc")

NAME = "kim-millers-laptop"


async def test_no_packet_has_the_name_unless_pairing_is_open(tmp_path):
    ports = free_port(), free_port()
    homes = await pair_of_homes(tmp_path, ports)
    with Lan(2) as lan:
        stranger = launch(lan, 1, "listener", interface=DEVICE, address=lan.address(1))

        def packets_until(is_last):
            first = len(stranger.seen)
            stranger.until(is_last)
            return "".join(line["text"] for line in stranger.seen[first:])

        def is_announcement(line):
            return line.get("given") and "att=" in line["text"]

        async with Process(homes[0], "--name", NAME, before=["ip", "netns", "exec", lan.namespace(0)]) as lap:
            assert NAME not in packets_until(is_announcement)
            await lap.client.nearby_open()
            stranger.until(lambda line: NAME in line.get("text", ""))
            await lap.client.nearby_close()
            stranger.until(lambda line: is_announcement(line) and "near=" not in line["text"])
            await lap.client.set_config({"mdns_enabled": False})
            assert NAME not in packets_until(lambda line: line.get("taken"))
