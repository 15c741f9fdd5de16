"""What each condition means for every indicator, and how it is put to a person. The most urgent comes first.

The *indicators* are `status`, `wait`, `verify`, `doctor`, `SyncStatus`, the metrics and the dashboard.
"""

from enum import Flag, auto
from typing import Final, NamedTuple

from meshnode.admin.status.state import Condition
from meshnode.api import states


class Effect(Flag):
    NONE = 0
    NOTE = auto()  # `wait` and `verify` name it
    CAVEAT = auto()  # it qualifies "Up to date"
    SYNCING = auto()  # the node's state is "syncing"
    ATTENTION = auto()  # the node's state is "needs attention"
    INCOMPLETE = auto()  # `wait` fails
    UNSENT = auto()  # `wait --sent` fails
    LASTING = auto()  # waiting longer would not help
    UNEQUAL = auto()  # `verify` does not say "equal", even if the stores are


class Rule(NamedTuple):
    effect: Effect
    label: str = ""  # the state of the databases and devices that it concerns; empty if it changes none
    text: str = ""  # what is so; empty if `node_problems.py` or the file's own problem says it
    outlook: str = ""  # what will happen, or what to do
    check: str = ""  # the check of `doctor` that does not pass
    advice: str = ""  # for `doctor`; empty if that check examines the cause itself
    code: str = ""  # of its problem, if programs know it by another


_NAMED: Final = Effect.ATTENTION | Effect.NOTE
_QUALIFIES: Final = Effect.CAVEAT | Effect.NOTE
_STOPPED: Final = Effect.ATTENTION | Effect.INCOMPLETE
_STOPPED_HERE: Final = _STOPPED | Effect.UNSENT
_IN_TRANSIT: Final = Effect.SYNCING | Effect.INCOMPLETE
_DIFFERS: Final = _IN_TRANSIT | Effect.UNEQUAL
_DIFFERS_HERE: Final = _DIFFERS | Effect.UNSENT

_LOOK_THERE: Final = "Check the sync status on that device"
_CLOSE_THERE: Final = "Close it there to let it sync"


def _there(effect: Effect, text: str, outlook: str = "", label: str = states.SYNCING) -> Rule:
    """Return the rule for a state of another device's copy."""
    return Rule(
        effect, label, text, outlook, check="adopted", advice="check the status of that device", code="other-device"
    )


RULES: Final[dict[str, Rule]] = {
    # The whole node does not sync.
    "retired": Rule(_STOPPED_HERE, states.NOT_SYNCING, outlook="Pair it again to sync", check="membership"),
    "not-a-member": Rule(_STOPPED_HERE, states.NOT_SYNCING, outlook="Pair it again to sync", check="membership"),
    "disk-full": Rule(_STOPPED_HERE, states.NOT_SYNCING, check="disk"),
    Condition.FAILED: Rule(
        _STOPPED_HERE,
        states.FAILED,
        "Something went wrong while syncing {database}",
        "It will be tried again by itself",
        check="node",
        advice="if it lasts, free some memory or restart the node, and report the error in the log",
        code="task-failed",
    ),
    "sending-paused": Rule(
        _NAMED, states.NOT_SYNCING, outlook="Choose the copy that goes on syncing", check="identity"
    ),
    "disabled": Rule(
        _NAMED, states.NOT_SYNCING, outlook="Turn it on in the settings", check="links", advice="enable it"
    ),
    "not-running": Rule(Effect.ATTENTION, outlook="Changes will sync once it is started", check="node"),
    "network-failed": Rule(
        _NAMED,
        states.NOT_SYNCING,
        outlook="Restart the application to try again",
        check="links",
        advice="remove the cause, then restart the application",
    ),
    "offline": Rule(
        _NAMED,
        states.NOT_SYNCING,
        outlook="Changes will be sent when you resume it",
        check="links",
        advice="resume with `set_online(True)`, or restart the node",
    ),
    # The user must act.
    Condition.NEEDS_UPGRADE: Rule(
        _STOPPED,
        states.NEEDS_UPGRADE,
        "{device} runs a release of meshnode that is too old to sync",
        "Upgrade it there, and the changes of both devices will sync",
        check="links",
        advice="upgrade meshnode on that device, or retire it if it is no longer used",
        code="device-needs-upgrade",
    ),
    Condition.STALLED: Rule(
        _STOPPED, states.STALLED, "Sync with {device} is stalled", "Check the disk on both devices", check="streams"
    ),
    "join-request": Rule(
        Effect.ATTENTION, outlook="Approve or deny it", check="membership", advice="approve or deny it"
    ),
    "clock-problem": Rule(_NAMED, outlook="Changes wait until the date and time are right", check="clock"),
    "folder-problem": Rule(
        _NAMED,
        outlook="Sync through it resumes once it is available",
        check="links",
        advice="check that it is mounted, writable and not full; sync then resumes",
    ),
    Condition.PAUSED: Rule(
        _STOPPED_HERE | Effect.UNEQUAL, states.PAUSED, outlook="The details say what to do", check="adopted"
    ),
    Condition.LACKS_TABLE: Rule(
        _STOPPED_HERE | Effect.UNEQUAL, states.INCOMPLETE, outlook="Its other tables still sync", check="adopted"
    ),
    Condition.OUTDATED: Rule(
        Effect.ATTENTION | Effect.UNEQUAL,
        states.VERSIONS_DIFFER,
        "Update this application to get the newest changes to {database}",
        check="schema",
        advice="upgrade the application where it is behind",
        code="versions-differ",
    ),
    Condition.VERSIONS_DIFFER: Rule(
        Effect.ATTENTION | Effect.UNEQUAL,
        states.VERSIONS_DIFFER,
        "Versions of {database} differ",
        "Some changes wait until all devices have the same version of the application",
        check="schema",
        advice="upgrade the application where it is behind",
        code="versions-differ",
    ),
    "table-cannot-sync": Rule(
        _NAMED,
        states.CANNOT_SYNC,
        outlook="Its changes wait until it is fixed",
        check="schema",
        advice="change the table as described",
    ),
    "table-missing": Rule(
        _NAMED, outlook="They will appear once it is created", check="held", advice="create the table"
    ),
    "tables-differ": Rule(
        Effect.ATTENTION,
        states.TABLES_DIFFER,
        outlook="Use the same version of the application on both",
        check="schema",
    ),
    "changes-rejected": Rule(_NAMED, outlook="They will be sent again", check="held"),
    "download-stalled": Rule(
        _STOPPED,
        states.SYNCING,
        outlook="Turn on a device that has it, or make room for it",
        check="held",
        advice="connect a device that has them, or make room for them",
    ),
    "conflict": Rule(_NAMED, check="conflicts"),
    Condition.ROWS_LEFT: Rule(
        _STOPPED_HERE | Effect.LASTING | Effect.UNEQUAL,
        states.INCOMPLETE,
        "Some data in {database} cannot be sent",
        "It stays on this device until it is corrected",
        check="adopted",
        advice="correct that, or tell the application's maker",
        code="some-data-does-not-sync",
    ),
    "unsigned-values": Rule(
        _STOPPED_HERE | Effect.LASTING,
        states.INCOMPLETE,
        outlook="It stays on this device until the table is added again",
        check="schema",
        advice="add the table again",
    ),
    "some-data-does-not-sync": Rule(
        _NAMED,
        outlook="Tell the application's maker",
        check="adopted",
        advice="correct that, or tell the application's maker",
    ),
    Condition.ROWS_LEFT_THERE: _there(
        _STOPPED | Effect.LASTING | Effect.UNEQUAL,
        "Some data in {database} cannot be sent from {device}",
        _LOOK_THERE,
        states.INCOMPLETE,
    ),
    Condition.ROWS_DIFFER: Rule(
        _STOPPED | Effect.LASTING,
        states.INCOMPLETE,
        "Some data differs from that on {device}, and sending it again has not helped",
        "It needs a repair",
        check="streams",
        advice="do as it says, and compare again with `meshnode wait`",
        code="rows-differ",
    ),
    "restart-needed": Rule(Effect.ATTENTION, check="config", advice="restart the node"),
    # Something is on its way, or waits for another device.
    Condition.FILE_CONFLICT: Rule(
        _DIFFERS_HERE, states.CONFLICT, "{database} has a conflict", "Choose the version to keep"
    ),
    Condition.IN_USE: Rule(
        _DIFFERS_HERE,
        states.IN_USE,
        "{database} is in use",
        "It syncs once it is closed",
        check="adopted",
        advice="close it, or let its transaction end",
    ),
    Condition.AWAITS_UPGRADE: Rule(
        Effect.SYNCING | Effect.UNEQUAL,
        states.VERSIONS_DIFFER,
        "{database} waits for an upgrade on another device",
        check="schema",
        advice="check that device",
    ),
    Condition.AWAITS_TABLE: Rule(
        Effect.SYNCING | Effect.NOTE,
        states.TABLES_DIFFER,
        "{database} lacks a table that another device has",
        "Its rows appear once the application has created it here",
        check="schema",
        advice="start or upgrade the application here",
    ),
    Condition.AWAITS_DATA: Rule(_DIFFERS_HERE, states.SYNCING, "Syncing {database}"),
    Condition.NOT_FOLLOWED: Rule(Effect.NONE, states.NOT_SYNCING),
    Condition.TABLES_DIFFER: Rule(
        Effect.SYNCING, states.TABLES_DIFFER, "Some changes wait, because the tables here and on {device} differ"
    ),
    Condition.CONFLICT_THERE: _there(
        _DIFFERS, "{database} has a conflict on {device}", "Choose the version to keep", states.CONFLICT
    ),
    Condition.EXCHANGING: Rule(_IN_TRANSIT, states.SYNCING, "Syncing with {device}"),
    Condition.WORKING: Rule(_IN_TRANSIT | Effect.UNSENT, states.SYNCING, "Syncing {database}"),
    "downloading": Rule(_IN_TRANSIT, states.SYNCING),
    Condition.ARRIVING: Rule(_IN_TRANSIT, states.SYNCING, "Changes from {device} are arriving through the sync folder"),
    Condition.FOLDER_UNREAD: Rule(_IN_TRANSIT, states.SYNCING, "Looking for changes from {device} in the sync folder"),
    Condition.READER_WAITS: Rule(
        Effect.SYNCING | Effect.NOTE,
        states.WAITING,
        "{database} has changes that stay on this device while it is a reader",
        "Upgrade the application on a device that may write",
    ),
    Condition.PAUSED_THERE: _there(_DIFFERS, "{database} is paused on {device}", _LOOK_THERE, states.WAITING),
    Condition.OTHER_MODE: _there(_DIFFERS, "{database} syncs in another mode on {device}", _LOOK_THERE, states.WAITING),
    Condition.UNSENT_THERE: _there(
        _DIFFERS, "{database} has unsent changes on {device}", "They will arrive once it is closed and online there"
    ),
    Condition.SIGNING_THERE: _there(
        _DIFFERS, "{database} has unsent changes on {device}", "They will arrive while that device is online"
    ),
    Condition.MUST_CLOSE_THERE: _there(_DIFFERS, "{database} must be closed to get its newer version on {device}"),
    Condition.LOCKED_THERE: _there(_DIFFERS, "{database} is open on {device}", _CLOSE_THERE),
    Condition.BEHIND_THERE: _there(_DIFFERS, "{database} is behind on {device}", "It is catching up"),
    Condition.AWAY: Rule(
        _IN_TRANSIT, states.WAITING, "{device} is off or out of reach", "Your changes will be sent when it is back"
    ),
    Condition.UNCONFIRMED: Rule(
        _IN_TRANSIT, states.WAITING, "{device} has not confirmed all changes", "They are sent whenever it is in reach"
    ),
    Condition.IN_FOLDER: Rule(
        _IN_TRANSIT, states.WAITING, "Your changes are in the sync folder", "{device} will get them from there"
    ),
    Condition.UNKNOWN_THERE: _there(
        _DIFFERS, "{database} has an unknown state on {device}", _LOOK_THERE, states.WAITING
    ),
    # All that can sync is up to date.
    Condition.TABLES_LEFT: Rule(_QUALIFIES, code="some-data-does-not-sync"),
    Condition.TABLES_LEFT_THERE: _there(
        _QUALIFIES, "{database} has tables that cannot be sent from {device}", label=""
    ),
    "tables-differ-there": Rule(Effect.CAVEAT),
    "rows-rejected": Rule(_QUALIFIES, states.INCOMPLETE),
    "some-data-may-differ": Rule(_QUALIFIES),
    Condition.OPEN_THERE: _there(Effect.CAVEAT, "{database} is open on {device}", label=""),
    Condition.WAS_BEHIND: _there(Effect.CAVEAT, "{database} is behind on {device}", label=""),
    Condition.RELEASED_THERE: _there(Effect.CAVEAT, "{database} was released on {device}", label=""),
    Condition.NOT_ADDED_THERE: _there(Effect.NOTE, "{database} is not added on {device}", label=""),
    Condition.ABSENT: Rule(Effect.NONE),
}
