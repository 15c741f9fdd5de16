"""Joining another mesh with a home that is already in use (profile §10.5)."""
