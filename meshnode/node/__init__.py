"""The `Node` and `BlockingNode` classes that applications embed.

`services.py` builds the features' services, and `node.py` starts and stops them. `blocking.py` runs a node on its own
thread. Commands use `local.py` and `read_only.py` when no node is running.
"""
