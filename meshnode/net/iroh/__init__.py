"""The iroh transport: NAT traversal, relays and dialing by id. Needs the extra `iroh`.

`library` adapts the package, `endpoint` dials and accepts, and each `connection` writes to its `streams`.
"""
