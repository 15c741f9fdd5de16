"""Repeatable random bytes for test input. `conftest.py` seeds the generator with the name of each test."""

import random

GENERATOR = random.Random(0)
random_bytes = GENERATOR.randbytes
