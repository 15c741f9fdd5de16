"""Typed tables, transactions, live queries and the change feed."""
