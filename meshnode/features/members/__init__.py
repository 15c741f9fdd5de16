"""Listing members, vouching, changing roles and retiring devices."""
