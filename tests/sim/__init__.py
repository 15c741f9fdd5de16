"""A deterministic simulator that runs the production `sync`, `engine` and `store` code under faults, in virtual time.

One seed determines network behaviour, crashes, writes and hostile actions, so `python tests/sim --seed N` replays a run
exactly. `world` assembles the run, `workload` and `trouble` act on it, and `checkers` observe it.
"""
