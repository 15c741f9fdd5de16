"""Joining another mesh with a home that is already in use (protocol §10.5).

`switch.py` backs the home up, and then changes the database's mesh in one transaction. Signatures are bound to a
mesh, so `resign.py` signs the *winners* again: the old events, each reduced to the cells that nothing has overwritten.
"""
