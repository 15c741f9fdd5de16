"""Simulate row sync, and judge it from the applications' files and `conflicts()` alone.

Every row has a permanent *tag*, so the oracle never guesses which row it is looking at. A file is read as `cells`,
each transaction goes into the `log` as the difference that it made, and the `checks` compare the log with what the
files show and the conflicts offer. The devices, the network and virtual time are those of `sim.apps`.
"""
