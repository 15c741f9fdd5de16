"""Hypothesis settings, and strategies for protocol values."""

import os
from collections.abc import Callable, Sequence
from typing import Any

from hypothesis import HealthCheck, Phase, seed, settings
from hypothesis import strategies as st

from meshnode.model.hlc import Hlc
from meshnode.model.site import SiteKey

law = settings(deadline=None, max_examples=150)

CASES = int(os.environ.get("MESHNODE_CASES", "1"))
SEED = os.environ.get("MESHNODE_SEED")


def cases(number: int) -> Callable[[Any], Any]:
    """Run `number` times MESHNODE_CASES examples. They are deterministic; set MESHNODE_SEED to vary them."""
    many = settings(
        deadline=None,
        max_examples=number * CASES,
        phases=(Phase.explicit, Phase.generate, Phase.shrink),  # the explain phase would dominate the run time
        suppress_health_check=(HealthCheck.too_slow, HealthCheck.data_too_large),
    )
    return many if SEED is None else lambda test: seed(int(SEED))(many(test))


_FIRST = 0x4E00
_NUMBERS = 4096


def numbers(*, min_size: int, max_size: int) -> st.SearchStrategy[list[int]]:
    """Generate a list of small integers that Hypothesis draws and shrinks as a single string.

    Hypothesis has a cost per choice, and mutates each multi-choice example into five more by duplicating choices. A
    single choice costs a tenth as much and wastes no examples on near duplicates.
    """
    alphabet = st.characters(min_codepoint=_FIRST, max_codepoint=_FIRST + _NUMBERS - 1)
    return st.text(alphabet, min_size=min_size, max_size=max_size).map(
        lambda text: [ord(each) - _FIRST for each in text]
    )


def pick[T](pool: Sequence[T], number: int, turn: int) -> T:
    """Select a pool item; 0 selects the first. Most numbers are below 256, so `turn` offsets them."""
    return pool[0] if number == 0 else pool[(number + 29 * turn) % len(pool)]


U64 = st.integers(0, 2**64 - 1)
I64 = st.integers(-(2**63), 2**63 - 1)
TEXT = st.text(st.characters(exclude_categories=("Cs",)), max_size=40)
FLOAT = st.floats(allow_nan=False, allow_infinity=False)

scalars = st.none() | st.booleans() | I64 | FLOAT | TEXT | st.binary(max_size=40)
names = TEXT.filter(lambda name: 0 < len(name.encode()) <= 128)
columns = st.dictionaries(names, scalars, max_size=8)
row_keys = st.dictionaries(names, I64 | TEXT | st.binary(max_size=20), max_size=4)
hlcs = st.builds(Hlc, U64, U64)
site_keys = st.binary(min_size=32, max_size=32).map(SiteKey.from_seed)
mesh_ids = st.binary(min_size=16, max_size=16)

cbor_atoms = st.none() | st.booleans() | st.integers(-(2**64), 2**64 - 1) | FLOAT | TEXT | st.binary(max_size=40)
cbor_values = st.recursive(
    cbor_atoms,
    lambda inner: (
        st.lists(inner, max_size=5)
        | st.dictionaries(TEXT, inner, max_size=5)
        | st.dictionaries(st.binary(max_size=8), inner, max_size=5)
        | st.dictionaries(U64, inner, max_size=5)
    ),
    max_leaves=12,
)
