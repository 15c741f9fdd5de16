"""Range-based set reconciliation with another member (protocol §15).

For `verify`, `coordinator.py` runs an `initiator.py` on one member and answers it on the other. Each side scans
its store (`scanner.py`), `range_search.py` narrows the differences down, and `classification.py` gives their causes.
`wait` uses the cheaper `checksum_exchange.py` instead.

- An *item* is the hash of an event or a row, and its *name* says which one. Each *set* has its own tree of items:
  EVENTS, ROWS and FROZEN rows. A *shape* is the hash of a definition; only checksums of one shape are compared.
- A *range* is the items with a common prefix, and its *total* is their count and XOR. A *leaf* is the smallest range,
  with a prefix of two bytes.
- Writes after the agreed *bound* may be in transit, and events below a horizon may be gone, so neither is compared.
- "Here" is this device, and "there" is the peer.
"""
