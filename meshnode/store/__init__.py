"""SQLite persistence: connections, the event log, delivery state and replicated tables."""
