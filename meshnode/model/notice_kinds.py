"""The complete list of notice kinds (protocol §6)."""

from typing import Final

from meshnode.errors import CloseCode
from meshnode.model import verdict

RENAMED: Final = "renamed"  # an adopted file has taken another name in the mesh
LEFT_BEHIND: Final = "left-behind"  # a device has yet to follow this one into its new mesh
MEMBER_MOVED: Final = "member-moved"  # a member answers for another mesh

_EVENTS: Final = {
    verdict.SKEW,
    verdict.QUOTA,
    verdict.MALFORMED,
    verdict.UNKNOWN_SIGNER,
    verdict.BAD_SIGNATURE,
    verdict.RETIRED_SIGNER,
    verdict.ROLE,
    verdict.VOIDED,
    *verdict.ADVANCING_DROPS,
    "clock-ahead",
    "clock-behind",
    "clock-recovered",
    "hlc-reuse",
    "late-below-cutoff",
    "own-retirement",
    "taken-back",
    "taking-back",
}
_ROWS: Final = {
    "conflicts-dropped",
    "dangling-references",
    "erasure-due",
    "evicted-unconfirmed",
    "history-incomplete",
    "mended",
    "no-root",
    "partial",
    "possible-ledger",
    RENAMED,
    "renumbered",
    "repeated-key",
    "replaced",
    "revoked-edit-merged",
    "resurrected",
    "rows-removed",
    "runtime-table",
    "schema-drift",
    "schema-limit",
    "table-unusable",
    "unconverted",
    "unlinked",
    "unreadable-state",
    "unsigned",
    "unsyncable",
    "unwatched",
    "withheld",
}
_LINKS: Final = {
    *(code.name.lower().replace("_", "-") for code in CloseCode),
    "announcement-ignored",
    "clock-offset",
    "discovery",
    "frontier-full",
    "handshake-failed",
    "handshakes",
    MEMBER_MOVED,
    "port-taken",
    "request-limit",
    "retired-claim",
    "rolled-back",
    "too-many-peers",
    "twin",
}
_BLOBS: Final = {"blob-damaged", "blob-invalid", "blob-lost", "blob-no-room", "blob-unsupported"}
_NODE: Final = {"config-refused", "incarnation", "joined", LEFT_BEHIND, "pairing-refused"}

CONFLICT, PAUSED, NEWER_VERSION = "conflict", "paused", "newer-version"
DISK_FULL: Final = "disk-full"  # it cannot be stored, so it appears only in streams and in the log
DISK_FULL_TEXT: Final = "The disk is full, so nothing syncs until you free some space"
ALERTS: Final = frozenset({CONFLICT, PAUSED, NEWER_VERSION, DISK_FULL})
"""The kinds that repeat what the status shows, for a person who is not looking. Each ends with its cause."""

NOTICE_KINDS: Final = frozenset(_EVENTS | _ROWS | _LINKS | _BLOBS | _NODE | ALERTS)
