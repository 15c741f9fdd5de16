"""Replicated tables: definitions, row state, writes and queries."""
