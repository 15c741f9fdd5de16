"""Simulate applications: whole nodes, used through the public API, in virtual time.

`sandbox` replaces the clock, threads, randomness and UDP, and nothing else, so one seed replays a run exactly.
A `plan` lists `actions` on a `mesh` of devices. They write through SQL (`application`) or the API (`typed`, `notes`,
`commands`). `history` records which values they wrote and replaced, and `checkers` compare the outcome with that.
"""
