"""meshnode: plain SQLite tables that sync between the devices of one person or team, without a server.

Start with `BlockingNode.open`, or `Node.open` under asyncio. Keep rows in your own SQLite file with `node.database`,
or in a typed `node.table`. Add a device with `node.pairing`, and follow the state of sync with `node.on_status`.

`dir` and `help` show the names that most applications need, and `__all__` lists every public one. They are imported on
first use, so a program loads only the code it needs.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:  # `as` tells type checkers that a name is exported
    from meshnode.api.views.adoption import AdoptedView as AdoptedView
    from meshnode.api.views.adoption import ReleasedView as ReleasedView
    from meshnode.api.views.backup import BackupView as BackupView
    from meshnode.api.views.backup import RestoreView as RestoreView
    from meshnode.api.views.blobs import AttachmentProgress as AttachmentProgress
    from meshnode.api.views.bundles import ExportView as ExportView
    from meshnode.api.views.bundles import IntakeView as IntakeView
    from meshnode.api.views.clock import ClockRepair as ClockRepair
    from meshnode.api.views.clock import ClockStatus as ClockStatus
    from meshnode.api.views.common import AcknowledgedView as AcknowledgedView
    from meshnode.api.views.common import AdoptedFileView as AdoptedFileView
    from meshnode.api.views.common import AvailableDatabaseView as AvailableDatabaseView
    from meshnode.api.views.common import BehindView as BehindView
    from meshnode.api.views.common import BlobsView as BlobsView
    from meshnode.api.views.common import CatchUpView as CatchUpView
    from meshnode.api.views.common import CellView as CellView
    from meshnode.api.views.common import ChangeView as ChangeView
    from meshnode.api.views.common import CheckReport as CheckReport
    from meshnode.api.views.common import ClockView as ClockView
    from meshnode.api.views.common import ColumnView as ColumnView
    from meshnode.api.views.common import ConflictCounts as ConflictCounts
    from meshnode.api.views.common import DeviceStateView as DeviceStateView
    from meshnode.api.views.common import DifferenceView as DifferenceView
    from meshnode.api.views.common import FailureView as FailureView
    from meshnode.api.views.common import ForgetReport as ForgetReport
    from meshnode.api.views.common import GroupView as GroupView
    from meshnode.api.views.common import HistoryRequest as HistoryRequest
    from meshnode.api.views.common import IdentityView as IdentityView
    from meshnode.api.views.common import ImportReport as ImportReport
    from meshnode.api.views.common import LaggingView as LaggingView
    from meshnode.api.views.common import NoticeView as NoticeView
    from meshnode.api.views.common import PeerView as PeerView
    from meshnode.api.views.common import PolicyView as PolicyView
    from meshnode.api.views.common import Receipt as Receipt
    from meshnode.api.views.common import RetentionReport as RetentionReport
    from meshnode.api.views.common import RetirementPreview as RetirementPreview
    from meshnode.api.views.common import RowChange as RowChange
    from meshnode.api.views.common import RowExplanation as RowExplanation
    from meshnode.api.views.common import RowView as RowView
    from meshnode.api.views.common import Status as Status
    from meshnode.api.views.common import SuspectView as SuspectView
    from meshnode.api.views.common import TableDetails as TableDetails
    from meshnode.api.views.common import TableDigest as TableDigest
    from meshnode.api.views.common import TableView as TableView
    from meshnode.api.views.common import TransferView as TransferView
    from meshnode.api.views.common import WaitResult as WaitResult
    from meshnode.api.views.conflicts import CardChoice as CardChoice
    from meshnode.api.views.conflicts import CardField as CardField
    from meshnode.api.views.conflicts import CardSide as CardSide
    from meshnode.api.views.conflicts import ConflictCard as ConflictCard
    from meshnode.api.views.conflicts import ConflictReceipt as ConflictReceipt
    from meshnode.api.views.conflicts import ConflictView as ConflictView
    from meshnode.api.views.conflicts import SettleReceipt as SettleReceipt
    from meshnode.api.views.conflicts import SideView as SideView
    from meshnode.api.views.conflicts import TextPart as TextPart
    from meshnode.api.views.conflicts import VersionView as VersionView
    from meshnode.api.views.discovery import AnnouncementView as AnnouncementView
    from meshnode.api.views.discovery import DialView as DialView
    from meshnode.api.views.discovery import DiscoverView as DiscoverView
    from meshnode.api.views.discovery import FoundMemberView as FoundMemberView
    from meshnode.api.views.discovery import InterfaceView as InterfaceView
    from meshnode.api.views.discovery import PassedOverView as PassedOverView
    from meshnode.api.views.discovery import PeerAddressView as PeerAddressView
    from meshnode.api.views.doctor import DoctorView as DoctorView
    from meshnode.api.views.doctor import FindingView as FindingView
    from meshnode.api.views.events import EventPage as EventPage
    from meshnode.api.views.events import EventQuery as EventQuery
    from meshnode.api.views.events import EventView as EventView
    from meshnode.api.views.history import ActivityPage as ActivityPage
    from meshnode.api.views.history import CellChange as CellChange
    from meshnode.api.views.history import ChangedRow as ChangedRow
    from meshnode.api.views.history import FileChanges as FileChanges
    from meshnode.api.views.history import FileRevertView as FileRevertView
    from meshnode.api.views.history import FileVersionView as FileVersionView
    from meshnode.api.views.history import HistoryEntry as HistoryEntry
    from meshnode.api.views.history import QueryResult as QueryResult
    from meshnode.api.views.history import RevertedRow as RevertedRow
    from meshnode.api.views.history import RevertReport as RevertReport
    from meshnode.api.views.history import RowHistory as RowHistory
    from meshnode.api.views.history import RowPage as RowPage
    from meshnode.api.views.history import TransactionView as TransactionView
    from meshnode.api.views.members import LeaveView as LeaveView
    from meshnode.api.views.members import MemberView as MemberView
    from meshnode.api.views.members import NewMeshView as NewMeshView
    from meshnode.api.views.members import RecordView as RecordView
    from meshnode.api.views.metrics import MetricView as MetricView
    from meshnode.api.views.metrics import Sample as Sample
    from meshnode.api.views.pairing import CandidateView as CandidateView
    from meshnode.api.views.pairing import InvitedView as InvitedView
    from meshnode.api.views.pairing import InviteView as InviteView
    from meshnode.api.views.pairing import JoinStatus as JoinStatus
    from meshnode.api.views.pairing import JoinView as JoinView
    from meshnode.api.views.pairing import NearbyView as NearbyView
    from meshnode.api.views.pairing import OpenInviteView as OpenInviteView
    from meshnode.api.views.pairing import PairingState as PairingState
    from meshnode.api.views.reconcile import ComparedEvent as ComparedEvent
    from meshnode.api.views.reconcile import ComparedRowView as ComparedRowView
    from meshnode.api.views.reconcile import ComparedTableView as ComparedTableView
    from meshnode.api.views.reconcile import VerifyProgress as VerifyProgress
    from meshnode.api.views.reconcile import VerifyReport as VerifyReport
    from meshnode.api.views.replication import AskedView as AskedView
    from meshnode.api.views.replication import FrontierView as FrontierView
    from meshnode.api.views.replication import RequestView as RequestView
    from meshnode.api.views.replication import StagedView as StagedView
    from meshnode.api.views.replication import SyncRequest as SyncRequest
    from meshnode.api.views.replication import SyncStateView as SyncStateView
    from meshnode.api.views.replication import SyncStatus as SyncStatus
    from meshnode.api.views.schema import MismatchView as MismatchView
    from meshnode.api.views.schema import RemovedTableView as RemovedTableView
    from meshnode.api.views.settings import BeforeAfter as BeforeAfter
    from meshnode.api.views.settings import ConfigReceipt as ConfigReceipt
    from meshnode.api.views.settings import ConfigView as ConfigView
    from meshnode.api.views.settings import ReloadView as ReloadView
    from meshnode.api.views.settings import SettingView as SettingView
    from meshnode.api.views.table_files import ExportChunk as ExportChunk
    from meshnode.api.views.table_files import ImportOptions as ImportOptions
    from meshnode.api.views.table_files import ImportProblem as ImportProblem
    from meshnode.api.views.table_files import TableExport as TableExport
    from meshnode.api.views.table_files import TableImport as TableImport
    from meshnode.api.views.table_warnings import SyncWarning as SyncWarning
    from meshnode.api.views.table_warnings import TableWarning as TableWarning
    from meshnode.control.attached.app import Attached as Attached
    from meshnode.control.attached.app import attach as attach
    from meshnode.errors import BackupError as BackupError
    from meshnode.errors import BehindError as BehindError
    from meshnode.errors import BundleError as BundleError
    from meshnode.errors import BusyError as BusyError
    from meshnode.errors import ClosedError as ClosedError
    from meshnode.errors import ConfigError as ConfigError
    from meshnode.errors import DamagedError as DamagedError
    from meshnode.errors import FileFormatError as FileFormatError
    from meshnode.errors import IdentityError as IdentityError
    from meshnode.errors import InternalError as InternalError
    from meshnode.errors import InviteError as InviteError
    from meshnode.errors import LockedError as LockedError
    from meshnode.errors import MembershipError as MembershipError
    from meshnode.errors import MeshError as MeshError
    from meshnode.errors import NoRoomError as NoRoomError
    from meshnode.errors import NotAllowedError as NotAllowedError
    from meshnode.errors import NotFoundError as NotFoundError
    from meshnode.errors import PairingError as PairingError
    from meshnode.errors import RegistrationError as RegistrationError
    from meshnode.errors import RowError as RowError
    from meshnode.errors import StoreError as StoreError
    from meshnode.errors import TransportError as TransportError
    from meshnode.errors import UsageError as UsageError
    from meshnode.home.app_home import app_home as app_home
    from meshnode.home.config import Config as Config
    from meshnode.home.database_file import open_database as open_database
    from meshnode.home.directory import Home as Home
    from meshnode.mesh.pairing.invite_join import join as join
    from meshnode.model.blobs import Attachment as Attachment
    from meshnode.model.policy import TableClass as TableClass
    from meshnode.model.problems import Problem as Problem
    from meshnode.model.problems import Remedy as Remedy
    from meshnode.model.problems import as_problem as as_problem
    from meshnode.node.blocking import BlockingNode as BlockingNode
    from meshnode.node.blocking_attached import BlockingAttached as BlockingAttached
    from meshnode.node.blocking_table import BlockingTable as BlockingTable
    from meshnode.node.callbacks import CallQueue as CallQueue
    from meshnode.node.callbacks import Subscription as Subscription
    from meshnode.node.database.blocking import BlockingDatabase as BlockingDatabase
    from meshnode.node.database.database import Database as Database
    from meshnode.node.node import Node as Node
    from meshnode.node.offline_repair import repair as repair
    from meshnode.node.open_options import Settings as Settings
    from meshnode.node.pairing import Pairing as Pairing
    from meshnode.node.threaded import BlockingIterator as BlockingIterator
    from meshnode.recovery.backup.backup import backup as backup
    from meshnode.recovery.backup.restore import restore as restore
    from meshnode.tables.typed.change import Change as Change
    from meshnode.tables.typed.table import Table as Table
    from meshnode.tables.typed.transaction import Transaction as Transaction
    from meshnode.tables.typed.transaction import WritableTable as WritableTable
    from meshnode.tables.typed.where import Where as Where

__version__ = "0.6.0"

_MODULES = {
    "api.views.adoption": "AdoptedView ReleasedView",
    "api.views.backup": "BackupView RestoreView",
    "api.views.blobs": "AttachmentProgress",
    "api.views.bundles": "ExportView IntakeView",
    "api.views.clock": "ClockRepair ClockStatus",
    "api.views.common": (
        "AcknowledgedView AdoptedFileView AvailableDatabaseView BehindView BlobsView CatchUpView CellView ChangeView "
        "CheckReport ClockView ColumnView ConflictCounts DeviceStateView DifferenceView FailureView ForgetReport "
        "GroupView HistoryRequest IdentityView ImportReport LaggingView NoticeView PeerView PolicyView Receipt "
        "RetentionReport RetirementPreview RowChange RowExplanation RowView Status SuspectView TableDetails "
        "TableDigest TableView TransferView WaitResult"
    ),
    "api.views.conflicts": (
        "CardChoice CardField CardSide ConflictCard ConflictReceipt ConflictView SettleReceipt SideView TextPart "
        "VersionView"
    ),
    "api.views.discovery": (
        "AnnouncementView DialView DiscoverView FoundMemberView InterfaceView PassedOverView PeerAddressView"
    ),
    "api.views.doctor": "DoctorView FindingView",
    "api.views.events": "EventPage EventQuery EventView",
    "api.views.history": (
        "ActivityPage CellChange ChangedRow FileChanges FileRevertView FileVersionView HistoryEntry QueryResult "
        "RevertedRow RevertReport RowHistory RowPage TransactionView"
    ),
    "api.views.members": "LeaveView MemberView NewMeshView RecordView",
    "api.views.metrics": "MetricView Sample",
    "api.views.pairing": (
        "CandidateView InvitedView InviteView JoinStatus JoinView NearbyView OpenInviteView PairingState"
    ),
    "api.views.reconcile": "ComparedEvent ComparedRowView ComparedTableView VerifyProgress VerifyReport",
    "api.views.replication": "AskedView FrontierView RequestView StagedView SyncRequest SyncStateView SyncStatus",
    "api.views.schema": "MismatchView RemovedTableView",
    "api.views.settings": "BeforeAfter ConfigReceipt ConfigView ReloadView SettingView",
    "api.views.table_warnings": "SyncWarning TableWarning",
    "api.views.table_files": "ExportChunk ImportOptions ImportProblem TableExport TableImport",
    "control.attached.app": "Attached attach",
    "errors": (
        "BackupError BehindError BundleError BusyError ClosedError ConfigError DamagedError FileFormatError "
        "IdentityError InternalError InviteError LockedError MembershipError MeshError NoRoomError NotAllowedError "
        "NotFoundError PairingError RegistrationError RowError StoreError TransportError UsageError"
    ),
    "recovery.backup.backup": "backup",
    "recovery.backup.restore": "restore",
    "mesh.pairing.invite_join": "join",
    "tables.typed.change": "Change",
    "tables.typed.table": "Table",
    "tables.typed.transaction": "Transaction WritableTable",
    "tables.typed.where": "Where",
    "home.app_home": "app_home",
    "home.config": "Config",
    "home.database_file": "open_database",
    "home.directory": "Home",
    "model.blobs": "Attachment",
    "model.policy": "TableClass",
    "model.problems": "Problem Remedy as_problem",
    "node.blocking": "BlockingNode",
    "node.blocking_attached": "BlockingAttached",
    "node.blocking_table": "BlockingTable",
    "node.callbacks": "CallQueue Subscription",
    "node.database.blocking": "BlockingDatabase",
    "node.database.database": "Database",
    "node.node": "Node",
    "node.offline_repair": "repair",
    "node.open_options": "Settings",
    "node.pairing": "Pairing",
    "node.threaded": "BlockingIterator",
}
"""The public names of each module."""

_EVERYDAY = (
    "Attachment BehindError BlockingDatabase BlockingNode BlockingTable BusyError CallQueue Database MeshError Node "
    "Pairing PairingState SyncStatus Table Transaction Where"
)

if not TYPE_CHECKING:  # type checkers would take a computed list for an empty one
    __all__ = sorted(" ".join(_MODULES.values()).split())


def __dir__() -> list[str]:
    """List the everyday names, for completion and `help`."""
    return [*_EVERYDAY.split(), *(name for name in globals() if name.startswith("__"))]


def __getattr__(name: str) -> Any:
    """Import a public name on first use, so that a command loads only the modules that it needs."""
    for module, names in _MODULES.items():
        if name in names.split():
            return getattr(import_module(f"meshnode.{module}"), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
