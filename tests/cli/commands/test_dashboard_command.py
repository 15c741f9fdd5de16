"""`meshnode dashboard` prints and opens a sign-in URL without putting it on a command line."""

import asyncio
import http.client
import re
import socket
import stat
import time
from pathlib import Path

import pytest
from support.command import meshnode
from support.memory_node import MemoryNode
from support.waiting import eventually

from meshnode.control.address import login_page_path
from meshnode.control.server import ControlServer, DashboardPort
from meshnode.control.web import dashboard, guard
from meshnode.errors import ConfigError
from meshnode.home.config import Config
from meshnode.home.directory import Home

BROWSER = """#!/bin/sh
printf '%s\\n' "$#" "$1" > "{seen}"
cat "${{1#file://}}" >> "{seen}"
"""


def answers(url: str) -> int:
    """Return the response that a plain HTTP client gets."""
    host, _, path = url.removeprefix("http://").partition("/")
    connection = http.client.HTTPConnection(host, timeout=60)
    try:
        connection.request("GET", f"/{path}")
        return connection.getresponse().status
    finally:
        connection.close()


async def test_url_is_printed_and_works_once(home: Home, node: MemoryNode) -> None:
    shown = await meshnode("dashboard", "--no-browser", "--output", "json", home=home.path)
    assert set(shown.json) == {"url", "expires_ms"}
    assert 0 < shown.json["expires_ms"] - time.time() * 1000 <= guard.TICKET_S * 1000
    assert re.fullmatch(r"http://127\.0\.0\.1:\d+/enter\?token=[\w-]{43}", shown.json["url"])
    again = await meshnode("dashboard", "--no-browser", home=home.path)
    assert again.out.partition("/enter")[0] == shown.json["url"].partition("/enter")[0]
    assert [await asyncio.to_thread(answers, shown.json["url"]) for _ in range(2)] == [200, 403]
    assert await asyncio.to_thread(answers, again.out.strip()) == 200
    assert not login_page_path(home.path).exists()


@pytest.mark.needs("cat")
async def test_browser_gets_the_url_in_a_private_file(home: Home, node: MemoryNode, tmp_path: Path) -> None:
    browser, seen = tmp_path / "browser", tmp_path / "seen"
    browser.write_text(BROWSER.format(seen=seen))
    browser.chmod(0o700)
    shown = await meshnode("dashboard", home=home.path, env={"BROWSER": str(browser)})
    assert (shown.code, shown.err) == (0, "")
    count, address, page = seen.read_text().split("\n", 2)
    assert (count, address) == ("1", login_page_path(home.path).as_uri())
    assert f'content="0;url={shown.out.strip()}"' in page
    assert stat.S_IMODE(login_page_path(home.path).stat().st_mode) == 0o600


@pytest.mark.needs("cat")
async def test_a_snap_browser_gets_a_file_that_is_not_hidden(
    home: Home, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    browser, seen = tmp_path / "browser", tmp_path / "seen"
    browser.write_text(BROWSER.format(seen=seen))
    browser.chmod(0o700)
    (tmp_path / "snap").mkdir()
    monkeypatch.setenv("HOME", str(tmp_path))
    async with ControlServer(MemoryNode(), home):
        shown = await meshnode("dashboard", home=home.path, env={"BROWSER": str(browser), "HOME": str(tmp_path)})
        _, address, page = seen.read_text().split("\n", 2)
        assert address.startswith(f"{tmp_path.as_uri()}/meshnode-dashboard-")
        assert shown.out.strip() in page
        file = tmp_path / address.rpartition("/")[2]
        assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert not file.exists()


async def test_url_is_printed_if_no_browser_opens(home: Home, node: MemoryNode) -> None:
    shown = await meshnode("dashboard", home=home.path, env={"BROWSER": "/bin/false", "PATH": "", "DISPLAY": ""})
    assert shown.code == 0
    assert "Open the URL" in shown.err


async def test_error_without_a_node_suggests_up(home: Home) -> None:
    shown = await meshnode("dashboard", home=home.path)
    assert (shown.code, shown.out) == (1, "")
    assert "`meshnode up`" in shown.err


async def test_dashboard_listens_only_between_first_use_and_shutdown(home: Home) -> None:
    await DashboardPort(MemoryNode(), 0, login_page_path(home.path), home.dashboard_port_path).close()
    port = DashboardPort(MemoryNode(), 0, login_page_path(home.path), home.dashboard_port_path)
    view = await port.open()
    assert await asyncio.to_thread(answers, view.url) == 200
    login_page_path(home.path).write_text("left by a verb")
    await port.close()
    assert not login_page_path(home.path).exists()
    with pytest.raises(ConnectionRefusedError):
        await asyncio.to_thread(answers, view.url)


async def test_login_file_is_removed_when_it_expires(home: Home, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dashboard, "TICKET_S", 0.05)
    login_page_path(home.path).write_text("left by a verb")
    port = DashboardPort(MemoryNode(), 0, login_page_path(home.path), home.dashboard_port_path)
    await port.open()
    await eventually(lambda: not login_page_path(home.path).exists())
    await port.close()


async def test_configured_port_is_used_or_reported_as_unavailable(home: Home) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        number = taken.getsockname()[1]
        port = DashboardPort(MemoryNode(), number, login_page_path(home.path), home.dashboard_port_path)
        with pytest.raises(ConfigError, match=f"cannot listen on TCP port {number}"):
            await port.open()
    assert f":{number}/" in (await port.open()).url
    await port.close()


async def test_the_next_node_takes_the_same_port_unless_another_program_has_it(home: Home) -> None:
    """An open page finds the restarted node on the same port. The saved port has no other effect."""

    async def opened() -> str:
        port = DashboardPort(MemoryNode(), 0, login_page_path(home.path), home.dashboard_port_path)
        url = (await port.open()).url
        assert await asyncio.to_thread(answers, url) == 200
        await port.close()
        return url.partition("/enter")[0]

    first = await opened()
    assert await opened() == first
    with socket.socket() as taken:
        taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        taken.bind(("127.0.0.1", int(first.rpartition(":")[2])))
        taken.listen()
        other = await opened()
        assert other != first
    assert await opened() == other
    for damaged in (b"", b"\xff", b"-1", b"70000", b"0"):
        home.dashboard_port_path.write_bytes(damaged)
        await opened()


async def test_dashboard_opens_if_its_port_cannot_be_saved(home: Home) -> None:
    port = DashboardPort(MemoryNode(), 0, login_page_path(home.path), home.path / "missing" / "port")
    try:
        assert await asyncio.to_thread(answers, (await port.open()).url) == 200
    finally:
        await port.close()


async def test_stale_login_file_is_removed_at_startup(tmp_path: Path) -> None:
    home = Home(tmp_path / "n", Config())
    home.prepare()
    login_page_path(home.path).write_text("left by a node that was killed")
    async with ControlServer(MemoryNode(), home):
        assert not login_page_path(home.path).exists()
