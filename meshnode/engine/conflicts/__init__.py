"""Conflict detection, which runs inside the transactions that apply events and settle acks."""
