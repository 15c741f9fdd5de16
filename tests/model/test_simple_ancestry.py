"""The prepared encoder and decoder of simple ancestry cells agree with the general ones."""

import random
from unittest.mock import patch

from meshnode.model import ancestry
from meshnode.model.ancestry import Claim, Ranges, reading

PARTS = (0, 1, 10, 23, 24, 255, 256, 65_535, 65_536, 2**32 - 1, 2**32, 2**64 - 1)


def claims(chooser):
    def clock():
        return chooser.choice((-1, *[reading((chooser.choice(PARTS), chooser.choice(PARTS)))] * 9))

    def bounds():
        return tuple(clock() for _ in range(chooser.choice((0, 4, *[2] * 8))))

    others = Ranges({chooser.randbytes(8): bounds() for _ in range(chooser.choice((0, 2, *[1] * 8)))})
    extra = chooser.choice(({"parents": ()}, {"is_deliberate": True}, {"undoes": others}, *[{}] * 12))
    return {name: Claim(clock(), others, **extra) for name in chooser.choice(([None, "a"], *[[None]] * 9))}


def test_simple_cells_are_encoded_and_decoded_like_any_other():
    chooser, simple = random.Random(1), 0
    for _ in range(1000):
        given, is_annotation = claims(chooser), chooser.random() < 0.1
        cell = ancestry.encode(given, is_annotation=is_annotation)
        with patch.object(ancestry, "_encode_simple", lambda _claim: None):
            assert ancestry.encode(given, is_annotation=is_annotation) == cell
        simple += bool(ancestry._SIMPLE.fullmatch(cell))
        at = chooser.randrange(len(cell))
        for each in (cell, cell[:at], cell + b"\0", cell[:at] + chooser.randbytes(1) + cell[at + 1 :]):
            assert ancestry.decode_untrusted(each) == ancestry._decode(each)
    assert 300 < simple < 700
