"""`doctor` in a network namespace: a container bridge, a small MTU and a disconnected interface."""

import json
import sys
from pathlib import Path

import pytest
from support.lan import Lan

pytestmark = pytest.mark.needs("root", "ip", "tc")


def looked(lan: Lan, home: Path) -> dict[str, list[tuple[str, str]]]:
    """Return the doctor's interface and mDNS findings for a host."""
    command = ["--home", str(home), "doctor", "interfaces", "mdns", "--output", "json"]
    done = lan.run(0, [sys.executable, "-m", "meshnode", *command])
    told: dict[str, list[tuple[str, str]]] = {}
    for each in json.loads(done.stdout)["findings"]:
        told.setdefault(each["check"], []).append((each["verdict"], each["found"]))
    return told


def test_interface_problems_are_reported(tmp_path: Path) -> None:
    with Lan(1) as lan:
        for command in ("link add docker0 type bridge", "address add 172.17.0.1/16 dev docker0", "link set docker0 up"):
            lan.configure(0, *command.split())
        lan.mtu(0, 1200)
        narrow = looked(lan, tmp_path)
        (warned, said), *others = narrow["interfaces"]
        assert (warned, narrow["mdns"][0][0]) == ("warn", "pass"), narrow
        assert "1200 bytes" in said
        told = {found.split(" (")[0] for verdict, found in others if verdict == "pass"}
        assert {"docker0: not used", "lo: not used"} <= told, narrow
        lan.interface_down(0)
        gone = looked(lan, tmp_path)
        assert gone["mdns"][0][0] == "warn", gone
        assert any("eth0" in said for verdict, said in gone["interfaces"] if verdict == "warn"), gone
