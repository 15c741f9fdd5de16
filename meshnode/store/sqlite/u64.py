"""Store unsigned 64-bit clock parts in SQLite, preserving their order.

Values below 2^63 are stored as INTEGER, and larger ones as 8 big-endian bytes. SQLite sorts every INTEGER before every
BLOB, so a column without affinity sorts correctly and common values stay small.
"""

_SIGNED_END = 2**63


def to_sql(value: int) -> int | bytes:
    return value if value < _SIGNED_END else value.to_bytes(8, "big")


def from_sql(stored: int | bytes) -> int:
    return stored if isinstance(stored, int) else int.from_bytes(stored, "big")
