"""The replicated tables, and conversion between snapshots and their rows."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Any, Final

import msgspec

from meshnode import RowError, UsageError
from meshnode.codec.encoders import json_encoder
from meshnode.memory.snapshots import GROUND_TRUTH_PREFIX, MEMORY_PREFIX, GroundTruth, Memory, Snapshot

ORIGIN: Final = "meshnode_origin"  # the node accepts a row only from the site that this key column names
KEY: Final = {"content_id": "TEXT", ORIGIN: "TEXT"}
_JSON_COLUMNS: Final = ("source_weights", "evidence")


@dataclass(frozen=True)
class SnapshotTable[S: Snapshot]:
    name: str
    kind: type[S]
    columns: Mapping[str, str]

    def encode(self, snapshot: Snapshot) -> dict[str, Any]:
        """Return the canonical value of every column. Raises RowError for an invalid field."""
        try:
            checked = msgspec.convert({name: getattr(snapshot, name) for name in self.columns}, self.kind)
            return {name: _column_value(name, getattr(checked, name)) for name in self.columns}
        except (ValueError, OverflowError) as error:
            raise RowError(self.name, "", f"invalid {self.kind.__name__}: {error}") from error

    def decode(self, content_id: str, row: Mapping[str, Any]) -> S:
        """Return the snapshot in a row. Raises ValueError if it is invalid, or is not the content that its ID names."""
        values = {name: row.get(name) for name in self.columns}
        try:
            values |= {name: msgspec.json.decode(values[name] or "") for name in _JSON_COLUMNS if name in values}
        except (TypeError, RecursionError) as error:
            raise ValueError(f"invalid JSON: {error}") from error
        snapshot = msgspec.convert(values, self.kind)
        # Only memories have a `text_hash`. For a ground truth, both sides are None.
        if snapshot.content_id != content_id or values.get("text_hash") != getattr(snapshot, "text_hash", None):
            raise ValueError("the content does not match its hash")
        return snapshot


MEMORIES: Final = SnapshotTable(
    "memory.memories",
    Memory,
    {
        "text": "TEXT",
        "text_hash": "TEXT",
        "tier": "TEXT",
        "source_timestamp": "TEXT",
        "importance": "REAL",
        "last_access_timestamp": "TEXT",
        "access_count": "INTEGER",
    },
)
GROUND_TRUTHS: Final = SnapshotTable(
    "memory.ground_truths",
    GroundTruth,
    {
        "statement": "TEXT",
        "state": "TEXT",
        "confidence": "REAL",
        "maturity": "TEXT",
        "created_timestamp": "TEXT",
        "updated_timestamp": "TEXT",
        "source": "TEXT",
        "source_weights": "TEXT",
        "confirmation_count": "INTEGER",
        "evidence": "TEXT",
    },
)
TABLES: Final[tuple[SnapshotTable[Snapshot], ...]] = (MEMORIES, GROUND_TRUTHS)


def table_of(content_id: str) -> SnapshotTable[Snapshot]:
    if not (isinstance(content_id, str) and content_id.startswith((MEMORY_PREFIX, GROUND_TRUTH_PREFIX))):
        raise UsageError(f"invalid content ID {content_id!r:.80}: use `snapshot.content_id` or `memory_id(text)`")
    return MEMORIES if content_id.startswith(MEMORY_PREFIX) else GROUND_TRUTHS


def with_namespaced_sources(truth: GroundTruth, origin: str) -> GroundTruth:
    """Prefix each source with the peer that signed it, so that none passes for a local source."""
    prefix = f"peer:{origin}:"
    weights = {prefix + source: weight for source, weight in truth.source_weights.items()}
    return replace(truth, source=prefix + truth.source, source_weights=weights)


def _column_value(name: str, value: Any) -> Any:
    """Encode a snapshot's field for its column, canonically, so that equal content gives equal rows."""
    if name in _JSON_COLUMNS:
        return json_encoder(order="sorted")(value).decode()
    if isinstance(value, datetime):
        return value.astimezone(UTC).isoformat(timespec="microseconds")
    return msgspec.to_builtins(value)
