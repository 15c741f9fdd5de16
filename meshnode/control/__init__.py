"""The local control API: the running node's HTTP server and its client.

`routes.py` derives one route from each operation. `server.py` serves them through `app.py`, and `client.py` calls them.
`web/` is the dashboard, and `attached/` the client for attached applications.
"""
