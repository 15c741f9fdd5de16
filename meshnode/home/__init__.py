"""The home directory of a node: keys, configuration, lock and database file."""
