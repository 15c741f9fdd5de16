"""Mutually authenticated QUIC connections.

`endpoint.py` routes datagrams to a `connection.py`, whose `driver.py` feeds aioquic. `admission.py` decides whether a
handshake may start, and `certificates.py` which site completed it.
"""
