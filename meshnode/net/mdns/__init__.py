"""Announcing this node and browsing for peers over multicast DNS.

`discovery.py` runs a `responder.py`, which owns the sockets and zeroconf's cache of DNS records.
`announcement_cache.py` verifies what it finds. An *instance* is an announcement's mDNS name, and a site may have
several.
"""
