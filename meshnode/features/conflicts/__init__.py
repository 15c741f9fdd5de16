"""Listing and resolving conflicts. `engine.conflicts` detects them."""
