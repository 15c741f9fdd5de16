"""Dates outside the current year show the year."""

import pytest

from meshnode.model.formatting import date_text

NEW_YEAR_2027_MS = 1_798_761_600_000


@pytest.mark.parametrize(
    ("ms", "text"),
    [
        (NEW_YEAR_2027_MS, "1 Jan 00:00 UTC"),
        (NEW_YEAR_2027_MS - 1, "31 Dec 2026 23:59 UTC"),
        (NEW_YEAR_2027_MS + 365 * 86_400_000, "1 Jan 2028 00:00 UTC"),
        (0, "1 Jan 1970 00:00 UTC"),
        (2**64 - 1, "an out-of-range date"),
    ],
)
def test_date_text(ms, text):
    assert date_text(ms, NEW_YEAR_2027_MS) == text
