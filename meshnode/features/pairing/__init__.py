"""Adding a device by invite or by nearby pairing (profile §10)."""
