"""`node.database`: an SQLite file whose schema and SQL are the application's, as a thin layer over adoption.

`database.py` has the handle for `Node`, and `blocking.py` that for `BlockingNode`. Both hand out the connections of
`connection.py`, and reach adoption through `own_file.py`. `meshnode.app_files.adoption` defines capture and note, and
its `app_files/sqlite/commits.py` a commit's boundary.
"""
