"""Memories and ground truths that replicate with their origin, built on the public API."""

from meshnode.memory.snapshots import GroundTruth, Memory, Snapshot, Tier, ground_truth_id, memory_id
from meshnode.memory.store import Evidence, MemoryStore, Rejected, Stored

__all__ = [
    "Evidence",
    "GroundTruth",
    "Memory",
    "MemoryStore",
    "Rejected",
    "Snapshot",
    "Stored",
    "Tier",
    "ground_truth_id",
    "memory_id",
]
