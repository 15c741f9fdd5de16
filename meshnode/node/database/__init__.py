"""`node.database`: an SQLite file whose schema and SQL are the application's, as a thin layer over adoption.

`database.py` has the handle for `Node`, and `blocking.py` that for `BlockingNode`. `connection.py` has the SQLite
connection that both hand out. See `meshnode.features.adoption` for the terms capture, checkout and note.
"""
