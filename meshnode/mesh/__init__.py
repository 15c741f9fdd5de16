"""The mesh node: finding and pairing devices, and replicating events between them.

Start with `replication`, which runs a session with each peer. Nothing here knows about application files.
"""
