"""A title and advice for each kind of notice (protocol §6)."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from meshnode.model.problems import Remedy


@dataclass(frozen=True, slots=True)
class NoticeHelp:
    """Help for one kind. `todo` is empty if no action is needed or the notice itself gives the advice."""

    title: str
    todo: str = ""
    remedy: Remedy | None = None


_DEVICES: Final = Remedy("members")
_TABLES: Final = Remedy("table list")
_UPDATE: Final = "If this continues, install the same meshnode version on both devices."
_NO_ACTION: Final = "No action is needed."

KINDS: Final[Mapping[str, NoticeHelp]] = {
    "conflict": NoticeHelp("Changes conflict", "Choose what to keep.", Remedy("conflicts")),
    "paused": NoticeHelp("A database has stopped syncing", "Look up what it needs.", Remedy("adopt")),
    "newer-version": NoticeHelp("A newer version waits for an application to close"),
    "disk-full": NoticeHelp("The disk is full"),
    "skew": NoticeHelp(
        "A clock is far ahead", "Correct that device's clock. Its writes are accepted once their dates are reached."
    ),
    "clock-offset": NoticeHelp("Two clocks differ", "Correct both clocks: the write with the later timestamp wins."),
    "clock-behind": NoticeHelp("This device's clock is behind its latest write", "Correct this device's clock."),
    "clock-ahead": NoticeHelp(
        "This device dates its changes in the future", "Check the time, then run `meshnode clock --repair`."
    ),
    "clock-recovered": NoticeHelp("Future-dated changes were reissued", _NO_ACTION),
    "voided": NoticeHelp("A change that its author has since reissued was ignored", _NO_ACTION),
    "quota": NoticeHelp("A device sent too many changes for missing tables", "Add the missing tables.", _TABLES),
    "hlc-reuse": NoticeHelp(
        "A device wrote two changes with the same timestamp",
        "Its home was copied, or restored from a backup: run `meshnode identity resume` on the copy to keep, and "
        "`meshnode identity renew INVITE` on the other.",
    ),
    "malformed": NoticeHelp("A malformed change was received", _UPDATE),
    "unknown-signer": NoticeHelp("Changes from an unknown device", "If it should be in the mesh, invite it.", _DEVICES),
    "bad-signature": NoticeHelp(
        "Changes with an invalid signature", "Check that device: the changes differ from what was signed."
    ),
    "retired-signer": NoticeHelp("A retired device kept writing", "Its new writes were rejected.", _DEVICES),
    "late-below-cutoff": NoticeHelp("Changes arrived from before a device's retirement or demotion", _NO_ACTION),
    "left-behind": NoticeHelp("A device is still in the old mesh", "Invite it to this one.", _DEVICES),
    "member-moved": NoticeHelp(
        "A device has moved to another mesh",
        "If you moved it, create an invite on it, and join its mesh from this device.",
        _DEVICES,
    ),
    "retired-claim": NoticeHelp("A device claims to be retired", "If that is correct, retire it here too.", _DEVICES),
    "own-retirement": NoticeHelp("This device is retired", "Its rows are kept. To sync again, join as a new device."),
    "role": NoticeHelp("A read-only device wrote data", "To allow writes, give it the member role.", _DEVICES),
    "scope": NoticeHelp("Rows excluded by this device's policy", "Review `scope`.", Remedy("config show")),
    "reserved-name": NoticeHelp("A table has a reserved name", "Rename it on the device that writes to it."),
    "empty-key": NoticeHelp("A row without a key", "Write it with a key."),
    "wrong-origin": NoticeHelp(
        "A device wrote a row of another origin", "The write was dropped. If you do not trust the device, retire it."
    ),
    "unresolved-key": NoticeHelp("A row has an incompatible key", "Compare the primary key on both devices.", _TABLES),
    "forgotten": NoticeHelp("Writes to a forgotten row", _NO_ACTION),
    "schema-drift": NoticeHelp("Other devices write columns that are missing here", "Add the columns here.", _TABLES),
    "schema-limit": NoticeHelp("A table definition exceeds a limit", "Add the table on each device that needs it."),
    "renumbered": NoticeHelp(
        "A new row got another id", "Another device had used its id. Correct it wherever you have written it down."
    ),
    "replaced": NoticeHelp("A file got the mesh's data", "Delete its backup once you no longer need it."),
    "rows-removed": NoticeHelp("A file has lost many rows", "If that is wrong, bring back the earlier version."),
    "runtime-table": NoticeHelp(
        "Another device has created or dropped a table that this one uses", "Check its rows in the application."
    ),
    "no-root": NoticeHelp("Some paths lead nowhere", "Adopt the file again, and give their root a folder."),
    "repeated-key": NoticeHelp("Several rows have one key", "Only the first syncs. Change or delete the others."),
    "unconverted": NoticeHelp(
        "Some rows are in an old version's format",
        "Their device will never migrate them. Check that table's rows in the application.",
    ),
    "unlinked": NoticeHelp(
        "Local rows refer to a key that is gone",
        "In the application, give them the new key or delete them.",
    ),
    "table-unusable": NoticeHelp("A table cannot sync", "Look up the reason, then alter it in SQLite.", _TABLES),
    "withheld": NoticeHelp(
        "Rows violate a table's constraints", "Relax the CHECK, NOT NULL or trigger that rejects them."
    ),
    "blob-damaged": NoticeHelp(
        "A large value or attachment was damaged",
        "It is fetched again if another device has it. Check this device's disk.",
    ),
    "blob-invalid": NoticeHelp(
        "A device sent wrong content", "It was discarded. If this recurs, run `meshnode check` on that device."
    ),
    "blob-lost": NoticeHelp("No device has one value of a conflict", "Choose the other value, or write the row again."),
    "blob-no-room": NoticeHelp(
        "No room for large values or attachments", "Free disk space, or raise the setting `blob_quota_mib`."
    ),
    "blob-unsupported": NoticeHelp("A device cannot receive large values or attachments", "Upgrade meshnode there."),
    "partial": NoticeHelp(
        "Rows may be missing earlier writes", "Run `meshnode rehydrate` to request the history from other devices."
    ),
    "history-incomplete": NoticeHelp(
        "Reverted rows may be missing older values", "Bring the other devices online, then check the table."
    ),
    "evicted-unconfirmed": NoticeHelp("A device may lack evicted changes"),
    "resurrected": NoticeHelp("A deleted row exists again", "Delete it again if you do not want it."),
    "joined": NoticeHelp("A device joined", "If you do not know it, retire it.", _DEVICES),
    "pairing-refused": NoticeHelp("A join attempt was refused", "If it was you, create a new invite."),
    "twin": NoticeHelp("Another device is using this device's key", "Stop one of them and rejoin it as a new device."),
    "incarnation": NoticeHelp("This home was copied or restored", "See `meshnode identity --help` to resume syncing."),
    "rolled-back": NoticeHelp("A database was rolled back", "No action is needed: the missing data was requested."),
    "port-taken": NoticeHelp("The UDP port is taken", "Free it, or change `port`.", Remedy("config show")),
    "config-refused": NoticeHelp("The configuration is invalid", "Run `meshnode config check` to find the line."),
    "discovery": NoticeHelp("Discovery is degraded", "See the mdns check.", Remedy("doctor")),
    "announcement-ignored": NoticeHelp("An announcement was ignored", _UPDATE),
    "unreadable-state": NoticeHelp("Stored state cannot be read", "Run `meshnode check --repair`."),
    "request-limit": NoticeHelp("A device sent too many requests", _UPDATE),
    "frontier-full": NoticeHelp(
        "The device limit was reached",
        "A device can connect to at most 255 other devices over its lifetime. Retiring a device does not free its "
        "slot. To add more devices, create a new mesh.",
    ),
    "conflicts-dropped": NoticeHelp("Too many conflicts; some were dropped", "Resolve the rest.", Remedy("conflicts")),
    "unsigned": NoticeHelp("Local changes are not syncing yet", "They sync once this device may write.", _DEVICES),
    "unsyncable": NoticeHelp("Some rows cannot sync", "Fix the reported problem in the application's database."),
    "dangling-references": NoticeHelp("A migration left rows without their parent", "Tell the application's maker."),
    "renamed": NoticeHelp("A database got another name in the mesh", _NO_ACTION),
    "possible-ledger": NoticeHelp("A synced table may list migrations", "If it does, keep it local on every device."),
    "unwatched": NoticeHelp("Change capture on an adopted table was interrupted", _NO_ACTION),
    "mended": NoticeHelp("Rows or clocks were repaired", _NO_ACTION),
    "too-many-peers": NoticeHelp("The connection limit was reached", "Raise `max_links` if memory allows."),
    "handshakes": NoticeHelp("Many handshakes failed", "The links check names the device.", Remedy("doctor")),
    "handshake-failed": NoticeHelp("A handshake failed", "See the links check.", Remedy("doctor")),
    "taking-back": NoticeHelp("Revoked writes are being reverted", "Rows may show revoked values until this finishes."),
    "revoked-edit-merged": NoticeHelp(
        "A merged value may still hold a revoked edit", "Check the named rows, and correct them by hand."
    ),
    "taken-back": NoticeHelp("Revoked writes were reverted", _NO_ACTION),
    "retired": NoticeHelp("A retired device was refused", "It can rejoin only as a new device.", _DEVICES),
    "not-a-member": NoticeHelp("An unknown device was refused", "If it should be in the mesh, invite it.", _DEVICES),
    "other-app": NoticeHelp("A device of another application was refused", "Pair from the same application."),
    "not-authenticated": NoticeHelp("A device failed to authenticate", _UPDATE),
    "protocol-error": NoticeHelp("A device violated the protocol", _UPDATE),
    "version": NoticeHelp("A device uses a different protocol version", "Install the same version on both."),
    "limit": NoticeHelp("A device was refused because a limit was reached", _NO_ACTION),
    "internal": NoticeHelp("An internal error occurred", "See the node's log."),
    "erasure-due": NoticeHelp(
        "A forgotten row may still be on disk", "It is erased automatically; other readers may delay this."
    ),
}


def help_for_notice(name: str) -> NoticeHelp:
    """Return the help for a kind, deriving a title from its name if it is unknown."""
    found = KINDS.get(name)
    return found if found is not None else NoticeHelp(name.replace("-", " ").capitalize())
