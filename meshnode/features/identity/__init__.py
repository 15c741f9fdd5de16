"""Encrypting, renewing and transferring the identity of a device."""
