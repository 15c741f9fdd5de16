"""Application profiles: reading, choosing, sharing and drafting them (docs/reference/profiles.md)."""
