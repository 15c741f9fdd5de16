"""Backing up a device and restoring it."""
