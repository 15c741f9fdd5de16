"""SQLite persistence: connections, the event log, delivery state and replicated tables.

`sqlite/` owns the connections and the format. `log/` has the events, `delivery/` what each peer has received, `tables/`
the rows that the events produce, and `blobs/` large content.

Flags on a transaction have effects after its commit. `log_touched` invalidates the caches of the log, `files_touched`
wakes the adopted files, and `manifest_touched` updates the *manifest*, a file from which a lost database is rebuilt.
"""
