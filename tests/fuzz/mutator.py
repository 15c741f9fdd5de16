"""A structure-aware mutator: byte mutations alone rarely leave deterministic CBOR valid."""

import random
from contextlib import suppress

import atheris
import cbor2

from meshnode.codec import cbor
from meshnode.errors import CodecError

INTEGERS = [0, 1, -1, 255, 2**16, 2**32, 2**48, 2**63 - 1, 2**63, 2**64 - 1, -(2**63), -(2**64)]
VALUES = [*INTEGERS, None, True, False, -0.0, 1.5, 1e308, "", "*", "\0", "é\"'", "x" * 300, b"", bytes(16), [], {}]


def mutate(data, max_size, seed):
    """Change one value inside `data` if it is CBOR. Otherwise, and one time in four, mutate its bytes."""
    rng = random.Random(seed)
    if rng.random() < 0.75:
        with suppress(CodecError):
            root = [cbor.decode_untrusted(data)]
            _change(*rng.choice(list(_slots(root))), rng)
            if root:
                return cbor2.dumps(root[0], canonical=True)[:max_size]
    return atheris.Mutate(data, max_size)


def _slots(container):
    """Yield (container, key) for every nested value."""
    for key, value in container.items() if isinstance(container, dict) else enumerate(container):
        yield container, key
        if isinstance(value, list | dict):
            yield from _slots(value)


def _change(container, key, rng):
    value, roll = container[key], rng.random()
    if roll < 0.1:
        del container[key]
    elif roll < 0.2 and isinstance(container, list):
        container.insert(rng.randrange(len(container) + 1), value)
    elif roll < 0.2:
        container[_similar(key, rng)] = value
    else:
        container[key] = rng.choice(VALUES) if roll < 0.5 else _similar(value, rng)


def _similar(value, rng):
    """Return another value, of the same type if it is a number or a string."""
    if isinstance(value, int):
        return rng.choice([value - 1, value + 1, *INTEGERS])
    if isinstance(value, bytes):
        return atheris.Mutate(value, len(value) + 1)
    if isinstance(value, str):
        return _similar(value.encode(), rng).decode(errors="replace")
    return rng.choice(VALUES)
