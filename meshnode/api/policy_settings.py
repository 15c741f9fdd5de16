"""The names and values that `set_policy` accepts."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, TypeAlias

PolicyName: TypeAlias = Literal[
    "scope",
    "replicate_raw_ingress",
    "replay_budget_days",
    "announce_on_untrusted_wifi",
    "trusted_ssids",
    "announce_on_unknown_networks",
    "announce_on_wired_networks",
]
PolicyValue: TypeAlias = bool | int | Sequence[str]
