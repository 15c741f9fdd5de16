"""Syncing an application's own database file, as a working copy of the store (docs/internals/working-copies.md)."""
