"""The outcome of applying an event, and the reason for it (protocol §6)."""

from enum import StrEnum
from typing import Final

import msgspec


class Verdict(StrEnum):
    """An event's outcome. Protocol §6 lists which ones retain the event, advance a watermark or record a notice."""

    APPLIED = "applied"
    DUPLICATE = "duplicate"
    BELOW_HORIZON = "below-horizon"
    HELD = "held"
    REJECTED = "rejected"
    DROPPED = "dropped"


# Reasons for `rejected`. The sender retries these events until they are accepted.
SKEW: Final = "skew"
QUOTA: Final = "quota"

# Reasons for `dropped`, in the order in which they are checked.
MALFORMED: Final = "malformed"
UNKNOWN_SIGNER: Final = "unknown-signer"
BAD_SIGNATURE: Final = "bad-signature"
VOIDED: Final = "voided"
RETIRED_SIGNER: Final = "retired-signer"
ROLE: Final = "role"
SCOPE: Final = "scope"
RESERVED_NAME: Final = "reserved-name"
EMPTY_KEY: Final = "empty-key"
WRONG_ORIGIN: Final = "wrong-origin"
FORGOTTEN: Final = "forgotten"
UNRESOLVED_KEY: Final = "unresolved-key"

# Events dropped for these reasons still advance their group's watermark.
ADVANCING_DROPS: Final = frozenset({SCOPE, RESERVED_NAME, EMPTY_KEY, WRONG_ORIGIN, FORGOTTEN, UNRESOLVED_KEY})


def key_mismatch_message(table: str) -> str:
    """Explain the `unresolved-key` verdict and its fix."""
    return (
        "the table's key columns or their types differ between the two devices; compare `meshnode table list` on "
        f"both, make the keys match, then run `meshnode rehydrate {table}` to fetch the rows again"
    )


class ValidationResult(msgspec.Struct, frozen=True, gc=False, cache_hash=True):
    """A verdict with its reason, which only `rejected` and `dropped` have."""

    verdict: Verdict
    reason: str | None = None

    def text(self) -> str:
        """Format the result as in notices and conformance vectors: `applied`, `dropped:scope`."""
        return self.verdict.value if self.reason is None else f"{self.verdict.value}:{self.reason}"
