"""Attachments, and the transfer of blobs between members (protocol §24).

`exchange.py` runs a `server.py`, a `fetcher.py` and its `downloader.py` on each connection. `outgoing.py`
decides what a peer may get, and `wanted.py` what this node downloads.

A blob travels in *parts*: part 0 lists the digests of the chunks, and part N is chunk N - 1. A peer *confirms* a blob
by answering that it no longer needs it. `offered` is a peer's table scope and protocol features.
"""
