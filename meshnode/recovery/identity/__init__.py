"""Encrypting, renewing and transferring the identity of a device.

`service` resumes a copy as the device, `renewal` makes it a new one, and `transfer` moves a device to another home.
"""
