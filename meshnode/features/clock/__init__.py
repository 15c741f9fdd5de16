"""Detecting a clock that was ahead and recovering from it (profile §16)."""
