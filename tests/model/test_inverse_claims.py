"""How an inverse travels in an ancestry cell."""

import random

from meshnode.codec import cbor
from meshnode.limits import ANCESTRY_RANGES
from meshnode.model.ancestry import UNKNOWN_WRITE, Claim, Ranges, decode_untrusted, encode

AUTHOR, PARENT = b"a" * 8, b"p" * 32


def test_a_release_without_inverses_sees_a_write_that_never_merges():
    claim = Claim(7, parents=(PARENT,), is_deliberate=True, undoes=Ranges({AUTHOR: (1, 2)}))
    cell = encode({None: claim})
    assert decode_untrusted(cell) == {None: claim}
    assert cbor.load_untrusted(cell[1:])[0][3] == [UNKNOWN_WRITE]


def test_too_many_undone_writes_are_not_listed_in_part():
    undoes = Ranges({AUTHOR: tuple(range(2 * ANCESTRY_RANGES + 2))})
    cell = encode({None: Claim(7, parents=(PARENT,), undoes=undoes)})
    assert decode_untrusted(cell) == {None: Claim(7, parents=(UNKNOWN_WRITE,))}


def test_ranges_overlap_if_they_share_a_reading():
    chance = random.Random(1)
    for _ in range(500):
        bounds = [tuple(sorted(chance.sample(range(12), chance.choice((2, 4))))) for _ in range(2)]
        one, other = ({at for at in range(12) if sum(bound < at for bound in each) % 2} for each in bounds)
        assert Ranges({AUTHOR: bounds[0]}).overlaps(Ranges({AUTHOR: bounds[1]})) == bool(one & other)
