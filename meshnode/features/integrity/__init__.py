"""Checking the store against the event log, and repairing it."""
