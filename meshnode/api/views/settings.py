"""Result types for reading and changing settings. Settings never contain secrets."""

from collections.abc import Sequence
from typing import Any, Literal

import msgspec

from meshnode.api.views.common import View

PolicyName = Literal[
    "scope",
    "replicate_raw_ingress",
    "replay_budget_days",
    "announce_on_untrusted_wifi",
    "trusted_ssids",
    "announce_on_unknown_networks",
    "announce_on_wired_networks",
]
PolicyValue = bool | int | Sequence[str]


class SettingView(View, frozen=True, kw_only=True):
    """A setting and its effective value."""

    setting: str
    value: Any
    default: Any
    source: str  # default, file, or command line, which overrides the file
    applies: str  # when a change takes effect: live or restart
    pending: Any = msgspec.UNSET  # the value after a restart, if the file has changed
    about: str


class ConfigView(View, frozen=True, kw_only=True):
    """All settings of a node."""

    file: str
    running: bool
    site: str = ""  # the running node's site id
    digest: str  # digest of the file's values for all settings
    restart_required: tuple[str, ...] = ()  # changed settings that need a restart
    settings: tuple[SettingView, ...]


class BeforeAfter(View, frozen=True, kw_only=True):
    """A setting's value in the file before and after a change."""

    before: Any
    after: Any


class ConfigReceipt(View, frozen=True, kw_only=True):
    """The result of changing settings (NEOTH). It contains no secrets."""

    changed: dict[str, BeforeAfter]
    reloaded: bool  # the running node confirmed loading the configuration with this digest
    restart_required: tuple[str, ...]  # changed settings that need a restart
    overridden: tuple[str, ...] = ()  # settings that startup options override
    digest: str
    site: str = ""  # the running node's site id


class ReloadView(View, frozen=True, kw_only=True):
    """The configuration that the running node has loaded."""

    site: str
    digest: str
    changed: tuple[str, ...] = ()  # settings whose effective value changed
    restart_required: tuple[str, ...] = ()
    overridden: tuple[str, ...] = ()


class FaultView(View, frozen=True, kw_only=True):
    line: int
    setting: str
    reason: str


class ConfigCheck(View, frozen=True, kw_only=True):
    file: str
    valid: bool
    faults: tuple[FaultView, ...] = ()
