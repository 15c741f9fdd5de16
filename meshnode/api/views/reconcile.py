"""Result types of `verify`, which compares two members (protocol §15)."""

from msgspec import Struct

from meshnode.api.views.common import Values


class VerifyProgress(Struct, frozen=True, kw_only=True):
    """The progress of a comparison. `state` is `reading`, `waiting`, `comparing` or `repairing`."""

    state: str
    items: int = 0  # events and rows read so far


class ComparedEvent(Struct, frozen=True, kw_only=True):
    """An event that only one of the two members has."""

    id: str
    site: str
    short: str
    hlc: tuple[int, int]
    where: str  # `here` or `there`
    columns: list[str] | None  # null for a delete


class ComparedRowView(Struct, frozen=True, kw_only=True):
    """A row that differs between the members. `kind` is `fault`, `pending`, `schema`, `horizon` or `policy`."""

    table: str
    key: Values | None  # null if its event is unreadable
    kind: str
    what: str
    events: list[ComparedEvent] = []
    events_more: int = 0


class ComparedTableView(Struct, frozen=True, kw_only=True):
    """The comparison of one table, with counts for this node (`here`) and the peer (`there`)."""

    table: str
    compared: bool
    equal: bool = False
    events_here: int = 0
    events_there: int = 0
    rows_here: int = 0
    rows_there: int = 0
    above_here: int = 0  # events after the comparison's cutoff
    above_there: int = 0
    below_here: int = 0  # events below the later horizon of the two
    below_there: int = 0
    kind: str = ""  # why something was not compared: `schema`, `horizon` or `policy`
    note: str = ""


class VerifyReport(Struct, frozen=True, kw_only=True):
    """The result of comparing two members up to an HLC timestamp."""

    site: str
    short: str
    name: str
    up_to: tuple[int, int]
    equal: bool  # everything that was compared is equal
    fault: bool  # there is an unexplained difference
    counts: dict[str, int] = {}  # rows that differ, by kind
    rows: list[ComparedRowView] = []  # worst first, truncated
    rows_more: int = 0
    unnamed: int = 0  # lower bound on the differences that were not examined in detail
    tables: list[ComparedTableView] = []
    tables_more: int = 0  # tables that did not fit
    exchanges: int = 0
    asked_again: int = 0  # events that a repair asked the peer for
    sent_again: int = 0  # events that a repair sent
    seconds: float = 0.0
    files: list[str] = []  # why adopted files may differ although the nodes agree; any makes `equal` false
    notes: list[str] = []  # the `notes` and `problems` of `WaitResult`
