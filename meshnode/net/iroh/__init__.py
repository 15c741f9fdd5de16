"""The iroh transport: NAT traversal, relays and dialing by id. Needs the extra `iroh`."""
