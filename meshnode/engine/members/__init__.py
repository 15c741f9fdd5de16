"""Membership records: issuing them, accepting them and applying their effects."""
