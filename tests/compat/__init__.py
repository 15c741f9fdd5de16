"""Tests of the two release promises: existing programs keep working, and stored data opens whole.

They use only the public API and the command line. `generate.py` writes `data/` by running the released code.
"""
