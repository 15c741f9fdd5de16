"""Sync through a shared folder, with encrypted bundles (protocol §8.13).

A *channel* is the subfolder that one device writes and one other reads. `exchange.py` keeps its numbered bundles and
blob files current. A *reply* is a bundle that acknowledges another.
"""
