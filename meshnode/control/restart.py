"""The state that `meshnode up` shares with its dashboard, and keeps while it restarts the node."""

import asyncio
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from meshnode.control.web.guard import SessionStore


@dataclass(slots=True)
class Restart:
    requested: asyncio.Event = field(default_factory=asyncio.Event)  # stays set until the node is up again
    sessions: SessionStore | None = None  # the dashboard's, so that browsers stay signed in
    previous: dict[str, Any] = field(default_factory=dict)  # the old values of the settings that are being applied
    problem: str = ""  # why the node went back to those values
