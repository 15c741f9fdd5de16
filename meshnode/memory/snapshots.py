"""The two kinds of snapshot and their content IDs. A snapshot has no local IDs, and no field for anything private."""

import hashlib
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import StrEnum
from functools import partial
from typing import Annotated, Final

from msgspec import Meta

MEMORY_PREFIX: Final = "memory:"
GROUND_TRUTH_PREFIX: Final = "ground-truth:"
EVIDENCE_IDS: Final = 10_000  # per ground truth

type Text = Annotated[str, Meta(min_length=1)]
type Time = Annotated[datetime, Meta(tz=True)]
type Count = Annotated[int, Meta(ge=0, le=2**63 - 1)]
type Number = Annotated[float, Meta(ge=-1e308, le=1e308)]  # excludes NaN and the infinities
type MemoryId = Annotated[str, Meta(pattern=rf"\A{MEMORY_PREFIX}[0-9a-f]{{64}}\Z")]

_now: Final = partial(datetime.now, UTC)


class Tier(StrEnum):
    """Where a memory is stored."""

    HOT = "hot"
    WARM = "warm"
    COLD = "cold"


@dataclass(frozen=True)
class Memory:
    """A remembered text. Only the text determines its content ID."""

    text: Text
    text_hash: str = field(init=False)  # SHA-256 of the text in UTF-8, as hex
    tier: Tier = Tier.HOT
    source_timestamp: Time = field(default_factory=_now)
    importance: Number = 0.5
    last_access_timestamp: Time | None = None
    access_count: Count = 0

    def __post_init__(self) -> None:
        object.__setattr__(self, "text_hash", _hash(self.text))

    @property
    def content_id(self) -> str:
        """The ID that every device derives for this text."""
        return MEMORY_PREFIX + self.text_hash


@dataclass(frozen=True)
class GroundTruth:
    """A statement and its support. Only the statement determines its content ID."""

    statement: Text
    state: Text = "candidate"
    confidence: Annotated[float, Meta(ge=0, le=1)] = 0.5
    maturity: Text = "emerging"
    created_timestamp: Time = field(default_factory=_now)
    updated_timestamp: Time = field(default_factory=_now)
    source: Text = "operator"
    source_weights: dict[Text, Number] = field(default_factory=dict)  # by type of source
    confirmation_count: Count = 0
    evidence: Annotated[tuple[MemoryId, ...], Meta(max_length=EVIDENCE_IDS)] = ()  # content IDs of memories, in order

    @property
    def content_id(self) -> str:
        """The ID that every device derives for this statement."""
        return ground_truth_id(self.statement)


Snapshot = Memory | GroundTruth


def memory_id(text: str) -> str:
    """Return the content ID of a memory, for example to cite one that has not arrived."""
    return MEMORY_PREFIX + _hash(text)


def ground_truth_id(statement: str) -> str:
    """Return the content ID of a ground truth."""
    return GROUND_TRUTH_PREFIX + _hash(statement)


def _hash(text: str) -> str:
    # Invalid text is refused when it is stored, with the field's name.
    return hashlib.sha256(str(text).encode("utf-8", "surrogatepass")).hexdigest()
