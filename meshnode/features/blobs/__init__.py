"""Attachments, and the transfer of blobs between members (profile §24)."""
