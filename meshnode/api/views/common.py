"""Immutable result types for status, tables, rows and maintenance.

Site ids, mesh tags and digests use their text forms (protocol §3). Row values follow protocol §4, and `api.json_values`
defines their JSON encoding.
"""

from typing import Annotated, Any

import msgspec

from meshnode.api.views.pairing import CandidateView
from meshnode.api.views.schema import MismatchView
from meshnode.api.views.table_warnings import TableWarning
from meshnode.errors import UsageError
from meshnode.limits import NAME_BYTES
from meshnode.model import unsynced
from meshnode.model.formatting import first_names, quoted
from meshnode.model.notice_kinds import ALERTS
from meshnode.model.policy import TableClass
from meshnode.model.problems import Problem
from meshnode.model.tokens import plain_name

Value = Annotated[Any, msgspec.Meta(extra_json_schema={"$ref": "#/components/schemas/Value"})]
"""Null, bool, integer, float, text or bytes (protocol §4). The OpenAPI generator defines its JSON schema."""

Values = dict[str, Value]
"""Column name to value."""

Key = Any
"""A row's primary key: the value of the key column, or a mapping of column names to values for a composite key."""

_SHOWN = 40  # characters of an invalid table name quoted in an error
IDENTITY_CHOICE_HINT = (
    "run `meshnode identity resume` on the copy that keeps this identity, and `meshnode identity renew INVITE` on "
    "the other, with an invite from `meshnode invite` on an authority"
)
"""Advice for when two copies of one device exist (protocol §8)."""


class View(msgspec.Struct, frozen=True, kw_only=True):
    """The base class of result types. Unknown fields are ignored, so client and node versions may differ."""


class NoticeView(View, frozen=True, kw_only=True):
    """A condition that may need attention, with repeats aggregated (protocol §6)."""

    id: int = 0
    kind: str
    site: str = ""
    table: str = ""
    count: int
    first_ms: int
    last_ms: int
    sample: str = ""
    acknowledged: bool = False  # reset when the condition recurs

    @property
    def is_expected(self) -> bool:
        """Whether it only records the effect of a user's command: `invite`, `adopt`, `retire`, `forget` or `revert`."""
        # A row that comes back by accident is listed as a conflict.
        return self.kind in ("joined", "replaced", "retired", "forgotten", "resurrected")

    @property
    def adds_to_status(self) -> bool:
        """Whether it is unexpected, and says something that the rest of the status does not."""
        return not self.is_expected and self.kind not in (*ALERTS, *unsynced.NOTICE_KINDS)


class AcknowledgedView(View, frozen=True, kw_only=True):
    """The number of notices acknowledged. They are hidden until they recur."""

    acknowledged: int


class GroupView(View, frozen=True, kw_only=True):
    """A group (author and table) in which a peer's watermark differs from this node's (SSP/1 §14.2)."""

    site: str  # the author
    name: str
    table: str
    side: str  # "behind": the peer is behind this node, "ahead": this node is behind the peer
    applied: tuple[int, int] | None = None  # the local watermark; null if nothing is applied
    told: tuple[int, int] | None = None  # the peer's watermark; null if it reported none
    gap_ms: int | None = None  # difference in physical time; null if either watermark is null
    told_ms: int | None = None  # when the peer reported it


class ConflictCounts(View, frozen=True, kw_only=True):
    """The numbers of unresolved conflicts."""

    certain: int = 0
    possible: int = 0  # a write by an older release does not say whether its author had seen the other
    cards: int = 0  # those that share a card count as one

    @property
    def to_decide(self) -> int:
        """The number to show to a person."""
        return self.cards

    @property
    def caveat(self) -> str:
        """A suffix for that number if some conflicts are only possible. They are counted only if none share a card."""
        count = self.possible if self.to_decide == self.certain + self.possible else "some"
        return f" ({count} possible)" if self.possible else ""


class LaggingView(View, frozen=True, kw_only=True):
    """A group (author and table) with known events that this node has not applied."""

    site: str  # the author
    name: str
    table: str  # "*.*" covers the site's groups beyond the limit on unknown tables
    reason: str  # "held", "rejected", "hole" (earlier events may be missing) or "missing" (a peer reported newer ones)
    applied: tuple[int, int] | None = None  # the local watermark; null if nothing is applied
    known: tuple[int, int]
    gap_ms: int | None = None  # difference in physical time; null if nothing is applied
    events: int = 0  # held events
    told_by: str = ""  # for "missing": the peer that reported the newest event


class PeerView(View, frozen=True, kw_only=True):
    """Another member of the mesh, as this node knows it."""

    site: str
    short: str
    name: str
    role: str  # authority, member or reader
    retired: bool = False
    linked: bool = False
    address: str | None = None  # the current address, or the last one that worked
    transport: str | None = None  # lan (the QUIC endpoint), hyperswarm, or direct or relayed (iroh); None if offline
    opened_by_us: bool | None = None
    software: str = ""
    last_seen_ms: int | None = None
    clock_offset_ms: int | None = None
    behind: int = 0  # events that this node holds and the peer has not acknowledged
    unconfirmed: int = 0  # events to be offered later, because the peer should get them from their authors
    ahead: int = 0  # groups in which the peer reported newer events, plus unanswered requests
    incoming: int = 0  # events that the peer has yet to send in a large transfer
    in_flight: int = 0  # frames staged and not yet acknowledged
    stuck: bool = False  # sync is stalled until unreadable delivery state is repaired
    note: str = ""  # why sync is not progressing, if known
    told_ms: int | None = None  # when the peer last reported its watermarks; survives restarts
    groups_behind: int = 0  # groups in which the peer is behind this node
    groups_ahead: int = 0  # groups in which this node is behind the peer
    groups: list[GroupView] = []  # the largest gaps in either direction, unknown sizes first
    groups_more: int = 0  # number omitted from `groups`
    reported_ms: int | None = None  # when its signed progress report arrived, if these figures come from one
    via: str = ""  # name of the member that relayed that report
    blobs_behind: int = 0  # large values and attachments whose content the peer has not confirmed
    awaits_backlog: bool = False  # it is connected, and has not said yet that it has sent everything
    state: str = ""  # such as "up to date", "syncing" or "offline"; the page on sync status lists them
    detail: str = ""  # what remains to be synced, or what prevents it
    in_folder: bool = False  # the sync folder has everything that `behind` and `blobs_behind` count
    confirmed_ms: int | None = None  # when it last said what it has, directly or in a report
    relay: str = ""  # if it is not connected: the name of a connected member that is connected to it now
    differences: list[str] = []  # how its rows differed at the last `wait`, although they were sent again
    needs_upgrade: bool = False  # its meshnode is too old, so its connections are refused

    @property
    def is_delivered(self) -> bool:
        """Whether this node and the peer have each confirmed everything that the other is known to have."""
        is_lacking_there = self.behind or self.unconfirmed or self.blobs_behind
        is_lacking_here = self.ahead or self.incoming or self.awaits_backlog
        return not (is_lacking_there or is_lacking_here or self.stuck)


class SuspectView(View, frozen=True, kw_only=True):
    """A column that may refer to another table, although no foreign key says so."""

    column: str  # as `table.column`
    likely: str  # the table that it most likely refers to, or empty if it is more likely no reference
    evidence: str


class DeviceStateView(View, frozen=True):
    """The state of a database on another device.

    It is "not added", "current", "behind", "open", "unsent changes", "conflict", "paused", "released", "other mode" or
    "unknown".
    """

    site: str
    name: str
    linked: bool
    state: str
    reported_ms: int | None = None  # when that device published it, by its own clock
    is_open: bool = False  # a program has it open there, which can be why it is "behind"
    via: str = ""  # if it is not connected: the name of a connected member that is connected to it now
    left_behind: str = ""  # what its file has and cannot send: "rows", "tables" or ""


class AdoptedFileView(View, frozen=True, kw_only=True):
    """An adopted database file. The counts stop at 10,000."""

    database: str
    schema: str = "main"
    tables: list[str] = []
    local: dict[str, str] = {}  # tables that do not sync, with reasons
    unsigned: int = 0  # captured rows that are not events yet
    pending: int = 0  # changed rows that are not in the file yet
    problem: str = ""  # why the file is not current
    cause: Problem | None = None  # the same as a value
    phase: str = ""  # during adoption: "copying", "storing" or "writing" (bytes), "reading" or "signing" (rows)
    done: int = 0
    total: int = 0
    versions: list[str] = []  # changes that wait because devices run different versions of the application
    question: str = ""  # what `problem` asks, if anything: name, existing, root, references, missing, table or folder
    suspects: list[SuspectView] = []  # the columns that "references" is about
    waits_for: str = ""  # what ends `problem`: "close", "lock", "peer", "members", "changeset", "content", "migration"
    profile: str = ""  # the name of the application profile in effect
    state: str = ""  # across all devices, such as "up to date" or "waiting"; the page on sync status lists them
    own_state: str = ""  # only how the file stood to this node when it was last read
    unfinished: str = ""  # why the node is not known to have all of the file's writes, or the file all of the node's
    left_behind: str = ""  # what it has and cannot send: "rows", "tables" or ""
    lacking: list[str] = []  # the tables that have rows in another device's copy, and that this file does not have
    unsyncable: list[str] = []  # the tables in `local` that have rows, although nobody chose to leave them out
    versions_elsewhere: list[str] = []  # those of `versions` in which the other device is behind
    awaits_upgrade: list[str] = []  # the devices whose changes wait here until the application is upgraded there
    needs_upgrade: bool = False  # one of `versions` is known to be newer than this file's
    warnings: list[TableWarning] = []  # what does not sync, or may not
    devices: list[DeviceStateView] = []  # in `status`: its state on each other device
    whole: bool = False  # it syncs as a unit; the fields below are only for such a file
    companions: list[str] = []  # the files that sync with it
    version: str = ""  # the id of the version that it last had
    may_open: bool = False  # no newer version is known; `status` also considers the connections to other devices
    advice: str = ""  # in `status`: whether to open it here now, as a sentence
    backup: str = ""  # the copy that was made when its own content was last replaced
    held_by: str = ""  # the name and process id of a program that has it open, if the platform tells
    has_new_format: bool = False  # its schema or `user_version` is not the one that it was last saved with here

    @property
    def versions_here(self) -> list[str]:
        """Those of `versions` that the user of this device can act on."""
        return [line for line in self.versions if line not in self.versions_elsewhere]


class AvailableDatabaseView(View, frozen=True, kw_only=True):
    """A database that other members sync and this device has not adopted."""

    tables: list[str]
    devices: list[str]  # by name
    schema: str = "main"
    profile: str = ""  # the name of its application profile
    whole: bool = False  # it syncs as a unit, so its tables are unknown
    file_name: str = ""  # of a whole file, on the device that wrote its newest version
    companions: list[str] = []  # the names of the files that sync with it
    states: list[DeviceStateView] = []  # its state on each other device

    @property
    def description(self) -> str:
        """Which devices sync what, as a sentence without its full stop."""
        devices = f"{first_names(self.devices)} {'syncs' if len(self.devices) == 1 else 'sync'}"
        if self.whole:
            database = f"the whole database {self.file_name!r}" if self.file_name else "a whole database"
            database += f" with {', '.join(map(repr, self.companions))}" if self.companions else ""
            name = "" if self.schema == "main" else f" under the name {self.schema}"
            return f"{devices} {database}{name}"
        database = f"the {self.profile} database" if self.profile else "a database"
        return f"{devices} {database} with the table{'s' if len(self.tables) > 1 else ''} {first_names(self.tables)}"


class BlobsView(View, frozen=True, kw_only=True):
    """The content of large values and attachments on this device."""

    stored: int = 0  # complete blobs
    used_bytes: int = 0  # including downloads in progress
    quota_bytes: int = 0  # 0: no quota
    missing: int = 0  # blobs that are still to be downloaded
    missing_bytes: int = 0
    waiting_rows: int = 0  # rows that show an earlier version until a large value arrives
    problem: str = ""  # why a download is not progressing
    on_demand: int = 0  # attachments that stay on other devices until they are read, and are not relayed meanwhile


class TransferView(View, frozen=True, kw_only=True):
    """The progress of a long transfer of attachments, large values or whole files, in uncompressed bytes."""

    to: str = ""  # the name of the receiving device; empty if this device receives
    bytes: int
    total_bytes: int
    bytes_per_s: int  # over about the last ten seconds
    remaining_s: int


class CatchUpView(View, frozen=True, kw_only=True):
    """The progress of catching up from one peer, which sends the current rows first and then their history."""

    site: str
    name: str
    linked: bool
    phase: str  # "state" or "history"
    done: int  # events in the phase "state"; positions of the peer's log in the phase "history"
    total: int

    @property
    def percent(self) -> int:
        """The completed part of the phase, from 0 to 100."""
        return min(100 * self.done // max(self.total, 1), 100)


class FailureView(View, frozen=True, kw_only=True):
    """A background task that has failed, and has not worked since. The node keeps trying it."""

    work: str
    database: str = ""  # the adopted file that it is for, if any
    error: str


class Status(View, frozen=True, kw_only=True):
    """A snapshot of a node's state."""

    running: bool
    reachable: bool = True  # False if it runs in an application without a control socket: connections are unknown
    enabled: bool = True  # the `enabled` setting in effect
    online: bool = True  # False after `set_online(False)`, or if not enabled
    site: str
    short: str
    name: str
    mesh_tag: str
    home: str
    database: str
    encrypted: bool = False  # whether the database is encrypted
    peers: list[PeerView]
    role: str = "member"
    retired: bool = False
    software: str = ""
    pid: int | None = None
    port: int | None = None
    addresses: list[str] = []
    hlc: tuple[int, int] = (0, 0)
    started_ms: int | None = None
    tables: int = 0
    rows: int = 0
    rows_more: bool = False  # counting stopped early, so `rows` is a lower bound
    events: int = 0
    held: int = 0
    waiting: dict[str, int] = {}  # held events per missing table
    unusable: dict[str, str] = {}  # registered tables that cannot sync, with reasons (protocol §5)
    mismatches: list[MismatchView] = []  # how other members' tables differ from this device's
    mismatches_more: int = 0  # number omitted from `mismatches`
    files: list[AdoptedFileView] = []  # adopted databases
    blobs: BlobsView = BlobsView()
    open_invites: int = 0
    expired_invites: int = 0  # expired unused; removed when the next invite is created
    asking: list[CandidateView] = []  # devices awaiting approval to join
    conflicts: ConflictCounts = ConflictCounts()
    publishing: bool = True
    moved: str = ""  # if the device was moved: where to, and what to do with this copy
    discovery: str = "off"  # "on", "off", or the reason why it degraded (protocol §11)
    discovery_off: str = ""  # why discovery is off
    skipped_interfaces: dict[str, str] = {}  # interfaces that discovery does not use, with reasons
    iroh_relay: str | None = None  # the relay that iroh has chosen, or empty; None unless iroh is running
    restart_required: list[str] = []  # settings changed in config.toml that need a restart
    notices: list[NoticeView] = []
    warnings: list[str] = []  # clock and membership problems that need action (protocol §9)
    lagging: list[LaggingView] = []  # the groups in which this node is furthest behind
    lagging_more: int = 0  # number omitted from `lagging`
    catching_up: list[CatchUpView] = []
    clock_warning: str = ""  # the entry of `warnings` that is about the clock
    available: list[AvailableDatabaseView] = []
    state: str = ""  # "up to date", "syncing" or "needs attention"
    summary: str = ""  # the state in plain words, with the most urgent problem and what follows from it
    detail: str = ""  # that problem's technical cause, and the command that ends it
    sync_folder: str = ""  # the setting, if the node is running
    folder_problem: str = ""  # why that folder cannot be used
    folder_unread: list[str] = []  # sites whose latest file in the sync folder is incomplete or not imported yet
    hidden_rows: int = 0  # those of the rows that an adopted file does not show
    hyperswarm: str = ""  # "on", "connecting", or a problem and its remedy; empty if it is not in use
    disk_full: bool = False  # a write to the store has failed, and there is still no room
    transfers: list[TransferView] = []
    network_problem: str = ""  # why the network failed to start, which leaves an embedded node offline
    folder_is_read: bool = False  # the sync folder has been read since the node started
    failures: list[FailureView] = []
    unfinished: str = ""  # what the node has yet to do to its own rows
    withheld: dict[str, int] = {}  # by table, the rows that its constraints reject
    unsigned_columns: dict[str, list[str]] = {}  # by table, those that SQL has filled with values that do not sync

    @property
    def shown_rows(self) -> int:
        """The number of rows that applications see."""
        return self.rows - self.hidden_rows


class ColumnView(View, frozen=True, kw_only=True):
    """One column of a registered table; `type` is as SQLite declares it."""

    name: str
    type: str = ""
    not_null: bool = False
    former_names: list[str] = []  # events under these names still set the column
    merge: str = ""  # its merge rule, if it has one


class TableView(View, frozen=True, kw_only=True):
    """A registered table. `table` is `name` or `schema.name`."""

    table: str
    key: list[ColumnView]
    columns: list[ColumnView]
    rows: int = 0
    rows_more: bool = False  # counting stopped early, so `rows` is a lower bound
    withheld: int = 0
    horizon: tuple[int, int] | None = None
    table_class: str = "shared"  # shared, raw or private (NEOTH)
    unusable: str = ""  # why the table cannot be replicated (protocol §5)
    warnings: list[str] = []  # column types that probably do not do what was intended
    hidden_rows: int = 0  # those of the rows that an adopted file does not show

    @property
    def shown_rows(self) -> int:
        """The number of rows that applications see."""
        return self.rows - self.hidden_rows


class TableDetails(View, frozen=True, kw_only=True):
    """A table, and how the other members' definitions of it differ."""

    table: str
    definition: TableView | None  # null if the table is not registered on this device
    removed: bool = False  # by `remove_table`
    mismatches: list[MismatchView] = []


class PolicyView(View, frozen=True, kw_only=True):
    """The data that this node replicates (NEOTH, content and privacy) and the networks that it announces itself on."""

    scope: list[str]  # the tables that it accepts; empty for all
    replicate_raw_ingress: bool
    replay_budget_days: int  # 0 for no limit
    classes: dict[str, str] = {}  # tables whose class is not `shared`
    announce_on_untrusted_wifi: bool = True
    trusted_ssids: list[str] = []
    announce_on_unknown_networks: bool = False
    announce_on_wired_networks: bool = True


class RowView(View, frozen=True, kw_only=True, repr_omit_defaults=True):
    """A visible row. Columns that were never written are absent, and cleared ones are null (protocol §5)."""

    key: Values
    columns: Values
    cleared: list[str] = []  # columns that are null because of a delete rather than an upsert
    unmaterialized: list[str] = []  # columns that were never written, even if SQL shows a value
    incomplete: bool = False  # an edit that had not seen a delete left only part of the row; typed tables hide it

    def flat(self) -> Values:
        """Return key and non-key columns in one dict. Their names never collide (protocol §5)."""
        return {**self.key, **self.columns}


class RowChange(View, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One row to write. Columns that are not listed keep their values."""

    key: Values
    columns: Values


class ChangeView(View, frozen=True, kw_only=True):
    """An entry in the durable change feed. Pass `seq` as `since` to resume after it.

    A row that becomes visible is reported with all its columns, and a row that disappears with none.
    """

    seq: int
    table: str
    key: Values
    exists: bool  # whether the row is now visible
    op: str = "upsert"  # upsert, delete, resurrect, withhold, show (protocol §5), taken-back (§9), forget
    columns: Values = {}  # new values of the columns that changed, null for a cleared one
    old: Values = {}  # previous values, or all values of a removed row; omits anything over 4 KiB
    cleared: list[str] = []  # columns that are null because of a delete rather than an upsert
    unmaterialized: list[str] = []  # columns reset to never-written because their write was revoked
    partial: bool = False  # possibly without values from below the horizon (SSP/1 §13.4)
    local: bool = False  # this node wrote it
    site: str | None = None  # the author
    hlc: tuple[int, int] | None = None


class ClockView(View, frozen=True, kw_only=True):
    """The author and hybrid logical clock timestamp of a write."""

    site: str
    hlc: tuple[int, int]
    event: str = ""  # the id of the event


class CellView(View, frozen=True, kw_only=True):
    """A cell's value and the write that produced it."""

    name: str
    state: str  # written, cleared or unmaterialized (protocol §5)
    value: Value | msgspec.UnsetType = msgspec.UNSET  # absent if there is none or its event was evicted
    clock: ClockView | None = None  # the upsert that wrote it or the delete that cleared it


class RowExplanation(View, frozen=True, kw_only=True):
    """The writes that determine a row's state, whether or not it is visible."""

    table: str
    key: Values
    exists: bool  # whether the row is visible
    withheld: bool  # the merged row exists but violates the table's constraints (protocol §5)
    reason: str = ""  # why the table differs from the merged state
    existence: ClockView | None = None  # the write that determines existence (SSP/1 §13.2)
    tombstone: ClockView | None = None  # the newest delete, even one that only precedes an insert (SSP/1 §13.3)
    horizon: tuple[int, int] | None = None  # the table's horizon; older state is not rebuilt
    columns: list[CellView] = []


class Receipt(View, frozen=True, kw_only=True):
    """A local write that is signed and on disk."""

    table: str
    events: int
    hlc: tuple[int, int]
    event_ids: list[str] = []
    seq: int = 0  # change feed position; `changes(since=seq)` yields later changes
    warnings: list[str] = []  # about written columns that the adopted file no longer has


class ImportReport(View, frozen=True, kw_only=True):
    """The result of importing a batch of rows."""

    rows: int


class RetentionReport(View, frozen=True, kw_only=True):
    """The events removed from the log. Rows and their clocks are unchanged."""

    tables: list[str]
    events: int
    bytes: int
    horizon: tuple[int, int] | None = None  # the horizon after an eviction
    freed_bytes: int = 0  # how much the database and its WAL shrank
    lacking: list[str] = []  # names of the members that had not confirmed the events that `everything` dropped
    warnings: list[str] = []


class RetirementPreview(View, frozen=True, kw_only=True):
    """The effect that retiring a member would have on this node's data."""

    events: int  # logged events that would be reverted
    tables: list[str]
    incomplete_history: str = ""  # why this node may lack superseded events; empty if it knows no reason
    warnings: list[str] = []
    needs_new_mesh: bool = False  # this device may not retire the member, so only `move_to_new_mesh` shuts it out


class HistoryRequest(View, frozen=True, kw_only=True):
    """A request for a table's history, which persists until peers answer it (protocol §8)."""

    table: str
    asked: int  # number of peers asked


class ForgetReport(View, frozen=True, kw_only=True):
    """The result of forgetting a row or a whole file's older versions, or with `undone` of accepting a row again."""

    table: str
    events: int = 0  # events erased, or versions of a whole file
    undone: bool = False
    asked: int = 0  # peers asked to resend the erased events
    copies: list[str] = []  # the copies that the node keeps aside and could not erase it from
    remnants: dict[str, list[str]] = {}  # by database: the indexes and other tables that may still hold its values


class BehindView(View, frozen=True, kw_only=True):
    """A member that `wait` still waits for, and why."""

    site: str
    short: str
    name: str
    linked: bool
    behind: int = 0  # local events that it has not acknowledged
    ahead: int = 0  # groups in which it reported newer events
    reason: str = ""


class WaitResult(View, frozen=True, kw_only=True):
    """Whether all members are up to date, and which ones are behind."""

    complete: bool
    members: int
    behind: list[BehindView] = []
    reason: str = ""  # why it is incomplete although no member is behind, such as having no connections
    mismatches: list[MismatchView] = []  # as in `Status`; they do not affect `complete`
    mismatches_more: int = 0  # number omitted from `mismatches`
    versions: list[str] = []  # the `versions` of all adopted files
    warnings: list[str] = []  # rows that differ on purpose, or that changed too often to be compared
    waits_for: dict[str, str] = {}  # the `waits_for` of each adopted file that has one, by path
    unreached: list[str] = []  # names of the members that are not connected, and so may have newer changes
    notes: list[str] = []  # states of databases on other devices that do not affect `complete`, such as "not added"
    problems: list[Problem] = []  # those of this device that do not affect `complete`, such as conflicts of rows
    text: str = ""  # why it is incomplete, in plain words
    state: str = ""  # as in `Status`; it need not be "up to date" if nothing is left to wait for


class TableDigest(View, frozen=True, kw_only=True):
    """BLAKE3-256 of the deterministic CBOR array of a table's live rows in key-bytes order."""

    table: str
    digest: str
    rows: int


class IdentityView(View, frozen=True, kw_only=True):
    """This device's identity after it was resumed or renewed (protocol §8)."""

    site: str
    short: str
    name: str
    publishing: bool
    asked: int = 0  # peers asked for this site's own events
    former: str = ""  # the previous site id, if it is still a member


class KeysView(View, frozen=True, kw_only=True):
    """The home's key files and how they are protected."""

    files: list[str]
    protected: bool  # by a passphrase
    keyring: bool = False  # the passphrase is stored in the system keyring


class MovedView(View, frozen=True, kw_only=True):
    """A device that was exported to a file or imported from one."""

    site: str
    short: str
    name: str
    home: str
    file: str
    bytes: int
    adopted: list[str] = []  # the adopted files that moved with it, by their paths on this device
    left_out: dict[str, str] = {}  # why each of the others did not, by path


class DifferenceView(View, frozen=True, kw_only=True):
    """A difference between the stored state and the log."""

    table: str = ""  # empty if it concerns no table
    where: str
    what: str


class CheckReport(View, frozen=True, kw_only=True):
    """The result of checking the stored state against the log."""

    events: int
    tables: int
    rows: int
    given: int  # clocks, values and watermarks not checked because their events are below a horizon or gone
    count: int  # total differences; `differences` lists the first ones
    differences: list[DifferenceView] = []
    mendable: bool = False  # whether `--repair` would fix any
    mended: int = 0  # total fixed by `--repair`; `mendings` lists the first ones
    mendings: list[DifferenceView] = []


class MeshCreatedView(View, frozen=True, kw_only=True):
    """A newly created mesh."""

    site: str
    short: str
    name: str
    mesh_tag: str
    home: str
    recovery_key: str  # path of the key file, which should be moved off the device (protocol §9)
    port: int


def parse_table(text: str) -> tuple[str, str]:
    """Split `name` or `schema.name` into (schema, table). The default schema is `main` (protocol §5)."""
    if not isinstance(text, str):
        raise UsageError(f"invalid table name {text!r}: use NAME or SCHEMA.NAME")
    schema, dot, name = text.partition(".")
    if not dot:
        schema, name = "main", text
    if not schema or not name or "." in name:
        raise UsageError(f"invalid table name {text[:_SHOWN]!r}: use NAME or SCHEMA.NAME")
    if max(len(part.encode("utf-8", "replace")) for part in (schema, name)) > NAME_BYTES:  # no frame could carry it
        raise UsageError(f"invalid table name {text[:_SHOWN]!r}: a name must be at most {NAME_BYTES} bytes")
    return schema, name


def parse_class(text: str) -> TableClass:
    """Parse a table class. Raises UsageError."""
    try:
        return TableClass(text)
    except ValueError:
        raise UsageError(f"unknown table class {quoted(text)}; choose from {', '.join(TableClass)}") from None


def table_text(schema: str, name: str) -> str:
    """Format a table name, omitting the schema `main`."""
    name = plain_name(name)  # a table with automatic ids replicates under a suffixed name that users do not see
    return name if schema == "main" else f"{schema}.{name}"
