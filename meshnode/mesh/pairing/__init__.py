"""Adding a device by invite or by nearby pairing (protocol §10).

With an invite, the *inviter* admits a *joiner*. In nearby pairing, the *host* admits a *guest* once both users have
compared six digits. Each way has a `*_protocol.py` with its state machines, and a `*_handshake.py` that runs them over
a connection.
"""
