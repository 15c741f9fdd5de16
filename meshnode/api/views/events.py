"""Queries and result types for the event log (SSP/1 §2)."""

from typing import Final

import msgspec

from meshnode.api.views.common import Values, View
from meshnode.model.verdict import UNRESOLVED_KEY, Verdict

EVENTS_PER_PAGE: Final = 500  # most events returned by one `events` call
VERDICTS: Final = (Verdict.APPLIED.value, Verdict.HELD.value, UNRESOLVED_KEY)


class EventQuery(View, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A filter for events. Fields that are not set match everything."""

    table: str | None = None
    site: str | None = None  # a site id, long or short, or a name
    since_ms: int | None = None  # inclusive bounds on the event's HLC time
    until_ms: int | None = None
    verdict: str | None = None  # applied, held or unresolved-key
    bytes: bool = False  # include the exact signed bytes
    verify: bool = False  # check signature, id, canonical form, and the row's columns


class EventView(View, frozen=True, kw_only=True):
    """One retained event (SSP/1 §2)."""

    position: int  # in this node's log
    id: str
    site: str  # its author
    hlc: tuple[int, int]
    table: str
    key: Values | None = None
    op: str = ""  # upsert or delete
    columns: list[str] = msgspec.field(default_factory=list)
    size: int  # bytes
    verdict: str  # applied, held or unresolved-key (protocol §6)
    # Deliberately removed positions between the next older event shown and this one, counted by reason.
    removed: dict[str, int] = msgspec.field(default_factory=dict)
    bytes: str | msgspec.UnsetType = msgspec.UNSET  # hex
    fault: str = ""  # why the event is invalid, if it is


class EventPage(View, frozen=True, kw_only=True):
    """A page of events in ascending or descending log order."""

    events: list[EventView]
    position: int  # the last position scanned; continue from here
    more: bool
