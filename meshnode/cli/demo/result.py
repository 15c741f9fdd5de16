"""The result of `meshnode demo --json`."""

from __future__ import annotations

import msgspec


class NodeResult(msgspec.Struct, frozen=True):
    """The final state of one node."""

    name: str
    site: str
    home: str
    state_digest: str
    rows: int
    events: int


class Result(msgspec.Struct, frozen=True):
    """The outcome of the demo."""

    converged: bool
    nodes: list[NodeResult]
    rows: int
    events: int
    seconds: float
    killed: list[int]
    cut_seconds: float
    discovery: str
