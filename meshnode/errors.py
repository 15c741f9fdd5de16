"""The exception hierarchy. Each message names what failed, why, and how to fix it."""

from __future__ import annotations

from enum import IntEnum
from typing import Literal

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


class MeshError(Exception):
    """The base class of all meshnode errors."""


class UsageError(MeshError):
    """An argument, flag, name or call sequence is invalid."""


class ConfigError(UsageError):
    """A configuration file or setting is invalid."""


class ClosedError(UsageError):
    """The node is closed, not yet open, or owned by another process."""


class RowError(UsageError):
    """A row being read or written does not fit its table or row type. `table`, `column` and `key` say where."""

    def __init__(self, table: str, column: str, reason: str, key: dict[str, object] | None = None) -> None:
        where = f"column {column!r} of table {table!r}" if column else f"table {table!r}"
        super().__init__(f"{where}: {reason}" + (f" (in row {str(key)[:200]})" if key else ""))
        self.key = key or {}  # the stored key of a row that was read, if known
        self.table = table
        self.column = column  # empty if the error concerns the whole row


class FileFormatError(UsageError):
    """A file to import is unreadable or ambiguous. The message gives the line, the cause and any flag that decides."""


class BehindError(MeshError):
    """A wait timed out. The message names the members or the condition that it was waiting for."""


class NotFoundError(MeshError):
    """The named table, row, site, invite or file does not exist."""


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


class LockedError(IdentityError):
    """A key is protected by a passphrase that was not given."""


class MembershipError(UsageError):
    """The signing device or key lacks permission: it is retired, a reader, no authority, or junior (protocol §9)."""

    def __init__(self, *args: object, cascades: bool = False) -> None:
        super().__init__(*args)
        self.cascades = cascades  # a retirement was refused only because it would remove other devices too


class InviteError(MeshError):
    """An invite is mistyped, damaged or expired."""


PairingOutcome = Literal["cancelled", "timed out", "refused", "failed"]


class PairingError(MeshError):
    """Pairing ended without the device becoming a member."""

    def __init__(
        self, message: str = "", refusal: CloseCode | None = None, *, outcome: PairingOutcome = "failed"
    ) -> None:
        super().__init__(message)
        self.refusal = refusal  # the code with which the inviter refused
        self.outcome: PairingOutcome = outcome if refusal is None else "refused"


class UnansweredError(PairingError):
    """Pairing is undecided because the connection was lost or approval is pending. The same key may retry."""

    def __init__(self, message: str, *, asked: bool) -> None:
        super().__init__(message)
        self.asked = asked  # the inviter has the request, and has yet to approve it


class BundleError(MeshError):
    """A bundle cannot be fully imported: it is damaged, truncated, or meant for another mesh or device."""


class BackupError(MeshError):
    """A backup file is damaged, truncated or not a backup."""


class CodecError(MeshError):
    """Bytes are not deterministic CBOR, or a value cannot be encoded as such (protocol §2)."""


class ClockExhaustedError(MeshError):
    """The hybrid logical clock cannot advance, so no event can be written (protocol §4)."""


class EnvelopeError(MeshError):
    """A signed event or record was rejected. `reason` is the verdict's reason (protocol §6)."""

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

    def __init__(self, message: str, code: CloseCode = CloseCode.PROTOCOL_ERROR) -> None:
        super().__init__(message)
        self.code = code


class TransportError(MeshError):
    """A connection failed or was lost.

    `code` and `reason` are those of the close, and `site` is the peer, if known. `ours` is True if this side closed it.
    """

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


class NoRoomError(StoreError):
    """The database's disk is full."""


class NotAllowedError(StoreError):
    """This user may not write to the database or its folder."""


class DamagedError(StoreError):
    """The file is corrupt or is not a database."""


class BusyError(StoreError):
    """Another process is using the node, or the node is too busy. The message says which."""


class CorruptStateError(StoreError):
    """Stored delivery state is unreadable. It is never silently reset (NEOTH commit contract)."""


class RegistrationError(UsageError):
    """A table cannot be replicated. The message names the table, the column and the reason (protocol §5)."""
