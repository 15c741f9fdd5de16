"""Syncing without a connection, through bundles and a shared folder."""
