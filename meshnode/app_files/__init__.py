"""Syncing the SQLite files that applications own, row by row (`adoption`) or whole (`whole_files`).

A node that has only typed tables uses none of this.
"""
