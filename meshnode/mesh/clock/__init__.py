"""Detecting a clock that was ahead and recovering from it (protocol §16).

Peers reject future-dated events and membership records. To *reissue* one is to sign it again with a corrected date, and
void the original. `monitor.py` waits for a peer to confirm the time, and `recovery.py` decides whether reissuing is
safe, and does it.
"""
