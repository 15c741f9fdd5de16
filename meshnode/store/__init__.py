"""SQLite persistence: connections, the event log, delivery state and replicated tables.

`sqlite/` owns the connections and the format. `log/` has the events, `delivery/` what each peer has received, `tables/`
the rows that the events produce, and `blobs/` large content.
"""
