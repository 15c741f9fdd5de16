"""Listing members, vouching, changing roles and retiring devices.

`service` signs records through `administration`. `queries` only reads, and asks `record_acks` who has a record.
"""
