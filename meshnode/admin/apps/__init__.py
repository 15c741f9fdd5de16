"""Copies of one schema for applications attached to a node.

`service.py` runs in the node, and yields pages of changes. The `projection` modules run in the application, and apply
the pages to its database, the *copy*.

A *snapshot* is a full set of rows, sent when the copy cannot resume from its position in the change feed.
"""
