"""Encodings and cryptographic primitives that are independent of SSP/1: CBOR, COSE_Sign1, Ed25519 and framing."""
