"""Replicating an existing database that applications write with plain SQL."""
