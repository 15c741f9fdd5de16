"""Stored delivery state of each peer: cursors, staged frames and the resend queue.

`outbound_stream.py` and `inbound.py` store the two directions, `offers.py` reads what to send next, and `backlog.py`
measures the rest. `store.log` defines watermarks and the states of events.

An *epoch* is one run of frame numbers, and the *high-water mark* is the next number that the receiver expects in it. A
frame is *staged* (stored) before it is sent, and *settled* once acknowledged. The *replay budget* is the age limit for
the events of raw tables. `stream.unreadable` raises a CorruptStateError that names the peer.
"""
