"""Stored delivery state of each peer: cursors, staged frames and the resend queue.

`outbound_stream.py` and `inbound.py` store the two directions, `offers.py` reads what to send next, and `backlog.py`
measures the rest. `store.log` defines the states of events, and `wire` the terms for streams.

The *high-water mark* is the next frame number that the receiver expects. `stream.unreadable` raises a
CorruptStateError that names the peer.
"""
