"""Hyperswarm's settings, options and missing software. No test here starts a Hyperswarm process (protocol §7.8)."""

import asyncio
import json
import os
import plistlib
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace
from support.lan_mesh import eventually
from support.nodes import loopback

from meshnode import Node
from meshnode.cli.main import main
from meshnode.errors import UsageError
from meshnode.home.config import Config, setting_error
from meshnode.home.config_file import change_settings
from meshnode.model.site import mesh_tag
from meshnode.net.hyperswarm import installation
from meshnode.net.hyperswarm.endpoint import topic_of
from meshnode.net.hyperswarm.forwarder import Forwarder

ROOT = Path(__file__).parents[2]
PRIVATE = ["127.0.0.1:9"]


@pytest.fixture
def programs(tmp_path, monkeypatch):
    """Hide the installed software. Programs added to the returned set appear to be installed, but cannot be run."""
    names = set()
    monkeypatch.setattr(installation.shutil, "which", lambda name: str(tmp_path / name) if name in names else None)
    monkeypatch.setattr(installation.platformdirs, "user_data_path", lambda *_, **__: tmp_path / "data")
    monkeypatch.delenv("NODE_PATH", raising=False)
    return names


def package_in(folder, version):
    (folder / "hyperswarm").mkdir(parents=True)
    (folder / "hyperswarm" / "package.json").write_text(json.dumps({"version": version}))
    return folder / "hyperswarm"


def test_it_is_off_by_default():
    assert (Config().transports, Config().hyperswarm_bootstrap) == (["quic"], [])


@pytest.mark.parametrize("node", ["host", "host:0", "[::1]:5", "a@b:5", " host:5", "", "host:5\n"])
def test_a_bad_bootstrap_node_is_refused(node):
    assert "hyperswarm_bootstrap" in setting_error("hyperswarm_bootstrap", ["DHT.example:49737", node])
    assert setting_error("hyperswarm_bootstrap", ["DHT.example:49737", "192.0.2.1:5"]) is None


@pytest.mark.parametrize(("bootstrap", "passed"), [([], {}), (PRIVATE, {"bootstrap": PRIVATE})])
def test_the_bootstrap_setting_replaces_the_public_nodes(bootstrap, passed):
    options = Forwarder(bytes(32), bootstrap, lambda batch: None, lambda: None).options
    assert options["swarm"] == passed
    assert set(options) == {"topic", "seed", "swarm", "limits"}


def test_the_topic_is_fixed_and_unrelated_to_the_public_tag():
    mesh_id = bytes(range(16))
    assert topic_of(mesh_id).hex() == "0ce4e552d013d6b9c03bc33b21eb818a3184010686a22161cfc80e17ba860766"
    assert mesh_tag(mesh_id) not in topic_of(mesh_id)


def test_the_package_is_found_on_node_path_and_then_in_the_data_folder(programs, tmp_path, monkeypatch):
    programs.add("node")
    package_in(tmp_path / "newer", "40.0.0")
    monkeypatch.setenv("NODE_PATH", os.pathsep.join(["", str(tmp_path / "newer"), str(tmp_path / "right")]))
    assert str(installation.missing_software()).endswith(
        f'run `npm install --prefix "{tmp_path / "data"}" hyperswarm@4`'
    )
    installed = package_in(tmp_path / "data" / "node_modules", "4.1.0")
    assert installation.locate()[1] == installed
    named = package_in(tmp_path / "right", "4.17.2")
    assert installation.locate()[1] == named


def node_js_in(folder):
    folder.mkdir(parents=True)
    (folder / "node").touch(0o700)
    return str(folder / "node")


@pytest.mark.needs("posix")
def test_a_service_finds_the_shells_node_js_or_else_nvms_newest(tmp_path, monkeypatch, capsys):
    node, package = node_js_in(tmp_path / "brew"), package_in(tmp_path / "modules", "4.1.0")
    in_nvm = [node_js_in(tmp_path / "nvm/versions/node" / version / "bin") for version in ("v8.17.0", "v22.1.0")]
    change_settings(tmp_path / "config.toml", {"transports": ["hyperswarm"], "hyperswarm_bootstrap": PRIVATE})
    monkeypatch.delenv("NODE", raising=False)
    monkeypatch.setenv("PATH", str(tmp_path / "brew"))
    monkeypatch.setenv("NODE_PATH", str(package.parent))
    assert main(["--home", str(tmp_path), "service", "install", "--print", "--manager", "launchd"]) == 0
    recorded = plistlib.loads(capsys.readouterr().out.encode())["EnvironmentVariables"]

    for name, value in ({"PATH": "", "NODE_PATH": "", "NVM_DIR": str(tmp_path / "nvm")} | recorded).items():
        monkeypatch.setenv(name, value)
    assert installation.locate() == (node, package)
    os.remove(node)
    assert installation.locate() == (in_nvm[1], package)


def test_the_checks_install_the_supported_version():
    assert f" hyperswarm@{installation.MAJOR_VERSION}\n" in (ROOT / ".ci" / "setup.sh").read_text()


async def test_without_node_js_the_node_runs_and_gives_the_command(programs, tmp_path):
    programs.add("dnf")
    config = replace(loopback(), transports=["quic", "hyperswarm"], hyperswarm_bootstrap=PRIVATE)
    async with Node(tmp_path / "home", config=config) as node:

        async def has_failed():
            return (await node.status()).hyperswarm != "connecting"

        await eventually(has_failed)
        status = await node.status()
        assert status.port
        assert "`sudo dnf install nodejs npm`, then run `npm install" in status.hyperswarm
        (finding,) = (await node.doctor(checks=["hyperswarm"])).findings
        assert finding.found == "Node.js is not on PATH"
        assert finding.todo.startswith("run `sudo dnf install nodejs npm`")


async def test_status_gives_the_command_while_the_node_is_stopped(programs, tmp_path, capsys):
    programs.add("node")
    async with Node(tmp_path / "home", config=loopback()):
        pass
    settings = {"transports": ["quic", "hyperswarm"], "hyperswarm_bootstrap": PRIVATE}
    change_settings(tmp_path / "home" / "config.toml", settings)
    assert await asyncio.to_thread(main, ["--home", str(tmp_path / "home"), "status"]) == 0
    assert "is not installed: run `npm install" in capsys.readouterr().out


async def test_a_process_that_fails_is_reported(programs, tmp_path, monkeypatch):
    # Python stands in for a Node.js that cannot run the script.
    monkeypatch.setattr("meshnode.net.hyperswarm.forwarder.locate", lambda: (sys.executable, tmp_path))
    config = replace(loopback(), transports=["hyperswarm"], hyperswarm_bootstrap=PRIVATE)
    async with Node(tmp_path / "home", config=config) as node:

        async def has_failed():
            return "process ended" in (await node.status()).hyperswarm

        await eventually(has_failed)
        with pytest.raises(UsageError, match="cannot pair through Hyperswarm"):
            await node.invite()


async def test_doctor_says_that_the_setting_needs_a_restart(programs, tmp_path):
    async with Node(tmp_path / "home", config=loopback()) as node:
        await node.set_config({"transports": ["quic", "hyperswarm"], "hyperswarm_bootstrap": PRIVATE})
        (finding,) = (await node.doctor(checks=["hyperswarm"])).findings
        assert (finding.found, finding.todo) == ("off, but `transports` has changed", "restart the node to apply it")
