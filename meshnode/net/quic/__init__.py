"""Mutually authenticated QUIC connections."""
