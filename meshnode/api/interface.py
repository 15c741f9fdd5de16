"""The declaration of every operation of a node.

`Node` passes each call to the named service, and `ControlClient` sends it to a node in another process. The HTTP
routes, request schemas and `BlockingNode` methods are derived from these declarations. Operations raise only errors
from `meshnode.errors`.
"""

# `@operation` supplies the method bodies.
# mypy: disable-error-code="empty-body"

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from msgspec import UNSET

from meshnode.api.operation import Operation, declared_in, operation
from meshnode.api.views.adoption import AdoptedView, ReleasedView
from meshnode.api.views.apps import ProjectionPage, RowWrite, WrittenView
from meshnode.api.views.blobs import AttachmentProgress
from meshnode.api.views.bundles import ExportView, IntakeView
from meshnode.api.views.clock import ClockRepair, ClockStatus
from meshnode.api.views.common import (
    AcknowledgedView,
    AdoptedFileView,
    ChangeView,
    CheckReport,
    ForgetReport,
    HistoryRequest,
    IdentityView,
    ImportReport,
    Key,
    NoticeView,
    PeerView,
    PolicyView,
    Receipt,
    RetentionReport,
    RetirementPreview,
    RowChange,
    RowExplanation,
    RowView,
    Status,
    TableDetails,
    TableDigest,
    TableView,
    Value,
    Values,
    WaitResult,
)
from meshnode.api.views.conflicts import ConflictCard, ConflictReceipt, ConflictView, SettleReceipt, VersionView
from meshnode.api.views.discovery import DiscoverView
from meshnode.api.views.doctor import DoctorView
from meshnode.api.views.events import EVENTS_PER_PAGE, EventPage, EventQuery
from meshnode.api.views.history import ActivityPage, FileChanges, QueryResult, RevertReport, RowHistory, RowPage
from meshnode.api.views.members import LeaveView, MemberView, NewMeshView, RecordView
from meshnode.api.views.metrics import MetricView
from meshnode.api.views.pairing import (
    CandidateView,
    InvitedView,
    InviteView,
    JoinStatus,
    JoinView,
    NearbyView,
    OpenInviteView,
)
from meshnode.api.views.reconcile import VerifyProgress, VerifyReport
from meshnode.api.views.replication import FrontierView, SyncRequest, SyncStateView, SyncStatus
from meshnode.api.views.schema import RemovedTableView
from meshnode.api.views.settings import ConfigReceipt, ConfigView, PolicyName, PolicyValue, ReloadView
from meshnode.api.views.table_files import ExportChunk, ImportOptions, TableExport, TableImport
from meshnode.errors import (
    BehindError,
    BundleError,
    BusyError,
    ClockExhaustedError,
    ConfigError,
    DamagedError,
    FileFormatError,
    IdentityError,
    InviteError,
    LockedError,
    MembershipError,
    NoRoomError,
    NotFoundError,
    PairingError,
    RegistrationError,
    TransportError,
)
from meshnode.limits import INVITE_TTL_MS, MIB, NEARBY_TTL_MS
from meshnode.model.blobs import Attachment
from meshnode.util.supervisor import Supervisor

ALL_EVENTS = EventQuery()
DEFAULT_IMPORT = ImportOptions()
ROWS_PER_PAGE = 1000
ROWS_PER_IMPORT = 500
CARDS_PER_CALL: Final = 100
CONFLICTS_PER_PAGE = 1000
CARD_CHANGED = "another edit has arrived, so look at the card and choose again"  # the text of a refusal
PAGE_BYTES = 1 * MIB  # a value can be very large, so pages need a size limit; a larger row gets its own page
ACTIVITY_PER_PAGE: Final = 20
HISTORY_PER_PAGE = 1000
QUERY_S = 10.0  # default time limit of a query
ATTACHMENT_WAIT_S = 60.0  # default time that a download may go without progress
LEAVE_S = 20.0  # default timeout of `leave`

_SMALL: Final = 16  # the size counted for a number or NULL
_WRITING: Final = (NotFoundError, RegistrationError, MembershipError, IdentityError, ClockExhaustedError)
_DOWNLOADING: Final = (NotFoundError, BehindError, DamagedError)
_SIGNING: Final = (NotFoundError, MembershipError, IdentityError, LockedError, ClockExhaustedError)


def values_size(values: Mapping[str, Any]) -> int:
    """Estimate a row's size in bytes. Text counts as its characters, which is at least a quarter of its bytes."""
    size = 0
    for name, value in values.items():
        size += len(name) + (len(value) if isinstance(value, (str, bytes)) else _SMALL)
    return size


class Operations:
    """The operations of a node. A table is named `name` (in schema `main`) or `schema.name`."""

    @property
    def _supervisor(self) -> Supervisor:
        """Runs the tasks of those who serve these operations. A node in this process shows their failures."""
        return Supervisor()

    def _handler(self, operation: Operation) -> Any:
        """Return the function that performs an operation, given its arguments."""
        raise NotImplementedError

    # --- Status and health

    @operation("status", reads=True)
    async def status(self) -> Status:
        """Return the node's identity, network state and summary counts.

        For an indicator, use `on_status` in Python, or else `follow_status`.
        """

    @operation("status", reads=True, endless=True)
    def follow_status(self) -> AsyncIterator[SyncStatus]:
        """Yield the state of sync in brief, for an indicator: now and whenever it changes, until the node closes.

        In Python, use `on_status`, unless you want an iterator.
        """

    @operation("status", raises=(NotFoundError,))
    async def unsynced(self, table: str) -> list[Values]:
        """Return the keys of a table's rows whose current version no other device is known to have.

        A row stays listed until its attachments have arrived too. A device that is alone lists every row. Deleted rows
        are not listed.
        """

    @operation("status", raises=(NotFoundError,), endless=True)
    def follow_unsynced(self, table: str) -> AsyncIterator[list[Values]]:
        """Yield the result of `unsynced` now and whenever it changes, until the node closes.

        In Python, use `on_unsynced`, unless you want an iterator.
        """

    @operation("status", reads=True)
    async def metrics(self) -> list[MetricView]:
        """Return the node's metrics. A stopped node reports only those derived from its database."""

    @operation("log", raises=(NotFoundError,))
    async def events(
        self, query: EventQuery = ALL_EVENTS, *, after: int = 0, before: int | None = None, limit: int = EVENTS_PER_PAGE
    ) -> EventPage:
        """Return up to `limit` retained events that match `query`, after the log position `after`.

        With `before`, return the events before that position, newest first. A page ends early after 1 MiB; its `more`
        field says whether to continue. Raises NotFoundError or UsageError for an unknown table, site or verdict.
        """

    @operation("log", reads=True)
    async def notices(self, *, kind: str | None = None, everything: bool = False) -> list[NoticeView]:
        """Return notices, newest first. `everything` includes acknowledged ones."""

    @operation("log", reads=True, endless=True)
    def follow_notices(self, *, kind: str | None = None, everything: bool = False) -> AsyncIterator[NoticeView]:
        """Yield existing notices, oldest first, then each new or recurring notice until the node closes."""

    @operation("log", raises=(NotFoundError,))
    async def acknowledge(self, ids: Sequence[int] | None = None) -> AcknowledgedView:
        """Hide these notices (default: all) until they recur. Raises NotFoundError for an unknown ID."""

    @operation("status", reads=True, waits=True)
    async def discover(self, *, seconds: float) -> DiscoverView:
        """Scan for `seconds`, and return the members and non-members found, with each member's dial state.

        A stopped node only browses; it does not announce itself or dial.
        """

    @operation("doctor", reads=True)
    async def doctor(self, checks: Sequence[str] = ()) -> DoctorView:
        """Run the named health checks (default: all), and return the problems found with suggested fixes.

        Changes nothing, but may read the database for several seconds. Raises UsageError for an unknown check.
        """

    @operation("integrity")
    async def check(self, *, repair: bool = False, invite: str | None = None) -> CheckReport:
        """Check the database against its log, and report the differences. This reads the whole database.

        With `repair`, restore rows, clocks and counters from the log, and request lost events from peers. If the
        database has to be rebuilt, `invite` supplies the membership that it may have lost.
        """

    # --- Tables and rows

    @operation("table_queries", reads=True)
    async def tables(self) -> list[TableView]:
        """Return the registered tables, sorted by name."""

    @operation("tables", raises=(NotFoundError, RegistrationError))
    async def add_table(
        self,
        table: str,
        key: Mapping[str, str],
        columns: Mapping[str, str],
        *,
        own_numbers: bool = False,
        table_class: str | None = None,
        renamed: Mapping[str, str] | None = None,
        merge: Mapping[str, str] | None = None,
    ) -> TableView:
        """Create a table and register it for replication. With an empty `key`, register an existing table.

        `key` and `columns` map column names to SQLite types. `own_numbers` allows an INTEGER PRIMARY KEY, whose values
        the application must keep unique across devices. Adding a table again changes only its `table_class`, if given
        (see `classify`). Raises RegistrationError if the table cannot be replicated (protocol §5), or if a new column
        has a type such as STRING, which SQLite treats as numeric. The result's `warnings` name existing ones.

        `renamed` maps former column names to new ones. A column that still has a former name is renamed, and values
        that other devices write under that name reach the column. `merge` sets merge rules, as in `alter_table`.

        In Python, use `Table.create`.
        """

    @operation("table_details", raises=(NotFoundError,), reads=True)
    async def show_table(self, table: str) -> TableDetails:
        """Return a table's definition, and how the other members' definitions differ.

        Raises NotFoundError unless this device has or removed the table, or is reported to lack it.
        """

    @operation("tables", raises=(NotFoundError, RegistrationError))
    async def alter_table(
        self,
        table: str,
        *,
        add_columns: Mapping[str, str] | None = None,
        rename_columns: Mapping[str, str] | None = None,
        merge: Mapping[str, str] | None = None,
    ) -> TableView:
        """Rename columns, add columns and then set merge rules, atomically. Repeating a change does nothing.

        `add_columns` maps names to SQLite types, and `rename_columns` maps old names to new ones. A renamed column
        keeps its values on every device. Raises RegistrationError for an adopted table, a key column, or a name that
        the table has or had.

        `merge` maps columns to `text`, `sum`, `set`, `json`, `latest` or `none`, for every device. Other columns keep
        their rules. It also works for an adopted table.
        """

    @operation("tables", raises=(NotFoundError, RegistrationError))
    async def remove_table(self, table: str) -> RemovedTableView:
        """Stop replicating a table on this device. Its rows stay in the database, and other devices keep the table.

        `add_table` brings it back and fetches the changes made meanwhile. Raises RegistrationError for an adopted
        table.
        """

    @operation("app_queries", raises=(NotFoundError, RegistrationError))
    async def set_indexes(
        self,
        table: str,
        *,
        indexes: Sequence[Sequence[str]] | None = None,
        search: Sequence[str] | None = None,
        substrings: bool = False,
    ) -> None:
        """Declare a table's indexes on this device. Each argument replaces its earlier declaration, unless omitted.

        `indexes` has the columns of each index. `search` has those of a full-text index, which queries read as the FTS5
        table `NAME_search`. With `substrings`, it finds any three or more characters, rather than whole words. Raises
        RegistrationError for an adopted table.
        """

    @operation("tables", raises=(NotFoundError,))
    async def classify(self, table: str, table_class: str) -> PolicyView:
        """Set a table's class to `shared`, `raw` or `private`. Applies immediately, also to open connections."""

    @operation("tables", raises=_WRITING)
    async def put(self, table: str, key: Values, columns: Values, *, base: Values | None = None) -> Receipt:
        """Write these columns of a row, creating it if necessary. The write is signed and on disk on return.

        `base` has the row's columns as you read them. Only those that differ from it are then written, and whatever
        another device has written since is kept or becomes a conflict.

        In Python, use `Table.upsert`.
        """

    @operation("tables", raises=_WRITING)
    async def remove(self, table: str, key: Values) -> Receipt:
        """Delete a row. Raises NotFoundError if it does not exist.

        In Python, use `Table.delete`.
        """

    @operation("tables", raises=_WRITING)
    async def import_rows(self, table: str, rows: Sequence[RowChange]) -> ImportReport:
        """Write rows in one atomic transaction. The control API accepts at most 500 rows per call.

        In Python, use `transaction`.
        """

    @operation("table_queries", raises=(NotFoundError, RegistrationError))
    async def get(self, table: str, key: Values) -> RowView | None:
        """Return the row with this key, or None if it does not exist.

        In Python, use `Table.get`.
        """

    @operation("table_queries", raises=(NotFoundError, RegistrationError))
    async def explain(self, table: str, key: Values) -> RowExplanation | None:
        """Return which write set each column of a row, and why the row exists or not. Return None for an unknown key.

        Distinguishes written, cleared and unmaterialized columns, also for deleted and withheld rows (protocol §5).
        """

    @operation("table_queries", raises=(NotFoundError, RegistrationError))
    async def rows(
        self,
        table: str,
        *,
        limit: int = ROWS_PER_PAGE,
        after: Values | None = None,
        before: Values | None = None,
    ) -> list[RowView]:
        """Return up to `limit` rows after the key `after`, or just before the key `before`, in encoded key order.

        A page ends early after 1 MiB of keys and values, so only an empty page marks the end.

        In Python, use `Table.rows`.
        """

    @operation("table_queries", raises=(NotFoundError, RegistrationError), reads=True)
    async def digest(self, table: str | None = None) -> list[TableDigest]:
        """Return the digest of one table, or of every registered table in name order."""

    @operation("change_feed", raises=(NotFoundError,), reads=True, endless=True)
    def changes(self, *, since: int | None = None, table: str | None = None) -> AsyncIterator[ChangeView]:
        """Yield every change after the sequence number `since`, or from now on, until the node closes.

        If `since` is no longer retained, every current row is yielded first.
        """

    # --- Table files

    @operation("table_export", raises=(NotFoundError,))
    def export_table(
        self, table: str, file: str | Path, *, format: str | None = None, force: bool = False
    ) -> AsyncIterator[TableExport]:
        """Write a snapshot of a table to a file. Yield progress, then the result; iterate to the end.

        `format` is `csv`, `tsv`, `json` or `jsonl` (default: from the file name). The file appears only when complete.
        Raises UsageError if it cannot be written, or if it exists and `force` is not set.
        """

    @operation("table_export", raises=(NotFoundError,))
    def export_text(
        self,
        table: str,
        *,
        format: str = "csv",
        bom: bool = True,
        where: str = "",
        params: Sequence[Value] = (),
        order_by: Sequence[str] = (),
        at_ms: int | None = None,
    ) -> AsyncIterator[ExportChunk]:
        """Yield the text that `export_table` would write, in chunks, for a download or a pipe. Encode it as UTF-8.

        With `bom`, CSV and TSV start with a byte-order mark, which Excel needs to recognize UTF-8. The other arguments
        select rows as in `find_rows`. Raises UsageError if the history that `at_ms` needs may be incomplete.
        """

    @operation("table_import", raises=(*_WRITING, FileFormatError))
    def import_table(
        self, table: str, file: str | Path, options: ImportOptions = DEFAULT_IMPORT, *, spool_key: bytes | None = None
    ) -> AsyncIterator[TableImport]:
        """Import a CSV, TSV, JSON, JSONL or xlsx file. Yield progress, then the result; iterate to the end.

        Bad rows are skipped and listed in the result. Raises FileFormatError, and writes nothing, if the file is
        unreadable or ambiguous. `spool_key` is for the command line, which encrypts its temporary copy of a pipe.
        """

    # --- Attachments

    @operation("attachments", raises=(NotFoundError, NoRoomError))
    def import_attachment(self, file: str | Path, *, name: str | None = None) -> AsyncGenerator[AttachmentProgress]:
        """Copy a file into the blob store. Yield progress, then the attachment; iterate to the end.

        Write the attachment to a row within a day, or it is removed again. Raises UsageError if the file is over the
        size limit, and NoRoomError if the quota or the disk cannot take it.

        In Python, use `add_attachment`, which also takes bytes and streams.
        """

    @operation("attachments", raises=_DOWNLOADING, waits=True)
    def fetch_attachment(
        self, attachment: Attachment, *, timeout_s: float = ATTACHMENT_WAIT_S
    ) -> AsyncIterator[AttachmentProgress]:
        """Download an attachment if this device lacks it, and yield the progress.

        Raises BehindError if nothing arrives for `timeout_s` seconds. The download continues in the background.
        """

    @operation("attachments", raises=_DOWNLOADING, waits=True)
    def read_attachment(
        self, attachment: Attachment, *, offset: int = 0, timeout_s: float = ATTACHMENT_WAIT_S
    ) -> AsyncIterator[bytes]:
        """Yield an attachment's verified content from `offset` on, in pieces of at most 1 MiB.

        Missing content is downloaded as by `fetch_attachment`, and yielded as it arrives. The iteration ends with the
        last byte or with an error, also if the node closes.
        """

    @operation("attachments", raises=_DOWNLOADING, waits=True)
    def export_attachment(
        self, attachment: Attachment, file: str | Path, *, force: bool = False, timeout_s: float = ATTACHMENT_WAIT_S
    ) -> AsyncIterator[AttachmentProgress]:
        """Write an attachment to a file, downloading it if needed. Yield progress; iterate to the end.

        The file appears only when complete. Raises UsageError if it exists and `force` is not set.
        """

    # --- History and queries

    @operation("history_queries", raises=(NotFoundError,))
    async def history(
        self, table: str, key: Key, *, before: str | None = None, limit: int = HISTORY_PER_PAGE
    ) -> RowHistory:
        """Return who changed a row and when, with old and new values, newest first. The row may be deleted.

        In Python, `key` may be anything that `Table.get` takes.

        A page has at most 1,000 entries and about 1 MiB. To continue, pass its last event id as `before`. Raises
        NotFoundError if this device knows no row with this key.
        """

    @operation("history_queries", raises=(NotFoundError,))
    async def activity(
        self, table: str | None = None, *, before: str | None = None, limit: int = ACTIVITY_PER_PAGE
    ) -> ActivityPage:
        """Return the recent transactions of all devices, or those that wrote to one table, newest first.

        The versions of whole files are listed among them, with what each has changed. A page has at most 1,000. To
        continue, pass its last id as `before`.
        """

    @operation("history_queries", raises=(NotFoundError,))
    def find_rows(
        self,
        table: str,
        *,
        where: str = "",
        params: Sequence[Value] = (),
        order_by: Sequence[str] = (),
        at_ms: int | None = None,
        limit: int | None = None,
        offset: int = 0,
        hidden: bool = True,
        count: bool = False,
        timeout_s: float = QUERY_S,
    ) -> AsyncIterator[RowPage]:
        """Yield one or more pages of the rows that match the SQL condition `where`, now or at the Unix time `at_ms`.

        `params` are the values of the condition's `?` placeholders. Rows are sorted by the columns in `order_by`, where
        a leading `-` means descending and `+` ascending, and then by key. With `hidden=False`, the current rows that an
        adopted file hides are left out. With `count`, each page has the number of all matches. Raises UsageError if the
        condition is invalid, or if filtering and sorting take longer than `timeout_s` seconds.
        """

    @operation("history_queries", waits=True)
    async def run_query(self, sql: str, params: Sequence[Value] = (), *, timeout_s: float = QUERY_S) -> QueryResult:
        """Run one SELECT on the tables of this device, with `params` as the values of its `?` placeholders.

        Raises UsageError for any other statement, after `timeout_s` seconds, and beyond 100,000 rows or 64 MiB.

        In Python, use `query`, which returns dicts or your own row type, unless you need a time limit.
        """

    @operation("app_queries", waits=True, endless=True)
    def follow_query(
        self, sql: str, params: Sequence[Value] = (), *, timeout_s: float = QUERY_S
    ) -> AsyncIterator[QueryResult]:
        """Run a live query: yield the result of `run_query` now and whenever it changes, until the node closes.

        Writes in quick succession produce one result. `timeout_s` limits each run.

        In Python, use `live`, which yields dicts or your own row type, unless you need a time limit.
        """

    @operation("history_queries", raises=(NotFoundError,), waits=True)
    async def explain_version(self, version: str, *, since: str | None = None) -> FileChanges:
        """Say what a version of a whole file has changed, compared with the one before it or with `since`.

        `activity` and `preview_revert` do so only for small files. This takes up to 10 seconds.
        """

    @operation("history_queries", raises=(NotFoundError,), waits=True)
    async def save_version(self, version: str, file: str | Path) -> list[str]:
        """Write a version of a whole file, as `activity` lists it, to a new file. Return the paths written.

        If the version has several files, or `file` is a folder, they are written into that folder under their names.
        """

    @operation("history_queries", raises=(NotFoundError, BusyError), waits=True)
    async def preview_revert(
        self,
        table: str | None = None,
        key: Key = None,
        *,
        to_ms: int | None = None,
        by: str | None = None,
        file: str | Path | None = None,
        transaction: str | None = None,
    ) -> RevertReport:
        """Return what `revert` would change, without writing."""

    @operation("reverts", raises=(*_WRITING, BusyError), waits=True)
    async def revert(
        self,
        table: str | None = None,
        key: Key = None,
        *,
        to_ms: int | None = None,
        by: str | None = None,
        file: str | Path | None = None,
        transaction: str | None = None,
        previewed: int | None = None,
    ) -> RevertReport:
        """Give rows the values that they had at the Unix time `to_ms`, or undo one `transaction`, with new events.

        `to_ms` applies to one row, to a `table`, to the tables of an adopted `file`, or else to every table. With `by`,
        undo only that device's changes. `transaction` is an id from `activity`, and later changes are kept. The id
        of a whole file's version brings that version back instead.

        A row is skipped if the history that it needs may be missing, or if it changed after the preview whose
        `position` is passed as `previewed`. Up to 10,000 rows are written atomically; if a larger revert is
        interrupted, call it again.
        """

    # --- Retention

    @operation("retention", raises=(NotFoundError,))
    async def evict(self, table: str, *, before_ms: int, everything: bool = False) -> RetentionReport:
        """Set a table's horizon to `before_ms` (Unix time), and remove older events from its log (protocol §5.5).

        Rows are unchanged. Each row's winning events are kept for new members, unless `everything` is set. That raises
        UsageError for a table of an adopted database.
        """

    @operation("retention", raises=(NotFoundError,))
    async def rehydrate(self, table: str) -> HistoryRequest:
        """Remove a table's horizon and request its history from peers (protocol §8)."""

    @operation("retention", raises=(NotFoundError,))
    async def compact(self, table: str | None = None) -> RetentionReport:
        """Remove superseded events from the log of one table, or of all. Rows are unchanged, but history is lost."""

    @operation("retention", raises=(NotFoundError, RegistrationError))
    async def forget(self, table: str, key: Values, *, undo: bool = False) -> ForgetReport:
        """Erase a row from this device's files, and discard later events for it. Other devices keep the row.

        It also leaves an application's full-text indexes, and the copies that the node keeps aside. The report names
        what may still hold the row.

        In a table with an origin key, a `key` without `meshnode_origin` means the versions of all origins, including
        later ones. With `undo`, accept the row again and request it from peers.
        """

    # --- Conflicts

    @operation("conflict_queries", raises=(NotFoundError,), reads=True)
    async def conflicts(
        self,
        table: str | None = None,
        *,
        everything: bool = False,
        limit: int = CONFLICTS_PER_PAGE,
        content_id: str | None = None,
    ) -> list[ConflictView]:
        """Return unresolved conflicts, newest first and at most 1,000. `everything` includes closed ones.

        `content_id` selects the conflicts about one row, by the value of its key.
        """

    @operation("conflict_queries", raises=(NotFoundError,))
    async def versions(self, table: str, key: Values) -> list[VersionView]:
        """Return each origin's version of a row, this device's first. `key` need not include `meshnode_origin`.

        Raises UsageError unless the table has an origin key (protocol §5.11).
        """

    @operation("conflict_queries", reads=True, endless=True)
    def conflict_changes(self, *, since: int | None = None) -> AsyncIterator[ConflictView]:
        """Yield conflicts that are recorded or updated after the change `since`, or from now on.

        Updates in quick succession are reported once, with the latest state. A conflict between origins is reported
        only once it is resolved. That of a whole file is reported when it begins and ends, and with `since` also if it
        is open. Ends when the node closes.
        """

    @operation("conflicts", raises=(NotFoundError, RegistrationError, MembershipError, IdentityError))
    async def resolve_conflict(
        self, conflict_id: str, *, prefer: str | None = None, value: Value = UNSET
    ) -> ConflictReceipt:
        """Resolve a conflict in favor of the device `prefer`, writing its value again if it is not the current one.

        For a conflict about one column, pass `value` instead of `prefer` to write your own, which may be null.

        `conflict_id` may also be a content ID. Between origins, this prefers that device's version to all current ones,
        on this device only, and changes no row. Raises UsageError if that device has no value in the conflict, if
        the conflict is closed, or if the choice would hide, merge or overwrite another row.

        Use `settle_conflicts` instead, except to choose between origins by a content ID.
        """

    @operation("conflicts", raises=(NotFoundError,))
    async def acknowledge_conflict(self, conflict_id: str) -> ConflictReceipt:
        """Close a conflict and keep the current value. The same two writes are not reported again.

        Use `settle_conflicts` with the choice `current` instead, which closes every conflict on the card.
        """

    @operation("conflicts", raises=(NotFoundError,))
    async def explain_conflicts(
        self, conflict_ids: Sequence[str], *, labels: Mapping[str, str] | None = None
    ) -> list[ConflictCard]:
        """Explain conflicts for a person: what happened, how the versions differ, and what each choice would do.

        A card covers all the open conflicts that have one cause, or are between the same transactions. Several
        conflicts of one migration give a card for all of them. Returns at most 100 cards, and changes nothing.

        `labels` has the names that an application's users know: for `table.column`, and for one row of `table`, as in
        `{"acct": "account", "entries": "entry/entries", "entries.amt": "amount"}`. With it, cards show no ids.
        """

    @operation("conflicts", raises=(NotFoundError, RegistrationError, MembershipError, IdentityError), waits=True)
    async def settle_conflicts(
        self,
        conflict_ids: Sequence[str],
        *,
        choice: str | None = None,
        prefer: str | None = None,
        value: Value = UNSET,
        exact: bool = False,
    ) -> list[SettleReceipt]:
        """Make one choice on the cards of up to 1,000 conflicts, and return a receipt for each card.

        `choice` is the name of a card's choice, or `current` to keep what the application sees. The choice `value`
        takes `value`. Instead of a choice, `prefer` takes one device's side. A card on which the choice cannot be made
        stays as it is, and its receipt says why.

        One ID stands for its whole card. If a user has seen the card, pass its `conflicts` with `exact=True`, which
        refuses a card that has gained a conflict since. `exact` does not apply to `keep-all`, `count-all`,
        `file-all` or a whole file.

        Use this rather than `resolve_conflict` or `acknowledge_conflict`, which act on a single conflict.
        """

    # --- Adopted files

    @operation("files", raises=(NotFoundError, RegistrationError, BusyError), waits=True)
    async def adopt_file(
        self,
        file: str | Path,
        *,
        whole: bool | None = None,
        companions: Sequence[str | Path] | None = None,
        tables: Sequence[str] = (),
        local: Sequence[str] = (),
        schema: str | None = None,
        own_numbers: bool = False,
        table_class: str | None = None,
        existing: str | None = None,
        references: Mapping[str, str] | None = None,
        renames: Mapping[str, str] | None = None,
        id_block: int | None = None,
        missing: str | None = None,
        check_versions: bool | None = None,
        profile: str | Path | None = None,
        roots: Mapping[str, str] | None = None,
        dry_run: bool = False,
    ) -> AdoptedView:
        """Back up an application's SQLite file, and sync it from now on. `adopted_files` shows the progress.

        `whole=False` merges rows, and `whole=True` never merges. Without it, a file syncs as it does on the other
        devices, as suits a known application, or by rows if it has a profile. Any other raises UsageError. An
        adopted file keeps its mode until it is released.

        Files with the same `schema` sync with each other. By default a file joins the database of its application,
        which is recognized by its tables, or else gets a name of its own. In doubt this raises UsageError.

        A whole file syncs as a unit, and nothing is added to it. A missing file is created.
        `existing="replace"` gives it the mesh's version, and "edited" syncs a file that paused as emptied or unrelated.
        `companions` adds other databases and small files, which share its versions and are installed with it. A known
        application's file gets its name and companions by itself. No other option applies.

        `profile` is the name of a shipped application profile, the path of your own, or "none", and holds for every
        device. By default the file gets the other members' profile, or else a shipped one that recognizes it. `roots`
        has this device's folder for each root in the profile's `paths`.

        `tables` selects tables and `local` leaves some out; those that cannot sync stay local. `existing` says what the
        file's rows are: "replace" for a new file, which gets the mesh's rows instead; "copy" for an older copy; "merge"
        for a database that was used separately; "edited" for a copy with later changes. `references` maps
        `table.column` to its parent table where the schema does not, or to "" if it has none. `id_block` is the number
        of ids that a device takes at a time. `own_numbers` and `table_class` are as for `add_table`. `missing` is
        "delete" or "restore", and says what becomes of rows that a table rebuild left out. `renames` maps a `table` or
        `table.column` to the name that a migration has given or will give it, or to "" if the migration drops it. With
        `check_versions=False`, changes do not wait for migrations. Call it again to add tables or change these answers.

        Raises RegistrationError, and changes nothing, if a table in `tables` cannot sync, a table refers to one that
        cannot, or a name is taken.

        Use this for another application's file. A Python program opens its own with `database`.
        """

    @operation("adoption", raises=(NotFoundError, BusyError), waits=True)
    async def draft_profile(self, file: str | Path) -> str:
        """Return a draft of an application profile for a database, as TOML with the evidence for each guess."""

    @operation("files", raises=(NotFoundError, BusyError), waits=True)
    async def release_file(self, file: str | Path | None = None) -> ReleasedView:
        """Stop syncing an adopted file (default: the only one), and restore its original schema."""

    @operation("files", raises=(NotFoundError, BusyError), waits=True)
    async def forget_versions(self, file: str | Path) -> ForgetReport:
        """Erase the older versions of a whole file, and its copies in `before-adopt`, from this device.

        The current version stays, as do the sides of an open conflict. Other devices keep their own history.
        """

    @operation("files", reads=True)
    async def adopted_files(self) -> list[AdoptedFileView]:
        """Return each adopted file with its tables, and why it is not current if it is not."""

    # --- Replication

    @operation("status", reads=True)
    async def peers(self) -> list[PeerView]:
        """Return the connection and sync status of every other member."""

    @operation("replication", raises=(NotFoundError,), reads=True)
    async def sync_state(self, peer: str | None = None) -> list[SyncStateView]:
        """Return the state of the inbound and outbound streams for `peer`, or for every other member."""

    @operation("replication", raises=(NotFoundError,), reads=True)
    async def frontier(self, peer: str | None = None) -> list[FrontierView]:
        """Return the causal frontier in site order, or the entry of `peer`. It shows order, not completeness."""

    @operation("replication", raises=(NotFoundError,))
    async def request_sync(self, peer: str | None = None, *, table: str | None = None) -> SyncRequest:
        """Request one table, or all, from `peer` or from every active member, and start a sync cycle now."""

    @operation("waiting", waits=True)
    async def wait(self, *, timeout_s: float, live_only: bool = False, sent: bool = False) -> WaitResult:
        """Wait up to `timeout_s` seconds until this node and every active member have all of each other's events.

        It then compares tables and adopted files with each connected member, and repairs a difference. One that it
        cannot repair ends the wait at once, with that member in `behind`.

        Disconnected members are dialed and the sync folder is read first. `unreached` names those that did not answer.
        With `sent`, it waits only until one other member or the sync folder has this device's changes.

        `live_only` considers only connected members. A timeout is not an error: check `complete` in the result.
        The result also lists `mismatches`, which can keep delivered values out of a table.

        In Python, use `wait_synced`, which raises an error at the timeout, unless you need `live_only` or `sent`.
        """

    @operation("replication")
    async def set_online(self, online: bool) -> None:
        """Stop or restart all networking. Local reads and writes continue while the node is offline.

        Raises NotFoundError if the node is not running. Going online raises UsageError if the node was started with the
        setting `enabled` false.
        """

    @operation("reconcile", raises=(NotFoundError, TransportError, BusyError))
    async def verify(
        self,
        peer: str,
        *,
        table: str | None = None,
        repair: bool = False,
        tell: Callable[[VerifyProgress], None] | None = None,
    ) -> VerifyReport:
        """Compare events and rows with a connected member, and report what differs and why (protocol §15).

        With `repair`, exchange the missing events and compare again. `tell` receives progress reports. Raises
        NotFoundError if the node is not running, UsageError if the member is not connected, and TransportError if the
        member aborts.
        """

    @operation("bundles", raises=(NotFoundError, BundleError))
    def export_events(
        self, file: str | Path, *, peer: str | None = None, force: bool = False, spool_key: bytes | None = None
    ) -> AsyncIterator[ExportView]:
        """Write a bundle of the events that `peer`, or any member, may lack. Yield progress, then the result.

        The file is encrypted for `peer`, or for every member that this device knows. Events are exported again until
        the peer acknowledges them, in a bundle or over a connection. Raises UsageError if the file cannot be written,
        or if it exists and `force` is not set. `spool_key` is as for `import_table`.
        """

    @operation("bundles", raises=(NotFoundError, BundleError))
    def import_events(self, file: str | Path, *, spool_key: bytes | None = None) -> AsyncIterator[IntakeView]:
        """Import a bundle that another member exported. Yield progress, then the result.

        Raises BundleError, and imports nothing, if the bundle is damaged or is for another mesh or device.
        `spool_key` is as for `import_table`.
        """

    # --- Joining another mesh

    @operation("joining", raises=(InviteError, PairingError, MembershipError, BusyError), waits=True)
    async def join(
        self,
        invite: str,
        *,
        merge: bool = True,
        leave_members: bool = False,
        leave_content: bool = False,
        name: str = "",
        timeout_s: float = 60.0,
    ) -> JoinView:
        """Move this device and its rows into the mesh of an invite. Tables and subscriptions stay valid.

        The rows of both sides survive. Of two values for one cell the newer wins, and the other is kept as a conflict.
        The device is backed up first, and a failure changes nothing.

        With an invite to its own mesh, a device that has left, was retired or is a copy rejoins under a new site ID,
        and brings the changes that it has made meanwhile. Any other device stays as it is.

        Raises UsageError if its mesh has other members, unless `leave_members` confirms that they stay behind, and if
        it has rows and `merge` is false. It also raises UsageError if the device lacks large values or attachments of
        its rows, unless `leave_content` confirms that those stay behind. `name` renames the device. `timeout_s` limits
        the search for the inviter. If the inviter must approve this device, the call waits until the invite expires.
        """

    @operation("joining", raises=(PairingError, MembershipError, BusyError), waits=True)
    async def pair(
        self,
        device: str,
        *,
        merge: bool = True,
        leave_members: bool = False,
        leave_content: bool = False,
        name: str = "",
        timeout_s: float = 30.0,
    ) -> JoinView:
        """Do what `join` does, through a nearby device that is open to pairing, given by name, id or `host:port`.

        While this runs, show the user the digits from `join_status`, and pass the answer to `pair_answer`. The name
        `*` stands for the only device that is open.

        In Python, use `pairing`, which takes these steps for you.
        """

    @operation("joining", raises=(NotFoundError, MembershipError, BusyError), waits=True)
    async def move_to_new_mesh(self, without: str) -> NewMeshView:
        """Shut out a lost device that this one may not `retire`, by moving to a new mesh with all rows and files.

        Ask the user first. This device is backed up, becomes the new mesh's authority, and gets its recovery key.
        Every other device goes on syncing with the lost one until it calls `join` with an invite from here and
        `leave_members`. It then keeps its rows too.

        The lost device's writes stay as far as they have arrived, and its files in the sync folder are read first.
        """

    @operation("joining", reads=True)
    async def join_status(self) -> JoinStatus:
        """Return the progress of a running `join` or `pair`."""

    @operation("joining", raises=(NotFoundError,))
    async def pair_answer(self, code: str, *, yes: bool) -> JoinStatus:
        """Tell a running `pair` whether the other device shows the digits `code`."""

    # --- Pairing

    @operation("pairing", raises=(MembershipError, IdentityError))
    async def invite(self, ttl_ms: int = INVITE_TTL_MS, *, confirm: bool = False, role: str = "member") -> InviteView:
        """Create an invite that expires after `ttl_ms` (protocol §10). With `confirm`, joining requires `decide`.

        A new device joins with `role`: "reader", "member" or "authority". Raises UsageError for any other, and while
        sync is paused, since no device could then use the invite.
        """

    @operation("pairing", waits=True)
    async def invited(self, invite_id: str, *, seen: str = "open", timeout_s: float = 0.0) -> InvitedView:
        """Return an invite's state, waiting up to `timeout_s` seconds for it to differ from `seen`."""

    @operation("pairing", reads=True)
    async def invites(self) -> list[OpenInviteView]:
        """Return the open invites, in order of expiry."""

    @operation("pairing", raises=(NotFoundError,))
    async def withdraw_invite(self, invite_id: str) -> OpenInviteView:
        """Revoke an open invite, even if a device is waiting for approval.

        Raises NotFoundError if no open invite has this ID, and UsageError if the ID is malformed.
        """

    @operation("pairing", raises=(NotFoundError, MembershipError, IdentityError))
    async def decide(self, named: str, *, approve: bool) -> CandidateView:
        """Approve or reject a device that is waiting to join. Rejecting it also ends its invite.

        `named` is a name, site ID or short ID. Raises NotFoundError if no such device is waiting, and UsageError if the
        name is ambiguous.
        """

    @operation("pairing", raises=(MembershipError, IdentityError, ConfigError, TransportError))
    async def nearby_open(self, ttl_ms: int = NEARBY_TTL_MS, *, role: str | None = None) -> NearbyView:
        """Allow one nearby device to pair without an invite within `ttl_ms`. Cancels any pairing in progress.

        The device joins with `role` (default: "member"). Raises NotFoundError if the node is not running.

        In Python, use `pairing`, which takes this and the following steps for you.
        """

    @operation("pairing", waits=True)
    async def nearby(self, *, seen: str = "", timeout_s: float = 0.0) -> NearbyView:
        """Return the state of nearby pairing, waiting up to `timeout_s` seconds for it to differ from `seen`."""

    @operation("pairing", raises=(NotFoundError, MembershipError))
    async def nearby_answer(self, code: str, *, yes: bool) -> NearbyView:
        """Confirm or deny that the other device shows `code`. Raises NotFoundError if that code is not pending."""

    @operation("pairing")
    async def nearby_close(self) -> NearbyView:
        """Stop accepting nearby devices."""

    # --- Membership and identity

    @operation("member_queries", reads=True)
    async def members(self) -> list[MemberView]:
        """Return all current and former members, including this device, senior authorities first (protocol §9)."""

    @operation("members", raises=_SIGNING)
    async def vouch(
        self, subject: str, *, name: str = "", recovery: str | None = None, passphrase: str | None = None
    ) -> RecordView:
        """Add a device by its public key (64 hex digits), or readmit one whose vouch is void by its name or site ID.

        `recovery` is the path of a recovery key file to sign with instead of this device's key, and `passphrase`
        unlocks that file. Raises MembershipError if the record would have no effect.
        """

    @operation("members", raises=_SIGNING)
    async def set_role(
        self, subject: str, role: str, *, recovery: str | None = None, passphrase: str | None = None
    ) -> RecordView:
        """Change a member's role to `authority`, `member` or `reader`. See `vouch` for `recovery` and `passphrase`."""

    @operation("member_queries", raises=(NotFoundError,), reads=True)
    async def preview_retirement(
        self, subject: str, *, at_ms: int | None = None, alone: bool = True
    ) -> RetirementPreview:
        """Return what `retire` would revert here, with a warning if the replaced values may be lost."""

    @operation("members", raises=_SIGNING)
    async def retire(
        self,
        subject: str,
        *,
        at_ms: int | None = None,
        alone: bool = True,
        recovery: str | None = None,
        passphrase: str | None = None,
    ) -> RecordView:
        """Revoke a member permanently, as of the past Unix time `at_ms` (default: now).

        Every node closes its connections, rejects its key, and reverts its writes after that time. See `vouch` for
        `recovery` and `passphrase`.

        Devices that only this member admitted after that time would lose their membership and writes too. This raises
        MembershipError: `vouch` for them first, or set `alone` to false to remove them.

        The member's files in the sync folder are read first. Raises MembershipError if some cannot be read.

        Also raises MembershipError unless this device is an authority that is senior to the member. Use
        `move_to_new_mesh` then.
        """

    @operation("members", raises=_SIGNING, waits=True)
    async def leave(self, *, timeout_s: float = LEAVE_S) -> LeaveView:
        """Retire this device permanently, after sending its writes to the connected members.

        Waits up to `timeout_s` seconds for them to receive the writes and the retirement. Raises MembershipError if no
        member has all its writes, unless `timeout_s` is 0. They then reach the mesh if this device joins again.
        """

    @operation("identity", raises=(IdentityError,))
    async def resume(self) -> IdentityView:
        """Make this copy of the database the device: publish again and fetch its own events (protocol §8.8)."""

    @operation("clock", reads=True)
    async def clock(self) -> ClockStatus:
        """Return the system clock, the logical clock, and a warning if either looks wrong."""

    @operation("clock", raises=_SIGNING)
    async def repair_clock(self, *, recovery: str | None = None, passphrase: str | None = None) -> ClockRepair:
        """Trust the system clock, and reissue the writes and membership changes that this device dated later.

        `recovery` names the file of the recovery key, which is needed if that key signed future-dated records.
        """

    # --- Settings

    @operation("settings", reads=True)
    async def config(self) -> ConfigView:
        """Return every setting with its effective value, its source, and any change that needs a restart."""

    @operation("settings", raises=(ConfigError,))
    async def set_config(self, values: Mapping[str, Any]) -> ConfigReceipt:
        """Change settings in `config.toml` atomically. Those that need no restart are in effect on return."""

    @operation("settings", raises=(ConfigError,))
    async def apply_config(self, text: str) -> ConfigReceipt:
        """Replace `config.toml` with `text`, including its comments. Omitted settings revert to their defaults."""

    @operation("settings", raises=(ConfigError,))
    async def reload(self) -> ReloadView:
        """Read `config.toml` again, and apply the settings that need no restart.

        Raises ConfigError, and keeps the current settings, if the file is invalid. Raises NotFoundError if the node is
        not running.
        """

    @operation("settings", reads=True)
    async def policy(self) -> PolicyView:
        """Return the replication policy and the table classes."""

    @operation("settings", raises=(ConfigError,))
    async def set_policy(self, setting: PolicyName, value: PolicyValue) -> PolicyView:
        """Change one policy setting, such as `scope`, in `config.toml`, with immediate effect."""

    # --- Attached apps

    @operation("apps", reads=True, endless=True)
    def project(self, schema: str, *, epoch: str = "", since: int = 0) -> AsyncGenerator[ProjectionPage]:
        """Yield pages of one schema's changes and current rows, for an app that keeps a copy, until the node closes.

        To resume, pass the `epoch` and `seq` of the last page. If that position is unknown or no longer retained, every
        row is sent first. Raises UsageError for an invalid schema name.
        """

    @operation("apps", raises=_WRITING)
    async def write_schema(self, schema: str, writes: Sequence[RowWrite]) -> WrittenView:
        """Write up to 10,000 rows to any tables of one schema, such as `main`, in one transaction.

        For example, `writes` may be `[{"table": "entries", "intent": "put", "key": {"id": "e1"}, "columns": {"memo":
        "Rent"}}, {"table": "drafts", "intent": "delete", "key": {"id": "d1"}}]`. If one write fails, none is made.

        In Python, use `transaction`.
        """


OPERATIONS: Final = declared_in(Operations)
