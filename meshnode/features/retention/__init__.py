"""Eviction, compaction and erasure of history."""
