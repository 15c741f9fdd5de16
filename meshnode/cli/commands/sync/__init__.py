"""Commands that control replication and settings."""
