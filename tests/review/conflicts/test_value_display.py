"""How a card shows values and their differences."""

import pytest

from meshnode.model.blobs import Attachment
from meshnode.review.conflicts.value_display import CHARACTERS, brief, field


def marked(value, other):
    return "".join(f"<{each.text}>" if each.differs else each.text for each in field("c", value, other).parts)


def test_words_that_differ_are_marked():
    assert marked("Rest 30 minutes, then fry.", "Rest 10 minutes, then bake.") == "Rest <30> minutes, then <fry>."


def test_json_is_compared_without_its_layout_unless_only_that_differs():
    assert marked('{"a":1.10,"b":2}', '{ "a": 1.10, "b": 3 }') == '{\n  "a": 1.10,\n  "b": <2>\n}'
    assert marked("[1, 2]", "[1,2]") == "[1,< >2]"
    assert marked("{not json", "{not yaml") == "{not <json>"


@pytest.mark.parametrize("words", [2000, 200_000])
def test_a_difference_deep_in_long_text_is_shown(words):
    filler = " ".join(map(str, range(words)))
    text = marked(f"{filler} salt {filler}", f"{filler} pepper {filler}")
    assert "<salt>" in text
    assert len(text) < 500


def test_long_values_are_cut():
    assert marked("x" * (CHARACTERS + 1000), None) == "x" * CHARACTERS + "1,000 more characters"
    assert len(marked("[" * 50_000 + "]" * 50_000, "a b " * 25_000)) < CHARACTERS + 100


def test_similar_values_are_distinguished_by_type():
    notes = [field("c", each, b"").note for each in (None, True, 1, 1.0, "1", "", b"\x01\x02")]
    assert notes == ["no value", "boolean", "integer", "real number", "text", "empty text", "2 bytes"]


def test_an_attachment_is_shown_by_name():
    assert brief(str(Attachment("ab" * 32, 5, "cake.jpg"))) == "cake.jpg"
