"""Commands and the dashboard against a node that runs in an application."""

import json
import logging
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from http.cookiejar import CookieJar
from pathlib import Path
from urllib.parse import urljoin
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener

import pytest
from support.ports import free_port
from support.verbs import call, done

from meshnode import BlockingNode, ConfigError, Node
from meshnode.home.lock import EMBEDDED

LOCAL = {"listen": "127.0.0.1", "mdns_enabled": False}


@pytest.fixture
def without_control(tmp_path: Path) -> Iterator[BlockingNode]:
    with BlockingNode.open(tmp_path, port=free_port(), **LOCAL) as node:
        node.add_table("notes", {"id": "TEXT"}, {"title": "TEXT"})
        yield node


def test_commands_and_the_dashboard_use_a_node_with_control(tmp_path: Path) -> None:
    browser = build_opener(ProxyHandler({}), HTTPCookieProcessor(CookieJar()))
    with BlockingNode.open(tmp_path, name="desk", control=True, port=free_port(), **LOCAL) as node:
        node.add_table("notes", {"id": "TEXT"}, {"title": "TEXT"})
        done(tmp_path, "put", "notes", "id=n1", "title=Milk")
        assert node.table("notes").get("n1") == {"id": "n1", "title": "Milk"}
        assert f"running, process {os.getpid()}, UDP port {node.status().port}" in done(tmp_path, "status").out
        url = done(tmp_path, "dashboard", "--no-browser").out.strip()
        with browser.open(url) as login:
            (start,) = re.findall('<a href="(.*?)"', login.read().decode())
        with browser.open(urljoin(url, start)) as page:
            assert "desk" in page.read().decode()
    assert not node.home.socket_path.exists()
    assert "not running" in done(tmp_path, "status").out


def test_status_reports_a_node_without_control(without_control: BlockingNode, tmp_path: Path) -> None:
    assert f"running in an application, process {os.getpid()}" in done(tmp_path, "status").out
    assert "Connections are unknown" in done(tmp_path, "peers").err
    assert "not running" not in call(tmp_path, "doctor", "node", "links").out
    status = done(tmp_path, "status", "--output", "json").json
    assert (status["running"], status["reachable"], status["pid"]) == (True, False, os.getpid())


@pytest.mark.parametrize("command", ["put notes id=n1", "dashboard", "wait --live --timeout 600"])
def test_commands_name_the_missing_option(without_control: BlockingNode, tmp_path: Path, command: str) -> None:
    result = call(tmp_path, *command.split())
    assert result.code == 1
    assert f"process {os.getpid()}" in result.err
    assert "`control=True`" in result.err


def test_the_lock_record_of_a_killed_application_is_ignored(tmp_path: Path) -> None:
    done(tmp_path, "init")
    ended = subprocess.Popen([sys.executable, "-c", ""])
    ended.wait()
    (tmp_path / "lock").write_text(json.dumps({"pid": ended.pid, "verb": EMBEDDED, "since_ms": 0}))
    assert "not running" in done(tmp_path, "status").out


async def test_the_server_leaves_signals_and_logging_alone(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    from meshnode.control.client import ControlClient

    access, handler = logging.getLogger("uvicorn.access"), logging.NullHandler()
    monkeypatch.setattr(access, "handlers", [handler])
    monkeypatch.setattr(access, "propagate", True)
    caplog.set_level(logging.INFO)
    signals = [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)]
    async with Node.open(tmp_path, control=True, port=free_port(), **LOCAL) as node:
        assert await ControlClient.connect(node.home) is not None
        assert [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)] == signals
    assert (access.handlers, access.propagate) == ([handler], True)
    assert [record.message for record in caplog.records if record.name.startswith("uvicorn")] == []


def test_a_missing_server_is_reported_and_frees_the_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "meshnode.control.server", None)
    with pytest.raises(ConfigError, match="--hidden-import"):
        BlockingNode.open(tmp_path, control=True, port=free_port(), **LOCAL)
    BlockingNode.open(tmp_path, patience_s=0, port=free_port(), **LOCAL).close()


@pytest.mark.slow
def test_a_plain_node_imports_no_control_code(tmp_path: Path) -> None:
    code = (
        "import sys; from meshnode import BlockingNode\n"
        f"BlockingNode.open({str(tmp_path)!r}, port={free_port()}, **{LOCAL}).close(); print(*sys.modules)"
    )
    loaded = subprocess.run([sys.executable, "-c", code], check=True, capture_output=True, text=True).stdout.split()
    assert "meshnode.node.node" in loaded
    assert not {"meshnode.control", "uvicorn", "starlette", "h11", "jinja2"} & set(loaded)
