"""The migrations of the shop app: one for each version."""
