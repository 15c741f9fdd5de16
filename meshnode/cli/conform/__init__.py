"""Runs protocol test vectors against the production code, with one function per vector file."""
