"""Encodings and cryptographic primitives that are independent of SSP/1: CBOR, COSE_Sign1, Ed25519 and framing.

`cose` signs `cbor` with `ed25519`, and `framing` puts it on a stream. The other modules stand alone.
"""
