"""meshnode: plain SQLite tables that sync between the devices of one person or team, without a server.

Only the names in `__all__` are public. They are imported on first use, so a program loads only the code it needs.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from meshnode.api.views.adoption import AdoptedView, ReleasedView
    from meshnode.api.views.backup import BackupView, RestoreView
    from meshnode.api.views.blobs import AttachmentProgress
    from meshnode.api.views.bundles import ExportView, IntakeView
    from meshnode.api.views.clock import ClockRepair, ClockStatus
    from meshnode.api.views.common import (
        AcknowledgedView,
        AdoptedFileView,
        AvailableDatabaseView,
        BehindView,
        BlobsView,
        CatchUpView,
        CellView,
        ChangeView,
        CheckReport,
        ClockView,
        ColumnView,
        ConflictCounts,
        DifferenceView,
        ForgetReport,
        GroupView,
        HistoryRequest,
        IdentityView,
        ImportReport,
        LaggingView,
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
        SuspectView,
        TableDetails,
        TableDigest,
        TableView,
        WaitResult,
    )
    from meshnode.api.views.conflicts import (
        CardChoice,
        CardField,
        CardSide,
        ConflictCard,
        ConflictReceipt,
        ConflictView,
        SettleReceipt,
        SideView,
        TextPart,
        VersionView,
    )
    from meshnode.api.views.discovery import (
        AnnouncementView,
        DialView,
        DiscoverView,
        FoundMemberView,
        InterfaceView,
        PassedOverView,
        PeerAddressView,
    )
    from meshnode.api.views.doctor import DoctorView, FindingView
    from meshnode.api.views.events import EventPage, EventQuery, EventView
    from meshnode.api.views.history import (
        ActivityPage,
        CellChange,
        ChangedRow,
        HistoryEntry,
        QueryResult,
        RevertedRow,
        RevertReport,
        RowHistory,
        RowPage,
        TransactionView,
    )
    from meshnode.api.views.members import LeaveView, MemberView, RecordView
    from meshnode.api.views.metrics import MetricView, Sample
    from meshnode.api.views.pairing import (
        CandidateView,
        InvitedView,
        InviteView,
        JoinStatus,
        JoinView,
        NearbyView,
        OpenInviteView,
    )
    from meshnode.api.views.reconcile import (
        ComparedEvent,
        ComparedRowView,
        ComparedTableView,
        VerifyProgress,
        VerifyReport,
    )
    from meshnode.api.views.replication import (
        AskedView,
        FrontierView,
        RequestView,
        StagedView,
        SyncRequest,
        SyncStateView,
        SyncStatus,
    )
    from meshnode.api.views.schema import MismatchView, RemovedTableView
    from meshnode.api.views.settings import BeforeAfter, ConfigReceipt, ConfigView, ReloadView, SettingView
    from meshnode.api.views.table_files import ExportChunk, ImportOptions, ImportProblem, TableExport, TableImport
    from meshnode.control.attached.app import Attached, attach
    from meshnode.errors import (
        BackupError,
        BehindError,
        BundleError,
        BusyError,
        ClosedError,
        ConfigError,
        DamagedError,
        FileFormatError,
        IdentityError,
        InviteError,
        LockedError,
        MembershipError,
        MeshError,
        NoRoomError,
        NotAllowedError,
        NotFoundError,
        PairingError,
        RegistrationError,
        RowError,
        StoreError,
        TransportError,
        UsageError,
    )
    from meshnode.features.backup.backup import backup
    from meshnode.features.backup.restore import restore
    from meshnode.features.pairing.invite_join import join
    from meshnode.features.tables.change import Change
    from meshnode.features.tables.table import Table
    from meshnode.features.tables.transaction import Transaction, WritableTable
    from meshnode.features.tables.where import Where
    from meshnode.home.app_home import app_home
    from meshnode.home.config import Config
    from meshnode.home.database_file import open_database
    from meshnode.home.directory import Home
    from meshnode.model.blobs import Attachment
    from meshnode.model.policy import TableClass
    from meshnode.node.blocking import BlockingNode
    from meshnode.node.blocking_attached import BlockingAttached
    from meshnode.node.blocking_table import BlockingTable
    from meshnode.node.callbacks import CallQueue, Subscription
    from meshnode.node.database.blocking import BlockingDatabase
    from meshnode.node.database.database import Database
    from meshnode.node.node import Node
    from meshnode.node.open_options import Settings
    from meshnode.node.threaded import BlockingIterator

__all__ = [
    "AcknowledgedView",
    "ActivityPage",
    "AdoptedFileView",
    "AdoptedView",
    "AnnouncementView",
    "AskedView",
    "Attached",
    "Attachment",
    "AttachmentProgress",
    "AvailableDatabaseView",
    "BackupError",
    "BackupView",
    "BeforeAfter",
    "BehindError",
    "BehindView",
    "BlobsView",
    "BlockingAttached",
    "BlockingDatabase",
    "BlockingIterator",
    "BlockingNode",
    "BlockingTable",
    "BundleError",
    "BusyError",
    "CallQueue",
    "CandidateView",
    "CardChoice",
    "CardField",
    "CardSide",
    "CatchUpView",
    "CellChange",
    "CellView",
    "Change",
    "ChangeView",
    "ChangedRow",
    "CheckReport",
    "ClockRepair",
    "ClockStatus",
    "ClockView",
    "ClosedError",
    "ColumnView",
    "ComparedEvent",
    "ComparedRowView",
    "ComparedTableView",
    "Config",
    "ConfigError",
    "ConfigReceipt",
    "ConfigView",
    "ConflictCard",
    "ConflictCounts",
    "ConflictReceipt",
    "ConflictView",
    "DamagedError",
    "Database",
    "DialView",
    "DifferenceView",
    "DiscoverView",
    "DoctorView",
    "EventPage",
    "EventQuery",
    "EventView",
    "ExportChunk",
    "ExportView",
    "FileFormatError",
    "FindingView",
    "ForgetReport",
    "FoundMemberView",
    "FrontierView",
    "GroupView",
    "HistoryEntry",
    "HistoryRequest",
    "Home",
    "IdentityError",
    "IdentityView",
    "ImportOptions",
    "ImportProblem",
    "ImportReport",
    "IntakeView",
    "InterfaceView",
    "InviteError",
    "InviteView",
    "InvitedView",
    "JoinStatus",
    "JoinView",
    "LaggingView",
    "LeaveView",
    "LockedError",
    "MemberView",
    "MembershipError",
    "MeshError",
    "MetricView",
    "MismatchView",
    "NearbyView",
    "NoRoomError",
    "Node",
    "NotAllowedError",
    "NotFoundError",
    "NoticeView",
    "OpenInviteView",
    "PairingError",
    "PassedOverView",
    "PeerAddressView",
    "PeerView",
    "PolicyView",
    "QueryResult",
    "Receipt",
    "RecordView",
    "RegistrationError",
    "ReleasedView",
    "ReloadView",
    "RemovedTableView",
    "RequestView",
    "RestoreView",
    "RetentionReport",
    "RetirementPreview",
    "RevertReport",
    "RevertedRow",
    "RowChange",
    "RowError",
    "RowExplanation",
    "RowHistory",
    "RowPage",
    "RowView",
    "Sample",
    "SettingView",
    "Settings",
    "SettleReceipt",
    "SideView",
    "StagedView",
    "Status",
    "StoreError",
    "Subscription",
    "SuspectView",
    "SyncRequest",
    "SyncStateView",
    "SyncStatus",
    "Table",
    "TableClass",
    "TableDetails",
    "TableDigest",
    "TableExport",
    "TableImport",
    "TableView",
    "TextPart",
    "Transaction",
    "TransactionView",
    "TransportError",
    "UsageError",
    "VerifyProgress",
    "VerifyReport",
    "VersionView",
    "WaitResult",
    "Where",
    "WritableTable",
    "app_home",
    "attach",
    "backup",
    "join",
    "open_database",
    "restore",
]

__version__ = "0.3.0"

_MODULES = {
    "errors": (
        "BackupError BehindError BundleError BusyError ClosedError ConfigError DamagedError IdentityError InviteError "
        "LockedError MembershipError MeshError NoRoomError NotAllowedError NotFoundError PairingError "
        "FileFormatError RegistrationError RowError StoreError TransportError UsageError"
    ),
    "control.attached.app": "Attached attach",
    "node.blocking_attached": "BlockingAttached",
    "model.blobs": "Attachment",
    "api.views.blobs": "AttachmentProgress",
    "model.policy": "TableClass",
    "features.backup.backup": "backup",
    "api.views.adoption": "AdoptedView ReleasedView",
    "api.views.backup": "BackupView RestoreView",
    "node.blocking": "BlockingNode",
    "node.blocking_table": "BlockingTable",
    "api.views.bundles": "ExportView IntakeView",
    "api.views.table_files": "ExportChunk ImportOptions ImportProblem TableExport TableImport",
    "node.callbacks": "CallQueue Subscription",
    "features.tables.change": "Change",
    "home.app_home": "app_home",
    "home.config": "Config",
    "api.views.settings": "BeforeAfter ConfigReceipt ConfigView ReloadView SettingView",
    "api.views.conflicts": (
        "CardChoice CardField CardSide ConflictCard ConflictReceipt ConflictView SettleReceipt SideView TextPart "
        "VersionView"
    ),
    "home.database_file": "open_database",
    "api.views.discovery": (
        "AnnouncementView DialView DiscoverView FoundMemberView InterfaceView PassedOverView PeerAddressView"
    ),
    "api.views.doctor": "DoctorView FindingView",
    "api.views.events": "EventPage EventQuery EventView",
    "api.views.history": (
        "ActivityPage CellChange ChangedRow HistoryEntry QueryResult RevertReport RevertedRow RowHistory RowPage "
        "TransactionView"
    ),
    "home.directory": "Home",
    "features.pairing.invite_join": "join",
    "api.views.clock": "ClockRepair ClockStatus",
    "api.views.members": "LeaveView MemberView RecordView",
    "api.views.metrics": "MetricView Sample",
    "node.database.blocking": "BlockingDatabase",
    "node.database.database": "Database",
    "node.node": "Node",
    "node.open_options": "Settings",
    "api.views.pairing": "CandidateView InviteView InvitedView JoinStatus JoinView NearbyView OpenInviteView",
    "features.backup.restore": "restore",
    "features.tables.table": "Table",
    "node.threaded": "BlockingIterator",
    "features.tables.transaction": "Transaction WritableTable",
    "api.views.replication": "AskedView FrontierView RequestView StagedView SyncRequest SyncStateView SyncStatus",
    "api.views.reconcile": "ComparedEvent ComparedRowView ComparedTableView VerifyProgress VerifyReport",
    "api.views.schema": "MismatchView RemovedTableView",
    "features.tables.where": "Where",
}
"""The module of each public name. The default is `api.views.common`."""


def __getattr__(name: str) -> Any:
    """Import a public name on first use, so that a command loads only the modules that it needs."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    module = next((module for module, names in _MODULES.items() if name in names.split()), "api.views.common")
    return getattr(import_module(f"meshnode.{module}"), name)
