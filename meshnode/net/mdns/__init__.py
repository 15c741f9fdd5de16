"""Announcing this node and browsing for peers over multicast DNS."""
