"""Commands that read and write tables and rows."""
