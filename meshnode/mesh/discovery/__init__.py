"""Finding other members and deciding when to dial them.

`peer_discovery.py` collects addresses, `dial_plan.py` decides what to dial, and `dial_plans.py` dials it, with one
plan per transport.

A *target* is a member, or a *static* peer, whose site may be unknown: an address in the setting `peers`, or an open
Hyperswarm tunnel. An iroh address is a permanent id with *hints* of where to reach it: a relay and direct addresses.
"""
