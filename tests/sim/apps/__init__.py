"""Simulate applications on adopted files: whole nodes, used through the public API, in virtual time.

`sandbox` replaces the clock, threads, randomness and UDP, and nothing else, so one seed replays a run exactly.
`application` and `actions` act on a `mesh` of devices, `history` records what each writer was looking at, and
`checkers` compare the outcome with that record.
"""
