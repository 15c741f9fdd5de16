"""The network namespace harness: connectivity, unplugging and cleanup."""

import subprocess
import sys

import pytest
from support.lan import PREFIX, Lan, reap_orphans

pytestmark = pytest.mark.needs("root", "ip", "tc")

SAY = "import socket,sys;s=socket.create_connection((sys.argv[1],9),2)"


def namespaces() -> str:
    return subprocess.run(["ip", "netns", "list"], capture_output=True, text=True, check=True).stdout


def refused(lan: Lan, host: int, address: str) -> bool:
    """Return whether the other host is reachable, in which case its closed port refuses immediately."""
    return "ConnectionRefusedError" in lan.run(host, [sys.executable, "-c", SAY, address]).stderr


def test_hosts_reach_each_other_until_a_cable_is_pulled() -> None:
    with Lan(2) as lan:
        assert refused(lan, 0, lan.address(1))
        assert refused(lan, 0, f"{lan.link_local(1)}%eth0")
        lan.cut(1)
        assert not refused(lan, 0, lan.address(1))
        lan.mend(1)
        assert refused(lan, 0, lan.address(1))


def test_processes_and_namespaces_are_always_cleaned_up() -> None:
    lan = Lan(2)
    started: list[subprocess.Popen[bytes]] = []

    def fail() -> None:
        with lan:
            started.append(lan.popen(0, ["sleep", "1000"]))
            assert lan.namespace(0) in namespaces()
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail()
    assert started[0].poll() is not None
    assert lan.namespace(0) not in namespaces()
    lan.close()


def test_only_namespaces_of_dead_runs_are_removed() -> None:
    gone = subprocess.Popen(["true"])
    gone.wait()
    orphan = f"{PREFIX}-{gone.pid}-abc-0"
    subprocess.run(["ip", "netns", "add", orphan], check=True)
    with Lan(1, wired=False) as lan:
        reap_orphans()
        assert orphan not in namespaces()
        assert lan.namespace(0) in namespaces()
