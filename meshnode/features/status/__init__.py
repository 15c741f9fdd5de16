"""Status, metrics, and queries of events and notices."""
