"""Nearby pairing through the CLI on two LAN hosts, without configured addresses (protocol §10.4, §11)."""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.lan import Lan
from support.manual import blocks, read
from support.nodes import PATIENCE_S, Process

pytestmark = pytest.mark.needs("root", "ip", "tc", "nft")

HOST, GUEST = 0, 1
FIREWALL = """
    table inet firewall {
        chain input {
            type filter hook input priority 0; policy drop;
            iif lo accept; ct state established,related accept; meta l4proto ipv6-icmp accept;
            udp dport { %s } accept;
        }
    }
"""


@pytest.fixture
def lan() -> Iterator[Lan]:
    """Two hosts whose firewalls allow only the ports that the guide names."""
    (ports,) = re.findall(r"ufw allow (\S+)/udp", read("docs/getting-started.md"))
    with Lan(2) as made:
        for host in HOST, GUEST:
            subprocess.run([*made.enter(host), "nft", "-f", "-"], input=FIREWALL % ports, text=True, check=True)
        yield made


def start(lan: Lan, host: int, home: Path, *arguments: str) -> subprocess.Popen[str]:
    """Start a command whose prompts the test answers."""
    command = [sys.executable, "-u", "-m", "meshnode", "--home", str(home), *arguments]
    pipe = subprocess.PIPE
    return lan.popen(host, command, stdin=pipe, stdout=pipe, stderr=pipe, text=True)


def question(program: subprocess.Popen[str]) -> str:
    """Read the output up to the end of the prompt."""
    assert program.stderr is not None
    text = ""
    while not text.endswith("[y/N] "):
        piece = program.stderr.read(1)
        assert piece, f"it ended without a question: {text}"
        text += piece
    return text


def answer(program: subprocess.Popen[str], word: str) -> tuple[int, str, str]:
    out, err = program.communicate(word + "\n", timeout=PATIENCE_S)
    return program.returncode, out, err.strip()


def digits(text: str) -> str:
    return "".join(each for each in text.rpartition("same digits, ")[2] if each.isdigit())


def look(lan: Lan, home: Path) -> list[dict[str, object]]:
    """Run `meshnode nearby` on the guest until it finds a device or runs out of attempts."""
    for _ in range(10):
        command = [
            sys.executable,
            "-m",
            "meshnode",
            "--home",
            str(home),
            "nearby",
            "--seconds",
            "2",
            "--output",
            "json",
        ]
        seen: list[dict[str, object]] = json.loads(lan.run(GUEST, command, timeout=PATIENCE_S).stdout)
        if seen:
            return seen
    raise AssertionError("nobody was seen")


async def test_matching_codes_pair_the_devices(tmp_path: Path, lan: Lan) -> None:
    desk, lap = tmp_path / "desk", tmp_path / "lap"
    async with Process(desk, "--name", "Desk", before=["ip", "netns", "exec", lan.namespace(HOST)]) as node:
        opening = start(lan, HOST, desk, "nearby", "--open")
        (seen,) = look(lan, lap)
        status = await node.client.status()
        assert (seen["name"], seen["site"], seen["mesh_tag"]) == ("Desk", status.site, status.mesh_tag)
        assert not lap.exists()  # browsing creates no home
        pairing = start(lan, GUEST, lap, "pair", "desk", "--name", "Lap")
        here, there = question(opening), question(pairing)
        assert len(digits(here)) == 6
        assert digits(here) == digits(there)
        assert here.startswith("'Lap' (")
        assert there.splitlines()[-1].startswith("Does 'Desk' show the same digits")
        assert pairing.stdin is not None
        pairing.stdin.write("y\n")
        pairing.stdin.flush()
        code, out, err = answer(opening, "y")
        assert (code, err) == (0, "")
        assert out.endswith("joined.\n")
        joined, _ = pairing.communicate(timeout=PATIENCE_S)
        assert pairing.returncode == 0
        assert f"admitted by 'Desk' ({status.short})" in joined
        assert [peer.name for peer in await node.client.peers()] == ["Lap"]
        assert (await node.client.nearby()).state == "joined"


async def test_a_user_can_decline_a_mismatched_code(tmp_path: Path, lan: Lan) -> None:
    desk, lap = tmp_path / "desk", tmp_path / "lap"
    async with Process(desk, "--name", "Desk", before=["ip", "netns", "exec", lan.namespace(HOST)]) as node:
        opening = start(lan, HOST, desk, "nearby", "--open")
        short = str(look(lan, lap)[0]["short"])
        pairing = start(lan, GUEST, lap, "pair", short, "--name", "Lap")
        question(pairing)
        question(opening)
        code, _, err = answer(opening, "n")
        assert code == 1
        assert err.endswith("no device joined: declined here; run `meshnode nearby --open` to try again")
        # The prompt is now obsolete, so the command exits without waiting for Enter.
        code, _, err = pairing.wait(PATIENCE_S), *pairing.communicate(timeout=PATIENCE_S)
        assert (code, err.strip().splitlines()[-1]) == (1, "meshnode: declined at the other device")
        assert await node.client.peers() == []


async def test_an_interrupt_closes_pairing_mode(tmp_path: Path, lan: Lan) -> None:
    desk = tmp_path / "desk"
    async with Process(desk, "--name", "Desk", before=["ip", "netns", "exec", lan.namespace(HOST)]) as node:
        opening = start(lan, HOST, desk, "nearby", "--open")
        assert (await node.client.nearby(seen="closed", timeout_s=PATIENCE_S)).state == "open"
        assert opening.stdout is not None
        opening.stdout.readline()
        opening.send_signal(2)
        opening.wait(PATIENCE_S)
        assert opening.returncode == 130
        assert (await node.client.nearby(seen="open", timeout_s=PATIENCE_S)).state == "closed"


def test_the_guides_application_pairs_syncs_and_removes_a_device(tmp_path: Path, lan: Lan) -> None:
    (source,) = blocks("docs/building.md", "py")

    def launch(host: int, name: str) -> subprocess.Popen[str]:
        code = source.replace('app="shopping"', f'app="shopping", name="{name}", port=4747')
        command = ["timeout", str(4 * PATIENCE_S), sys.executable, "-u", "-c", code]
        env, pipe = {"XDG_DATA_HOME": str(tmp_path / name)}, subprocess.PIPE
        return lan.popen(host, command, env=env, stdin=pipe, stdout=pipe, text=True)

    def enter(program: subprocess.Popen[str], *lines: str) -> None:
        print(*lines, sep="\n", file=program.stdin, flush=True)

    def shown(program: subprocess.Popen[str], text: str) -> str:
        for line in program.stdout or ():
            assert not line.startswith("Pairing ")  # failed, timed out or was refused
            if text in line:
                return line
        raise AssertionError(f"it ended without showing {text}")

    desk, lap = launch(HOST, "desk"), launch(GUEST, "lap")
    enter(desk, "add Milk", "invite")
    enter(lap, "add Bread", "join")
    assert digits(shown(lap, "Does desk show")) == digits(shown(desk, "Does lap show"))
    for program in desk, lap:
        enter(program, "yes")
    for program in desk, lap:
        shown(program, "[{'name': 'Bread'}, {'name': 'Milk'}]")
    enter(desk, "resolve", "remove lap")
    shown(lap, "This device is retired")
