"""The settings and invites of iroh. No test here binds an iroh endpoint."""

import importlib
import sys
from dataclasses import replace
from unittest.mock import AsyncMock, MagicMock, Mock, patch

import pytest
from support.separate import separate

from meshnode import Config, Node, join
from meshnode.admin.doctor.context import DiagnosticContext
from meshnode.admin.doctor.network import check_iroh
from meshnode.codec import cbor
from meshnode.errors import ConfigError, InviteError, MalformedError, PairingError
from meshnode.home.config import with_settings
from meshnode.home.config_file import change_settings
from meshnode.home.iroh_settings import iroh_options
from meshnode.mesh.pairing import invite_format
from meshnode.mesh.pairing.invite_format import Invite, parse_invite_untrusted
from meshnode.model.iroh_address import IrohAddress, parse_iroh_address_untrusted
from meshnode.net.host.addresses import parse_peer
from meshnode.runtime.storage import wall_ms
from meshnode.util.private_files import write_private

pytestmark = pytest.mark.needs("iroh")

BOTH = ["quic", "iroh"]
ADDRESS = IrohAddress(bytes(range(32)), "https://relay.example./", ("192.0.2.1:9", "[2001:db8::1]:9"))
INVITE = Invite(bytes(16), bytes(16), bytes(32), bytes(16), (), 1)


@pytest.fixture
def library():
    return importlib.import_module("meshnode.net.iroh.library")


@pytest.fixture
def without_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "iroh", None)


@pytest.mark.parametrize(
    "values",
    [
        {"transports": []},
        {"transports": ["tcp"]},
        {"transports": ["iroh", "iroh"]},
        {"iroh_relays": ["relay.example"]},
        {"iroh_relays": ["https://relay.example:0"]},
        {"iroh_relays": ["https://user:hunter2@relay.example"]},
        {"iroh_relays": ["public"] * 17},
        {"iroh_relay_token_file": "hunter2"},
        {"peers": ["iroh:abc"]},
    ],
)
def test_invalid_settings_are_refused(values):
    with pytest.raises(ConfigError, match=next(iter(values))) as refusal:
        with_settings(Config(), values)
    assert "hunter2" not in str(refusal.value)


async def test_enabling_iroh_without_the_extra_saves_nothing(tmp_path, without_extra):
    with pytest.raises(ConfigError, match=r"meshnode\[iroh\]"):
        Node.open(tmp_path / "new", transports=BOTH)
    async with separate(tmp_path / "a") as node:
        before = node.home.config_path.read_bytes()
        for change in (node.set_config({"transports": BOTH}), node.apply_config('transports = ["iroh"]')):
            with pytest.raises(ConfigError, match=r"meshnode\[iroh\]"):
                await change
        assert node.home.config_path.read_bytes() == before


async def test_a_home_that_lost_the_extra_reports_it_and_can_be_repaired(tmp_path, without_extra):
    async with separate(tmp_path / "a") as node:
        path = node.home.config_path
    path.write_text('transports = ["quic", "iroh"]\n')
    with pytest.raises(ConfigError, match=r"meshnode\[iroh\]"):
        await separate(tmp_path / "a").__aenter__()
    change_settings(path, {"transports": ["quic"]})
    async with separate(tmp_path / "a") as node:
        assert (await node.status()).online


@pytest.mark.parametrize("discovery", [False, True])
@pytest.mark.parametrize("relays", [[], ["https://own.example"], Config().iroh_relays])
def test_only_the_configured_servers_are_given_to_iroh(library, monkeypatch, relays, discovery):
    fake = MagicMock()
    fake.RelayMode.default_mode().relay_map().urls.return_value = ["https://public.example"]
    monkeypatch.setattr(library, "iroh", fake)
    builder = library._builder(iroh_options(Config(iroh_relays=relays, iroh_discovery=discovery), bytes(32)), [], [])
    presets = [call[0] for call in builder.method_calls if call[0].startswith("apply")]
    assert presets == ["apply_n0_disable_relay" if discovery else "apply_minimal"]
    builder.relay_mode.assert_called_once_with(
        (fake.RelayMode.custom_from_urls if relays else fake.RelayMode.disabled).return_value
    )
    if relays:
        fake.RelayMode.custom_from_urls.assert_called_once_with(
            [url.replace("public", "https://public.example") for url in relays]
        )


@pytest.mark.parametrize("address", [ADDRESS, replace(ADDRESS, relay=""), IrohAddress(ADDRESS.id)])
def test_an_invite_carries_the_iroh_address(address):
    invite = replace(INVITE, iroh=address)
    assert parse_invite_untrusted(invite.text()) == invite


def test_the_token_is_given_only_to_own_relays(library, tmp_path):
    write_private(tmp_path / "token", b"hunter2\n")
    config = Config(iroh_relays=["public", "https://own.example"], iroh_relay_token_file=str(tmp_path / "token"))
    options = iroh_options(config, bytes(32))
    relays = library._relay_mode(options).relay_map()
    assert [url for url in relays.urls() if relays.get(url).auth_token] == ["https://own.example/"]
    assert "hunter2" not in repr(options)


@pytest.mark.parametrize("content", [b"", b"hunter2\nmore", b"hunter2\xff", b"hunter2" * 2000], ids=len)
def test_an_invalid_token_is_refused_without_being_shown(tmp_path, content):
    write_private(tmp_path / "token", content)
    with pytest.raises(ConfigError, match="one token") as refusal:
        iroh_options(Config(iroh_relay_token_file=str(tmp_path / "token")), bytes(32))
    assert "hunter2" not in str(refusal.value)


async def iroh_finding(transports=("iroh",), relays=("public",), relay=None, missing=""):
    config = Config(transports=[*transports], iroh_relays=[*relays])
    node = AsyncMock(status=AsyncMock(return_value=Mock(iroh_relay=relay)))
    with patch("meshnode.admin.doctor.network.missing_extra", return_value=missing):
        (finding,) = await check_iroh(DiagnosticContext(Mock(), 0, config, node, running=True))
    return finding


async def test_doctor_names_a_private_ca_as_a_possible_cause():
    finding = await iroh_finding(relays=["https://own.example"], relay="")
    assert "private CA" in str(finding)
    assert "internet" not in str(finding)


def test_peers_accepts_iroh_ids_and_a_host_named_iroh():
    config = with_settings(Config(), {"peers": [ADDRESS.id.hex().upper(), ADDRESS.text(), "iroh:4000"]})
    bare, full, host = map(parse_peer, config.peers)
    assert (bare, full, host.port) == (IrohAddress(ADDRESS.id), ADDRESS, 4000)


def test_an_invite_without_iroh_keeps_the_released_format():
    fields = cbor.decode_untrusted(invite_format._decode_checked(INVITE.text().removeprefix(invite_format.PREFIX)))
    assert fields["v"] == 1
    assert fields.keys() == {"v", "mesh", "site", "founder", "secret", "addrs", "expires"}


@pytest.mark.parametrize("hints", [("host.example:9",), ("192.0.2.1:0",), ("224.0.0.1:9",), ("192.0.2.1:9",) * 9])
def test_invalid_hints_are_refused(hints):
    address = replace(ADDRESS, direct=hints)
    with pytest.raises(MalformedError):
        parse_iroh_address_untrusted(address.text())
    with pytest.raises(InviteError, match="damaged"):
        parse_invite_untrusted(replace(INVITE, iroh=address).text())


async def test_an_invite_does_not_enable_iroh(tmp_path, without_extra):
    home = tmp_path / "home"
    home.mkdir(mode=0o700)
    (home / "config.toml").write_text("mdns_enabled = false\n")
    invite = replace(INVITE, expires_ms=wall_ms() + 60_000, iroh=ADDRESS)
    with pytest.raises(PairingError, match=r"tried nothing.*meshnode join --iroh"):
        await join(home, invite.text(), timeout_s=0.05)


@pytest.mark.parametrize(
    ("facts", "verdict", "says"),
    [
        ({"transports": ["quic"]}, "pass", "no outside server"),
        ({"missing": "needs an extra"}, "fail", "needs an extra"),
        ({"relays": [], "relay": ""}, "pass", "only direct paths"),
        ({}, "pass", "not running"),
        ({"relay": ""}, "warn", "no relay has answered"),
    ],
)
async def test_doctor_reports_the_state_of_iroh(facts, verdict, says):
    finding = await iroh_finding(**facts)
    assert finding.verdict == verdict
    assert says in finding.found
