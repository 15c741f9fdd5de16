"""Mutually authenticated QUIC connections.

`endpoint.py` owns the socket, and `multiplexer.py` routes its datagrams to a `connection.py`, whose `driver.py` feeds
aioquic. `certificates.py` tells which site completed a handshake.
"""
