"""The event log and the bookkeeping that is stored with it.

`event_log.py` has the events, and `removed_ranges.py` explains each position that is missing. `records.py` and
`schema_records.py` have the signed records. `model` defines the terms for events.

- An event is *applied*, *held* while its table is missing, or *unresolved* (state 2) if its key does not fit the table.
  An unresolved event is not sent to peers.
- A *rejected* event must be sent again by the peer. An event has *settled* once its verdict is final.
- A *purge* reverts revoked writes, and so needs the events that they had superseded.
- *Rehydrating* a table drops its horizon and fetches the evicted events again.
- A row is *forgotten* once the user has erased it from this device. Only the ids of its events are kept, as *receipts*.
"""
