"""Connections to other devices, and their discovery on the local network.

`transport/` admits the connections of `quic/`, `hyperswarm/` and `iroh/` as *links*: authenticated peer connections,
one per member. `udp/` is QUIC's socket, `mdns/` finds peers, and `host/` describes this machine's networks.

A *twin* is a second process that uses the same site key. Twins differ in their boot id.
"""
