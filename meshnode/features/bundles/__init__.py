"""Carrying events between devices in files."""
