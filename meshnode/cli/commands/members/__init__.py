"""Commands that add and manage devices."""
