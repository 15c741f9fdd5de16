"""Eviction, compaction and erasure of history.

`eviction.py` defines eviction and compaction. Both run a *sweep*, one pass over a table's log (`sweep.py`), which keeps
what `needed_events.py` selects. `erasure.py` removes a row entirely, and `maintenance.py` shrinks the file.
`deleted_rows.py` fetches back the values that a conflict turns out to need.
"""
