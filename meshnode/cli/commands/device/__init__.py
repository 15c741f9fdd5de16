"""Commands that manage the identity and stored history of this device."""
