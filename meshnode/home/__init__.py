"""The home directory of a node: keys, configuration, lock and database file.

`directory.py` names the home's files, and `lock.py` allows one writing process. The `config*.py` modules read and write
the settings.

The *incarnation* is a random id kept in both the home and the database. If the two differ, the database may be a copy,
and the node does not publish.
"""
