"""The migrations of the library app."""
