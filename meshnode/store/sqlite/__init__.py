"""SQLite connections, transactions, the writer thread and format migrations."""
