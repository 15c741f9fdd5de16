"""The exception hierarchy.

`str(error)` is for a programmer: it names what failed, why, and how to fix it. `error.text` is for an application's
user: it says what will happen or what to do, and has no addresses, paths, commands, Python calls or protocol terms.
"""

from enum import IntEnum, StrEnum
from typing import Final, Literal

REPAIR_ADVICE = "run `meshnode check --repair`"


class CloseCode(IntEnum):
    """Application close codes of a QUIC connection (protocol §7)."""

    DONE = 0
    PROTOCOL_ERROR = 1
    NOT_AUTHENTICATED = 2
    NOT_A_MEMBER = 3
    RETIRED = 4
    RESERVED = 5
    DUPLICATE = 6
    VERSION = 7
    LIMIT = 8
    INTERNAL = 9
    SHUTTING_DOWN = 10
    TWIN = 11
    OTHER_APP = 12


class ErrorText(StrEnum):
    """The texts of errors that users meet, and that the text of the error's class would not explain."""

    INVITE_EXPIRED = "This invite has expired. Create a new one on the other device."
    INVITE_REFUSED = "This invite has already been used or is no longer valid. Create a new one on the other device."
    OWN_INVITE = "This invite was created on this device. Enter it on the other device."
    NEWER_INVITE = "This invite comes from another version of the application. Update it on both devices."
    OTHER_APP = "The other device belongs to a different application. Pair from the same application on both devices."
    OLDER_DEVICE = "The other device has an older version of the application. Update it there, and try again."
    DENIED = "The other device did not accept this one. To try again, start again on both devices."
    NOT_APPROVED = "This device has not been accepted yet. Accept it on the other device, and try again."
    OUT_OF_REACH = "The other device is off or out of reach. Check that it is ready to pair, and try again."
    NOT_SYNCING = "This device is not syncing, so no other can reach it. Resume syncing, and try again."
    PAIRING_BUSY = "The other device is pairing with another one. Try again in a moment."
    SEVERAL_NEARBY = "Several devices nearby are ready to pair. Cancel on the others, or use an invite."
    ALREADY_PAIRED = "This device already syncs with others. To keep them, invite from here, and join on the other."
    NOT_SYNCED = "This device has not finished syncing. Try again when it is up to date."
    WRONG_CLOCK = "The date or time is wrong on one of your devices. Correct it, and try again."
    RETIRED = "This device was removed from your devices. Pair it again to sync."
    CANNOT_REJOIN = "This device was removed earlier, so it can only be paired again as a new device."
    MAY_NOT_INVITE = "This device may not add others. Add the new device from the one that you set up first."
    READ_ONLY = "This device may only view the data. Make the change on another device."
    LAST_CHANGES_UNSENT = "No other device has this one's latest changes yet. Let it sync, and try again."
    ALREADY_RUNNING = "The application is already running. Close its other window, and try again."
    NEWER_DATA = "This data was saved by a newer version of the application. Update the application to open it."
    CANNOT_UNLOCK = "The passphrase is wrong. Check it, and try again."
    NOTHING_TO_UNDO = "There is nothing to undo."
    NOTHING_TO_REDO = "There is nothing to redo."
    UNDO_REFUSED = "The last change cannot be undone, because the same data has been changed or used since."


class MeshError(Exception):
    """The base class of all meshnode errors. Show `text` to a user, and keep `str(error)` for the details."""

    text: str = "Something went wrong with syncing. Try again, and restart the application if it keeps happening."

    def __init__(self, *args: object, text: str | None = None) -> None:
        super().__init__(*args)
        if text is not None:
            self.text = str(text)


class InternalError(MeshError):
    """A call met an unexpected exception, such as a MemoryError or a bug, which is logged and is the `__cause__`."""

    text = "Something unexpected has happened. Try again, and tell the application's maker if it keeps happening."


class UsageError(MeshError):
    """An argument, flag, name or call sequence is invalid."""

    text = "That cannot be done as requested. Check what you entered, and try again."


class ConfigError(UsageError):
    """A configuration file or setting is invalid."""

    text = "A sync setting is not valid. Correct it, and try again."


class ClosedError(UsageError):
    """The node is closed, not yet open, or owned by another process."""

    text = "Syncing has stopped. Restart the application to continue."


class RowError(UsageError):
    """A row being read or written does not fit its table or row type. `table`, `column` and `key` say where."""

    text = "An item has a value that this application cannot use. Correct it, or update the application."

    def __init__(self, table: str, column: str, reason: str, key: dict[str, object] | None = None) -> None:
        where = f"column {column!r} of table {table!r}" if column else f"table {table!r}"
        super().__init__(f"{where}: {reason}" + (f" (in row {str(key)[:200]})" if key else ""))
        self.key = key or {}  # the stored key of a row that was read, if known
        self.table = table
        self.column = column  # empty if the error concerns the whole row


class FileFormatError(UsageError):
    """A file to import is unreadable or ambiguous. The message gives the line, the cause and any flag that decides."""

    text = "This file cannot be imported. Check that it is the right file, or save it in another format."


class BehindError(MeshError):
    """A wait timed out. The message names the members or the condition that it was waiting for."""

    text = "Syncing is taking longer than expected. It will continue when your other devices are in reach."

    def __init__(self, *args: object, text: str | None = None) -> None:
        """A `Problem` as the first argument supplies the text."""
        super().__init__(*args, text=text or (getattr(args[0], "text", None) if args else None))


class NotFoundError(MeshError):
    """The named table, row, site, invite or file does not exist."""

    text = "That could not be found. It may have been removed, so check it and try again."


def unreadable_file(path: object, error: OSError) -> MeshError:
    """Convert an error reading a user's file to NotFoundError if it is missing, or else UsageError."""
    if isinstance(error, FileNotFoundError):
        return NotFoundError(f"there is no file {path}")
    return UsageError(f"cannot read {path}: {reason_of(error)}")


def reason_of(error: Exception) -> str:
    """Return an error's message without the errno and path that Python adds to an OSError."""
    return error.strerror or str(error) if isinstance(error, OSError) else str(error)


class IdentityError(MeshError):
    """A site key, site id or key file is unusable."""

    text = "A security key is missing or cannot be used. Check the key, or restore this device from a backup."


class LockedError(IdentityError):
    """A key is protected by a passphrase that was not given."""

    text = "This data is locked. Enter the passphrase to open it."


class MembershipError(UsageError):
    """The signing device or key lacks permission: it is retired, a reader, no authority, or junior (protocol §9)."""

    text = "This device is not allowed to do that. Try it on the device that you set up first."

    def __init__(self, *args: object, cascades: bool = False, text: str | None = None) -> None:
        super().__init__(*args, text=text)
        self.cascades = cascades  # a retirement was refused only because it would remove other devices too


class InviteError(MeshError):
    """An invite is mistyped, damaged or expired."""

    text = "This is not a valid invite. Copy all of it from the other device, and try again."


PairingOutcome = Literal["cancelled", "timed out", "refused", "failed"]
_OUTCOME_TEXTS: Final[dict[PairingOutcome, str]] = {
    "cancelled": "Pairing was cancelled.",
    "timed out": "Pairing timed out. Check that the devices can reach each other, and start again on both.",
    "refused": "Pairing was refused. To try again, start again on both devices.",
    "failed": "Pairing failed. Start again on both devices.",
}
_REFUSAL_TEXTS: Final[dict[CloseCode | None, str]] = {
    CloseCode.NOT_AUTHENTICATED: ErrorText.INVITE_REFUSED,
    CloseCode.RETIRED: ErrorText.CANNOT_REJOIN,
    CloseCode.OTHER_APP: ErrorText.OTHER_APP,
}


class PairingError(MeshError):
    """Pairing ended without the device becoming a member."""

    def __init__(
        self,
        message: str = "",
        refusal: CloseCode | None = None,
        *,
        outcome: PairingOutcome = "failed",
        text: str | None = None,
    ) -> None:
        self.refusal = refusal  # the code with which the inviter refused
        self.outcome: PairingOutcome = outcome if refusal is None else "refused"
        super().__init__(message, text=text or _REFUSAL_TEXTS.get(refusal, _OUTCOME_TEXTS[self.outcome]))


class UnansweredError(PairingError):
    """Pairing is undecided because the connection was lost or approval is pending. The same key may retry."""

    def __init__(self, message: str, *, asked: bool) -> None:
        super().__init__(message, text=ErrorText.NOT_APPROVED if asked else ErrorText.OUT_OF_REACH)
        self.asked = asked  # the inviter has the request, and has yet to approve it


class BundleError(MeshError):
    """A bundle cannot be fully imported: it is damaged, truncated, or meant for another mesh or device."""

    text = "This file of changes is damaged or is meant for other devices. Export a new one."


class BackupError(MeshError):
    """A backup file is damaged, truncated or not a backup."""

    text = "This file is damaged or is not a backup. Choose another one."


class CodecError(MeshError):
    """Bytes are not deterministic CBOR, or a value cannot be encoded as such (protocol §2)."""

    text = "Some data is in a form that cannot be synced. Update the application, and try again."


class ClockExhaustedError(MeshError):
    """The hybrid logical clock cannot advance, so no event can be written (protocol §4)."""

    text = "This device's clock is far ahead, so nothing can be saved. Correct the date and time."


class EnvelopeError(MeshError):
    """A signed event or record was rejected. `reason` is the verdict's reason (protocol §6)."""

    text = "A change from another device could not be verified, and will be ignored."
    reason = "malformed"


class MalformedError(EnvelopeError):
    """The bytes are not a valid event or record."""


class UnknownSignerError(EnvelopeError):
    """The signer's key id is not in the keyring (SSP/1 §4)."""

    reason = "unknown-signer"


class BadSignatureError(EnvelopeError):
    """The signature does not verify under the signer's key and this mesh (SSP/1 §4)."""

    reason = "bad-signature"


class ProtocolError(MeshError):
    """A peer violated the protocol. The connection closes with `code` and the offending data is discarded."""

    text = "Another device sent something unexpected. Update the application on all your devices."

    def __init__(self, message: str, code: CloseCode = CloseCode.PROTOCOL_ERROR) -> None:
        super().__init__(message)
        self.code = code


class TransportError(MeshError):
    """A connection failed or was lost.

    `code` and `reason` are those of the close, and `site` is the peer, if known. `ours` is True if this side closed it.
    """

    text = "A connection failed or was lost. Check that the other side is running, and try again."

    def __init__(
        self,
        message: object,
        code: CloseCode | None = None,
        site: bytes | None = None,
        *,
        ours: bool = False,
        reason: str = "",
    ) -> None:
        super().__init__(message)
        self.code = code
        self.site = site
        self.ours = ours
        self.reason = reason


class StoreError(MeshError):
    """The database cannot be opened, read or written."""

    text = "Your data could not be read or saved. Restart the application, and try again."


class NoRoomError(StoreError):
    """The database's disk is full."""

    text = "The disk is full. Free some space, and try again."


class NotAllowedError(StoreError):
    """This user may not write to the database or its folder."""

    text = "The application may not save in its data folder. Check the folder's permissions, and try again."


class DamagedError(StoreError):
    """The file is corrupt or is not a database."""

    text = "The data on this device is damaged. Repair it, or restore it from a backup."


class BusyError(StoreError):
    """Another process is using the node, or the node is too busy. The message says which."""

    text = "Your data is in use right now. Try again in a moment."


class CorruptStateError(StoreError):
    """Stored delivery state is unreadable. It is never silently reset (NEOTH commit contract)."""

    text = "This device's record of syncing is damaged. Repair it, or restore it from a backup."


class RegistrationError(UsageError):
    """A table cannot be replicated. The message names the table, the column and the reason (protocol §5)."""

    text = "Some of this application's data cannot be synced. Update the application, or tell its developer."
