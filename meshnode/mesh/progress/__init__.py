"""Signed progress reports, which show how far indirectly connected members have synced.

A *report* is a member's signed summary of the events that it has, by group. It names a table by a *tag*, the hashes of
its schema and name. Peers relay reports, so that devices that never connect still learn each other's progress.
To *refresh* is to sign a new report of our own if its content has changed.

`gossip.py` decides what to sign and send, `report_exchange.py` runs it, and `report_lag.py` compares the reports with
this node's store.
"""
