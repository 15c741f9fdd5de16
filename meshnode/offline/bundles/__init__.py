"""Carrying events between devices in files.

A *bundle* is one direction of a sync session, in the file format of `bundle_format.py`. Its last frame is the *seal*,
the writer's signature over everything before it. `exporter.py` produces the frames, from where `peer_cursors.py` says.
`importer.py` reads them, and `ingest.py` commits them.
"""
