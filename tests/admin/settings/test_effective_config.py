"""The effective configuration, and when a changed file is reloaded."""

import asyncio
from itertools import pairwise
from pathlib import Path
from unittest.mock import patch

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshnode.admin.settings.effective_config import EffectiveConfig, config_digest
from meshnode.home.config import Config
from meshnode.home.config_toml import parse_config_text
from meshnode.util import file_watch

FILE = parse_config_text("name = 'desk'\nport = 1\nscope = ['main.a']\n")


def test_live_settings_follow_the_file_and_others_need_a_restart() -> None:
    force, changed = EffectiveConfig.begin(FILE).with_file_config(
        parse_config_text("port = 2\nscope = ['main.b']\npeers = ['a:1']\n")
    )
    assert changed == ["peers", "scope"]
    assert force.config == Config(name="desk", port=1, scope=["main.b"], peers=["a:1"])
    assert force.pending == ("name", "port")
    assert (force.view("port").value, force.view("port").pending) == (1, 2)
    assert force.view("scope").pending is msgspec.UNSET
    back, changed = force.with_file_config(FILE)
    assert (back, changed) == (EffectiveConfig.begin(FILE), ["peers", "scope"])


def test_startup_override_lasts_until_the_setting_is_changed() -> None:
    given = msgspec.structs.replace(FILE.config, port=9, scope=[], mdns_enabled=False)
    force = EffectiveConfig.begin(FILE, given)
    assert force.overridden == ("port", "mdns_enabled", "scope")
    assert [force.source(name) for name in ("name", "port", "listen")] == ["file", "command line", "default"]
    same, changed = force.with_file_config(
        parse_config_text("name = 'desk'\nport = 1\nscope = ['main.a']\nlisten = '::1'\n")
    )
    assert (same.config, changed, same.pending) == (given, [], ("listen",))
    named, changed = same.with_file_config(same.loaded, ["scope", "port"])
    assert (named.config.scope, named.config.port, changed) == (["main.a"], 9, ["scope"])
    moved, changed = same.with_file_config(parse_config_text("scope = ['main.c']\nmdns_enabled = true\n"))
    assert (moved.config.scope, moved.config.mdns_enabled, changed) == (["main.c"], False, ["scope"])


def test_digest_depends_on_values_not_formatting() -> None:
    assert config_digest(parse_config_text("port = 0 # default\n").config) == config_digest(Config())
    assert config_digest(FILE.config) != config_digest(Config())
    assert len(config_digest(Config())) == 64


def reported_polls(looks) -> list[int]:
    """Return the polls at which `watch_file` reports a file that has these stamps."""
    polls, reported = [], []

    def stamp_of(_path):
        polls.append(looks[len(polls)])  # the IndexError after the last one ends the watch
        return polls[-1]

    async def settled():
        reported.append(len(polls) - 1)

    with patch.object(file_watch, "stamp_of", stamp_of), pytest.raises(IndexError):
        asyncio.run(file_watch.watch_file(Path(), settled, look_s=0))
    return reported


def test_file_is_read_once_it_stops_changing() -> None:
    assert reported_polls("aaabcccaaaa") == [1, 5, 8]


@given(st.lists(st.sampled_from("abc"), max_size=30))
def test_every_stable_state_is_eventually_read(looks: list[str]) -> None:
    told = [looks[poll] for poll in reported_polls(looks)]
    assert all(one != other for one, other in pairwise(told))
    if looks[-2:-1] == looks[-1:]:
        assert told[-1:] == looks[-1:]
