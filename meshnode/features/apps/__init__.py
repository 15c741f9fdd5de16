"""Copies of one schema for applications attached to a node."""
