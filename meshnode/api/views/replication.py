"""Result types of `sync-state`, `frontier` and `sync-request` (NEOTH, operator commands), and of `follow-status`."""

from msgspec import Struct

from meshnode.api.views.common import TransferView
from meshnode.api.views.table_warnings import TableWarning
from meshnode.model.problems import Problem


class StagedView(Struct, frozen=True, kw_only=True):
    """One frame in flight to a peer."""

    no: int
    kind: str  # events, records, events again, records again, answered
    items: int
    bytes: int
    attempts: int  # times resent


class RequestView(Struct, frozen=True, kw_only=True):
    """A backfill request, which persists until it is answered (protocol §8)."""

    id: str
    what: str  # such as `table main.notes` or `site 1eed29b1`


class SyncStateView(Struct, frozen=True, kw_only=True):
    """Both delivery streams between this node and one peer (NEOTH operations)."""

    site: str
    short: str
    name: str
    linked: bool = False
    path: str
    cursor: int  # acknowledged log position of this device's events
    offer_cursor: int | None = None  # the same for other authors' events
    record_cursor: int
    settled_no: int  # the last frame that it acknowledged
    staged: list[StagedView] = []
    next_inbound: int = 0  # number of the peer's next frame, 0 before it opened a stream
    lag_events: int = 0  # events that the peer should get and has not acknowledged
    unconfirmed: int = 0  # events that the peer should get from their authors; offered later if it does not
    lag_records: int = 0
    lag_ms: int = 0  # age of the oldest unacknowledged event, by its HLC
    reoffers: int = 0  # rejected or requested events and records in the resend queue
    rejected: int = 0  # those of `reoffers` that wait for the next cycle
    backfills: list[str] = []  # tables with a backfill in progress
    asked: list[RequestView] = []  # this node's unanswered requests
    unanswered: list[str] = []  # ids of the peer's requests that are not marked answered
    last_error: str = ""
    stuck: bool = False  # the stream is stalled by unreadable data; its cursor does not advance
    why: str = ""


class FrontierView(Struct, frozen=True, kw_only=True):
    """One slot of the causal frontier. It is evidence of ordering only (NEOTH)."""

    site: str
    short: str
    name: str
    counter: int
    local: bool = False  # this node's own slot
    evidence: str = "ordering"


class AskedView(Struct, frozen=True, kw_only=True):
    """A sync request to one peer."""

    site: str
    short: str
    name: str
    linked: bool  # False if the request waits for the next connection
    id: str
    table: str  # a table name, or * for all


class SyncRequest(Struct, frozen=True, kw_only=True):
    """The receipt for a sync request, which persists until each peer has answered."""

    asked: list[AskedView]


class SyncStatus(Struct, frozen=True, kw_only=True):
    """The state of sync in brief, for an application's window. `status` has the details."""

    state: str  # "up to date", "syncing" or "needs attention"
    text: str  # what is so and what follows from it, in plain English
    connected: list[str] = []  # the names of the other devices that are connected
    offline: list[str] = []  # and of those that are not
    conflicts: int = 0  # unresolved; those that share a card count as one
    warnings: list[TableWarning] = []  # what does not sync in the databases, or may not
    problems: list[Problem] = []  # what needs attention, most urgent first
    transfers: list[TransferView] = []  # those that take over a second, starting with the download
